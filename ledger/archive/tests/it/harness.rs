//! Harness: chains to archive, and writing, reading and verifying a whole archive.

use std::path::Path;
use std::sync::Arc;

use quipu_archive::{
    Archive, ArchiveError, ArchiveReader, ArchiveSource, ArchiveWriter, Backend, Location, S3Credentials, S3Settings,
    SegmentLength,
};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::membership::Grant;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::verify::{self, AuditFinding, VerifyOptions, VerifyReport};

use crate::fixture::put;
use crate::generated::chain::{ExportedChain, grant};
use crate::generated::names::{ALICE, BOB};
use crate::generated::traffic::Traffic;

/// A finished chain.
pub struct Chain {
    pub blocks: Vec<RecordedBlock>,
    /// The certificate of the last block, if the network makes any.
    pub certificate: Option<Certificate>,
}

impl Chain {
    pub fn finish(mut chain: ExportedChain) -> Self {
        let certificate = Some(chain.finish());
        let blocks = chain.recorded();
        Self { blocks, certificate }
    }

    /// 23 blocks with policies, two membership changes and random traffic. Certificates are `lag` blocks behind.
    pub fn busy(format: u8, lag: usize) -> Self {
        let mut chain = ExportedChain::with_policies(format);
        let mut traffic = Traffic::new(7);
        traffic.is_upgraded = true;
        chain.certificate_lag = Some(lag);
        traffic.fill(&mut chain, 6);
        chain.change_membership(|membership| grant(membership, "later", &[Grant::Everyone]));
        traffic.fill(&mut chain, 8);
        Self::finish(chain)
    }

    /// 11 blocks with policies and few transactions. Each block from 6 on has the certificate of its parent. Chains with
    /// different values share blocks 0 to 6.
    pub fn small(value: &str) -> Self {
        let mut chain = ExportedChain::with_policies(2);
        chain.certificate_lag = Some(1);
        chain.send([(ALICE, put("notary", "deed", "hash")), (BOB, put("notary", "deed", "again"))]);
        for key in ["a", "b", "c"] {
            chain.send([(ALICE, put("default", key, value))]);
        }
        Self::finish(chain)
    }

    /// Blocks 0 to `last` of a network other than that of [`Self::small`], with a put in all but the first two and the last.
    pub fn plain(last: usize, certificates: bool) -> Self {
        let mut chain = ExportedChain::new(2, |membership| {
            membership.parameters.certificates = certificates;
            grant(membership, "plain", &[Grant::Everyone]);
        });
        chain.certificate_lag = certificates.then_some(1);
        while chain.height() + 1 < last {
            chain.send([(ALICE, put("plain", "key", "value"))]);
        }
        let mut chain = Self::finish(chain);
        chain.certificate.take_if(|_| !certificates);
        chain
    }

    pub fn network(&self) -> NetworkId {
        self.blocks[0].block().header().network
    }

    pub fn last(&self) -> Height {
        self.blocks.last().unwrap().height()
    }

    pub fn writer(&self, backend: &Arc<dyn Backend>, length: u64) -> Result<ArchiveWriter, ArchiveError> {
        let length = Some(SegmentLength::new(length).unwrap());
        let archive = Archive::open_or_create(Arc::clone(backend), self.network(), length)?;
        ArchiveWriter::open(archive, &std::env::temp_dir())
    }

    /// Pushes what the writer lacks of the first `count` blocks, and flushes it.
    pub fn feed(&self, writer: &mut ArchiveWriter, count: usize) -> Result<(), ArchiveError> {
        for block in self.blocks.iter().take(count).skip(writer.next_height().get() as usize) {
            writer.push(block)?;
        }
        if let Some(certificate) = &self.certificate {
            writer.certify(certificate)?;
        }
        writer.flush()
    }

    /// One run of a new writer that knows the first `count` blocks.
    pub fn run(&self, backend: &Arc<dyn Backend>, length: u64, count: usize) -> Result<ArchiveWriter, ArchiveError> {
        let mut writer = self.writer(backend, length)?;
        self.feed(&mut writer, count)?;
        Ok(writer)
    }

    /// One run of a new writer that knows all blocks.
    pub fn store(&self, backend: &Arc<dyn Backend>, length: u64) -> Result<ArchiveWriter, ArchiveError> {
        self.run(backend, length, self.blocks.len())
    }

    /// Asserts that the archive is valid and holds the start of this chain. Returns its number of blocks.
    #[track_caller]
    pub fn assert_prefix(&self, backend: &Arc<dyn Backend>) -> usize {
        let blocks = read(backend).unwrap();
        assert_eq!(digests(&blocks), digests(&self.blocks[..blocks.len()]));
        blocks.len()
    }

    #[track_caller]
    pub fn assert_whole(&self, backend: &Arc<dyn Backend>) {
        assert_eq!(self.assert_prefix(backend), self.blocks.len());
    }

    /// Replays the archive with the ledger's verifier.
    pub fn verify(&self, backend: &Arc<dyn Backend>) -> Result<VerifyReport, ArchiveError> {
        let mut source = ArchiveSource::new(&Archive::open(Arc::clone(backend))?)?;
        let genesis = self.blocks[0].block();
        let audit = verify::audit_blocks(&mut source, genesis, VerifyOptions::default(), &mut |_| ());
        let mut report = audit.unwrap().report;
        source.finish(&mut report)?;
        Ok(report)
    }
}

/// The hash of each block, and that of its outcomes.
pub fn digests(blocks: &[RecordedBlock]) -> Vec<(Hash, Hash)> {
    let digest = |recorded: &RecordedBlock| (recorded.block().hash(), recorded.results().link(&Hash::ZERO));
    blocks.iter().map(digest).collect()
}

pub fn read(backend: &Arc<dyn Backend>) -> Result<Vec<RecordedBlock>, ArchiveError> {
    let mut reader = ArchiveReader::new(&Archive::open(Arc::clone(backend))?, Height::ZERO)?;
    std::iter::from_fn(|| reader.next_block().transpose()).collect()
}

pub fn directory(path: &Path) -> Arc<dyn Backend> {
    let location = Location::Directory(path.to_owned());
    location.connect(|| panic!("a directory needs no settings")).unwrap()
}

/// Settings that do not depend on the environment, with one retry so that a lasting failure shows quickly.
pub fn settings(endpoint: &str, id: &str, secret: &str) -> S3Settings {
    let id = id.to_owned();
    let secret = secret.to_owned();
    let mut settings = S3Settings::new(S3Credentials::Key { id, secret, token: None });
    settings.endpoint = Some(endpoint.to_owned());
    settings.region = "us-east-1".to_owned();
    settings.retries = 1;
    settings
}

pub fn connect(place: &str, settings: S3Settings) -> Arc<dyn Backend> {
    Location::parse(place).unwrap().connect(|| Ok(settings)).unwrap()
}

/// The name of a segment's file.
pub fn file(first: u64, last: u64) -> String {
    format!("{first:012}-{last:012}.qseg")
}

/// The sorted names of all files.
pub fn files(backend: &Arc<dyn Backend>) -> Vec<String> {
    let mut names = Vec::from_iter(backend.list("").unwrap().into_iter().map(|object| object.name));
    names.sort();
    names
}

/// Asserts that reading the archive finds damage, and returns the finding.
#[track_caller]
pub fn damage(backend: &Arc<dyn Backend>) -> AuditFinding {
    match read(backend) {
        Err(ArchiveError::Damaged(finding)) => finding,
        other => panic!("expected damage, got {:?}", other.map(|blocks| blocks.len())),
    }
}

/// Asserts that a writer refused its blocks, and returns the finding.
#[track_caller]
pub fn refusal<T>(result: Result<T, ArchiveError>) -> AuditFinding {
    match result {
        Err(ArchiveError::Refused(finding)) => finding,
        other => panic!("expected a refusal, got {:?}", other.err()),
    }
}
