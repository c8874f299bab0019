//! The paths, method names and entry points of earlier releases that the node itself no longer uses.
//!
//! They keep released programs working and are hidden from the documentation. Each only forwards to the code that the
//! node runs. Each `in_*` module is re-exported by the module that it is named after.
#![allow(missing_docs, reason = "the items are documented under their new names")]

mod entry_points;
pub(crate) mod in_event_loop;
pub(crate) mod in_executor;
pub(crate) mod in_log_writer;
pub(crate) mod in_peer_inbound;
pub(crate) mod in_replica;
pub(crate) mod in_root;
mod methods;
#[cfg(test)]
mod tests;
mod unwind_safety;

pub(crate) mod in_http {
    pub mod shared {
        pub use crate::api::http::{Params, node_document};
        pub use crate::server::{
            BodyFormat, Digest, Listener, MemoryReservation, NO_ROUTE, NOT_FOUND, Number, Problem, ProblemType,
            TOO_LARGE, WRONG_MEDIA_TYPE, WRONG_METHOD, body_format, read_body,
        };
    }
}

pub(crate) mod in_witness {
    pub use crate::evidence::equivocation::{EquivocationDetector as Witness, EvidenceCandidate as Suspicion};
}

pub(crate) mod in_backup {
    pub use quipu_client::protocol::BackupState;

    pub use crate::backup::{BackupService as Backups, RestoredNode as Restored};
}

pub(crate) mod in_clock {
    pub use crate::clock::MonotonicClock as Ticks;
}

pub(crate) mod in_config {
    pub use quipu_client::SeedNode as Contact;

    pub use crate::config::{
        BackupConfig as Backup, DiskConfig as Disk, ExecutionConfig as Execution, HistoryConfig as History,
        MemoryConfig as Memory,
    };
}

pub(crate) mod in_evidence {
    pub use crate::evidence::{EvidenceFiles as Files, EvidenceFilesError as FilesError};
}

pub(crate) mod in_limits {
    pub use quipu_client::protocol::RETRY_AFTER_MS;

    pub use crate::limits::{
        CACHED_BLOCKS as REMEMBERED_BLOCKS, CACHED_TRANSACTIONS as REMEMBERED_TRANSACTIONS,
        EVIDENCE_QUEUE as SUSPICION_QUEUE, IDLE_COMMITMENT_DELAY_MS as IDLE_NAMING_MS,
        INGRESS_CAPACITY as ADMISSION_ROOM, MAX_DEFERRED_BYTES as HELD_BYTES,
        MAX_EVENTS_PER_ITERATION as EVENTS_AT_ONCE, MAX_PENDING_READS as WAITING_READS,
        MAX_PENDING_TRANSACTIONS as ENOUGH_TRANSACTIONS, MAX_RETRY_AFTER_MS as RETRY_AFTER_MOST_MS,
        MEMPOOL_CAPACITY as POOL_ROOM, PENDING_CAPACITY as WAITING_ROOM,
    };
}

pub(crate) mod in_network {
    pub use quipu_client::transport::frame::FrameError;
    pub use quipu_client::transport::runtime;

    pub use crate::network::{
        ConnectionDirectory as Directory, RequestHandler as CallHandler, SessionStats as SessionLoad,
    };
    pub use crate::protocol::peer::{decode_frame, encode_frame};
}

pub(crate) mod in_load {
    use quipu_consensus::engine::EngineKind;
    use quipu_consensus::input::{Entropy, Tick};
    use quipu_ledger::block::ExecutionCommitment;

    use crate::start::load::{LoadOptions, StartupState, StartupStorage, read_with_engine};

    pub fn read<S: StartupStorage>(
        storage: &S,
        executed: ExecutionCommitment,
        options: &LoadOptions<'_>,
        now: Tick,
        entropy: &mut dyn Entropy,
    ) -> Result<StartupState, String> {
        read_with_engine(EngineKind::Raft, storage, executed, options, now, entropy)
    }
}

pub(crate) mod in_start {
    pub use crate::start::PreparedNode as Prepared;

    pub mod recover {
        pub use crate::start::force_recover::{ProbedPeer as Other, RecoverError, Survivor};
    }

    pub mod restore {
        pub use crate::start::load::{LoadOptions as Start, StartupState as Restart, StartupStorage as Stored, read};
    }
}
