//! Harness: a second implementation of the bytes of an archive, after section 22 of `FORMAT.md`. It recomputes lengths
//! and checksums, as a forger would.

use quipu_crypto::hash::{Context, Hash};
use quipu_ledger::block::Header;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::codec;
use quipu_ledger::result::Outcome;
use serde::{Deserialize, Serialize};

const TITLE: &[u8] = b"quipu-segment 1\n";

#[derive(Clone)]
pub struct Parts {
    pub frames: Vec<Vec<u8>>,
    pub index: Index,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Index {
    pub network: Hash,
    pub first: u64,
    pub identity: Hash,
    pub transactions: u64,
    pub time: u64,
    pub context: Option<Vec<u8>>,
    frames: Vec<(u32, Hash)>,
    pub following: Vec<Following>,
    pub certificate: Option<Certificate>,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Following {
    Header(Box<Header>, u64, Hash),
    Membership(Vec<u8>),
}

impl Parts {
    pub fn split(segment: &[u8]) -> Self {
        let (rest, trailer) = segment.strip_prefix(TITLE).unwrap().split_last_chunk::<36>().unwrap();
        let length = u32::from_le_bytes(*trailer.first_chunk().unwrap()) as usize;
        let (mut frames, index) = rest.split_at(rest.len() - length);
        let index: Index = codec::decode(index, length).unwrap();
        let next = |(length, _): &(u32, Hash)| frames.split_off(..*length as usize).unwrap().to_vec();
        Self { frames: index.frames.iter().map(next).collect(), index }
    }

    pub fn join(&self) -> Vec<u8> {
        self.join_with(|_| ())
    }

    /// Like [`Self::join`], and lets `change` edit the encoded index.
    pub fn join_with(&self, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let frames = self.frames.iter().map(|frame| (frame.len() as u32, checksum(frame))).collect();
        let mut index = codec::encode(&Index { frames, ..self.index.clone() });
        change(&mut index);
        let length = (index.len() as u32).to_le_bytes();
        [TITLE, &self.frames.concat(), &index, &length, checksum(&index).as_bytes()].concat()
    }

    /// Edits the uncompressed bytes of a frame.
    pub fn change_record(&mut self, position: usize, change: impl FnOnce(&mut Vec<u8>)) {
        let mut record = zstd::decode_all(self.frames[position].as_slice()).unwrap();
        change(&mut record);
        self.frames[position] = zstd::bulk::compress(&record, 1).unwrap();
    }

    pub fn change_outcomes(&mut self, position: usize, change: impl FnOnce(&mut Vec<Outcome>)) {
        self.change_record(position, |bytes| {
            let mut record: (Vec<u8>, Vec<Outcome>) = codec::decode(bytes, bytes.len()).unwrap();
            change(&mut record.1);
            *bytes = codec::encode(&record);
        });
    }
}

/// The manifest with these lines before its checksum.
pub fn manifest(lines: &[u8]) -> Vec<u8> {
    [lines, format!("checksum {}\n", checksum(lines)).as_bytes()].concat()
}

fn checksum(bytes: &[u8]) -> Hash {
    Hash::of(Context::ArchiveChecksum, &[bytes])
}
