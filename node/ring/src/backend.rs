//! The ring as the backend of an archive.
//!
//! The ring stores only segments, because nothing else can be verified against the chain. The manifest is derived from
//! the network and the ring's segment length, and a peer deletes a short segment itself when it gets a longer one.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::Arc;

use quipu_archive::{
    Archive, Backend, MANIFEST_FILE, Segment, SegmentName, SegmentUpload, StoredObject, directory_backend,
    initial_manifest,
};
use quipu_crypto::id::Height;

use crate::claims::Choice;
use crate::protocol::{Held, Refusal};
use crate::ring::Ring;
use crate::spread::{LocalCopy, OpenCopy, rewound};
use crate::transport::CallError;
use crate::verify::VerifyError;

/// The number of peers whose failures an error message lists.
const MAX_LISTED_FAILURES: usize = 4;

impl Ring {
    fn parse(&self, name: &str) -> io::Result<SegmentName> {
        SegmentName::parse(name, self.segment_length()?).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn choose_exactly(&self, name: SegmentName) -> io::Result<Arc<Choice>> {
        let choice = self.choose(name.first)?.filter(|choice| choice.held.name == name);
        choice.ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Reads from the first copy that has the right bytes. If all that answer are damaged, the inner error has the
    /// bytes of one, in which the caller finds the damage.
    fn read_any(&self, choice: &Choice, range: &Range<u64>) -> io::Result<Result<Vec<u8>, Vec<u8>>> {
        let mut result = Err(ErrorKind::NotFound.into());
        for copy in choice.copies.iter().filter(|copy| copy.held.name >= choice.held.name) {
            match self.transport.read(&copy.peer, copy.held, range.clone()) {
                Ok(bytes) => match choice.segment.check_bytes(range, &bytes) {
                    Ok(()) => return Ok(Ok(bytes)),
                    // A copy with another index may have been compressed differently.
                    Err(_) if copy.held != choice.held => {}
                    Err(error) => {
                        self.report(copy, &VerifyError::from(error));
                        result = Ok(Err(bytes));
                    }
                },
                Err(CallError::Refused(Refusal::NotFound)) => {}
                Err(error) => result = Err(io::Error::other(format!("{}: {error}", copy.peer))),
            }
        }
        result
    }

    /// Stores a segment that can be read only once, by way of a temporary file.
    fn write_buffered(&self, name: SegmentName, contents: &mut dyn Read) -> io::Result<()> {
        let scratch = tempfile::tempdir_in(&self.scratch)?;
        let path = scratch.path().join(name.to_string());
        let mut file = File::create_new(&path)?;
        io::copy(contents, &mut file)?;
        let directory = directory_backend(scratch.path());
        let archive = Archive::without_manifest(directory, self.network, self.segment_length()?);
        let segment = Segment::open(&archive, name).map_err(io::Error::other)?;
        let held = Held::of(&segment.ok_or(ErrorKind::InvalidData)?);
        // The open file outlives its name, so a writer that is killed during the upload leaves nothing behind.
        drop(scratch);
        self.place(held, &|| rewound(&file))
    }

    /// Uploads a segment to the peers that should hold it.
    fn place(&self, held: Held, contents: OpenCopy<'_>) -> io::Result<()> {
        let name = held.name;
        let placement = self.spread(&LocalCopy { held, contents: Some(contents), owner: None })?;
        if placement.copies.is_empty() {
            let failures = placement.failures.iter().take(MAX_LISTED_FAILURES);
            let failures = Vec::from_iter(failures.map(String::as_str)).join("; ");
            return Err(io::Error::other(format!("no peer has stored {name}; {failures}")));
        }
        if !placement.is_complete {
            let copies = placement.copies.len();
            let failure = placement.failures.first();
            tracing::debug!(%name, copies, failure, "a segment has fewer copies than it should");
        }
        Ok(())
    }
}

impl Backend for Ring {
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
        let first = prefix.strip_suffix('-').and_then(|first| first.parse().ok());
        let segments = match first {
            Some(first) => Vec::from_iter(self.choose(Height(first))?.map(|choice| choice.held)),
            None => self.segments(&self.inventory()?)?,
        };
        let objects = segments.into_iter().map(|held| StoredObject { name: held.name.to_string(), bytes: held.bytes });
        Ok(objects.filter(|object| object.name.starts_with(prefix)).collect())
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        let name = self.parse(name)?;
        let cached = self.cache.choice(name.first).filter(|choice| choice.held.name == name);
        if let Some(Ok(Ok(bytes))) = cached.map(|choice| self.read_any(&choice, &range)) {
            return Ok(bytes);
        }
        // The copies may have moved, or been repaired.
        let read = self.read_any(&*self.choose_exactly(name)?, &range)?;
        Ok(read.unwrap_or_else(|damaged| damaged))
    }

    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        let (mut tail, bytes) = if name == MANIFEST_FILE {
            let manifest = initial_manifest(self.network, self.segment_length()?).into_bytes();
            let bytes = u64::try_from(manifest.len()).unwrap_or(u64::MAX);
            (manifest, bytes)
        } else {
            let choice = self.choose_exactly(self.parse(name)?)?;
            (choice.segment.tail(), choice.held.bytes)
        };
        tail.drain(..tail.len().saturating_sub(usize::try_from(length).unwrap_or(usize::MAX)));
        Ok((tail, bytes))
    }

    /// Succeeds if at least one peer has stored the segment. The peers then make the other copies.
    fn write(&self, name: &str, contents: &mut dyn Read) -> io::Result<()> {
        if name == MANIFEST_FILE {
            return Ok(());
        }
        let name = SegmentName::parse(name, self.segment_length()?).ok_or(ErrorKind::InvalidInput)?;
        self.write_buffered(name, contents)
    }

    fn write_segment(&self, segment: &SegmentUpload<'_>) -> io::Result<()> {
        let held = Held { name: segment.name, bytes: segment.bytes, checksum: segment.index_checksum };
        self.place(held, segment.contents)
    }

    fn delete(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}
