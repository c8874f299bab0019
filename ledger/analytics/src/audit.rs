//! Verification of an archive as map, shuffle and reduce.
//!
//! A replay is serial because each block needs the state that the earlier ones left. But an archive records every
//! outcome, and if those are taken as true, the writes of each block follow without any state. The audit derives from
//! them what each block would have read, and then executes all blocks independently, with the executor that nodes use.
//! If every block gives its recorded outcomes, then by induction over the height they are all true.
//!
//! | Stage | One task is | Work |
//! | --- | --- | --- |
//! | [`List`](Stage::List) | The archive | Finds the segments, and compares block 0 with the genesis |
//! | [`Map`](Stage::Map) | A segment | Checks the chain rules and all signatures; emits each id, read and write |
//! | [`Plan`](Stage::Plan) | All segments' ends | Checks that neighbours fit, and finds the last valid block |
//! | [`Reduce`](Stage::Reduce) | A set of keys and ids | Answers each read, finds repeated ids, and sums the state hash |
//! | [`Replay`](Stage::Replay) | A set of segments | Executes the blocks with those answers, and compares the outcomes |
//! | [`Report`](Stage::Report) | All findings | Compares the state digests, and gives the verdict |
//!
//! A stage turns packets of bytes into packets, each addressed to a partition or to the coordinator. It sorts its own
//! input in bounded memory, so whatever runs the stages only has to route packets: [`Job::run_locally`] does it with
//! threads and temporary files, and `tools/spark` with Spark. The same input always gives the same packets, so a task
//! can be repeated. Checksums of all packets sent and received must agree, so a lost packet cannot produce a verdict.
//!
//! On one machine, threads without a task help those of the map and the replay, so the work also divides within a segment.

mod ancestors;
mod finding;
mod list;
mod local;
mod map;
mod packet;
mod pipeline;
mod plan;
mod reduce;
mod replay;
mod report;
mod row;
mod sorter;

use std::io;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::sync::Arc;

use quipu_archive::{Archive, ArchiveError, Backend};
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::verify::{AuditFinding, ChainAudit, VerifyError, VerifyOptions};

pub use self::local::AuditProgress;
pub use self::packet::{COORDINATOR, MAX_PACKET_BYTES, PacketSink, read_packets, write_packet};
use self::packet::{Input, Output, Packet};

/// The default of [`Job::sort_bytes`].
const SORT_BYTES: usize = 32 * 1024 * 1024;

/// A step of the audit. See the [module documentation](self).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the module's table describes them")]
pub enum Stage {
    List,
    Map,
    Plan,
    Reduce,
    Replay,
    Report,
}

/// Why an audit could not be carried out. None of these is a verdict on the archive.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    /// The archive cannot be read, or this program is too old for it.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The genesis block cannot be compared with the archive's.
    #[error(transparent)]
    Genesis(VerifyError),
    /// A temporary file failed.
    #[error("the scratch directory cannot be used: {0}")]
    Scratch(io::Error),
    /// The input or the output of a stage failed.
    #[error("the packets of a stage cannot be transferred: {0}")]
    Transfer(io::Error),
    /// The stages were not given each other's packets exactly once.
    #[error("the stages of the audit did not get the right packets: {0}")]
    Packets(&'static str),
    /// A second read of the archive returned different data.
    #[error("the archive changed during the audit, at block {0}")]
    Changed(Height),
    /// The threads cannot be started.
    #[error("cannot start the threads of the audit: {0}")]
    Threads(#[from] rayon::ThreadPoolBuildError),
}

/// An audit of one archive. Every task of a distributed audit needs an equal job.
pub struct Job {
    /// The archive, or what is wrong with its manifest.
    archive: Result<Archive, AuditFinding>,
    genesis: Block,
    options: VerifyOptions,
    /// The number of partitions of each shuffle.
    pub partitions: NonZeroU16,
    /// How many bytes of rows a task sorts in memory before it spills them to a temporary file. The map works on
    /// batches of blocks of a small fraction of this size.
    pub sort_bytes: usize,
}

impl Job {
    /// Prepares the audit of the archive in `backend` against the trusted block `genesis`. The level in `options` is
    /// ignored, and its scratch directory only takes temporary files.
    ///
    /// # Errors
    /// If there is no archive, or it cannot be reached.
    pub fn new(backend: Arc<dyn Backend>, genesis: Block, options: VerifyOptions) -> Result<Self, AuditError> {
        let archive = match Archive::open(backend) {
            Err(ArchiveError::Damaged(finding)) => Err(finding),
            opened => Ok(opened?),
        };
        Ok(Self { archive, genesis, options, partitions: NonZeroU16::MIN, sort_bytes: SORT_BYTES })
    }

    /// Runs one task of a stage. `output` takes each packet with its partition, or with [`COORDINATOR`]. Only
    /// [`Stage::Report`] returns a report.
    ///
    /// # Errors
    /// If the task cannot be carried out. It may then have produced some of its packets.
    pub fn run_stage(
        &self,
        stage: Stage,
        input: impl IntoIterator<Item = Result<Vec<u8>, AuditError>>,
        output: &mut PacketSink<'_>,
    ) -> Result<Option<ChainAudit>, AuditError> {
        let input: &mut Input<'_> = &mut input.into_iter().map(|bytes| Packet::decode(&bytes?));
        let output = &mut Output::new(self.partitions, output);
        match stage {
            Stage::List => list::run(self, output)?,
            Stage::Map => map::run(self, input, output)?,
            Stage::Plan => plan::run(self, input, output)?,
            Stage::Reduce => reduce::run(self, input, output)?,
            Stage::Replay => replay::run(self, input, output)?,
            Stage::Report => return report::run(self, input).map(Some),
        }
        Ok(None)
    }

    /// The archive, for a task that exists only if an earlier stage could read the manifest.
    fn archive(&self) -> Result<&Archive, AuditError> {
        self.archive.as_ref().map_err(|_| AuditError::Changed(Height::ZERO))
    }

    fn scratch(&self) -> PathBuf {
        self.options.scratch.clone().unwrap_or_else(std::env::temp_dir)
    }

    fn sorter(&self) -> sorter::Sorter {
        sorter::Sorter::new(self.scratch(), self.sort_bytes)
    }
}
