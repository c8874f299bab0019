//! Paths and method names of earlier releases that have changed since.
//!
//! They keep released programs compiling and are hidden from the documentation. Code in this workspace uses the new
//! names. Each `in_*` module is re-exported by the module that it is named after.
#![allow(missing_docs, reason = "the items are documented under their new names")]

pub(crate) mod in_root {

    pub mod admit {
        pub use crate::mempool::admission::{
            AdmissionRules as Rules, AdmittedBatch as Admitted, Admitter, find_transaction_status as find,
        };
    }

    pub mod behind {
        pub use crate::sync::lag_monitor::LagMonitor as Watch;
    }

    pub mod chain_block {
        pub use crate::protocol::block::{
            ChainBlock, clamp_commit as clip, take_blocks, to_configuration as configuration, to_wire, with_blocks,
        };
    }

    pub mod checkers {
        pub use crate::validation::signature_pool::SignaturePool as Checkers;
    }

    pub mod client {
        pub use quipu_client::{Client, ClientError, ClientSettings, Endpoint};
    }

    pub mod client_protocol {
        pub use quipu_client::protocol::{
            CLIENT_ALPN, ChangeRejection as ChangeRefusal, ClockStatus, CloseCode, Consistency, DiskStatus, Entry,
            MAX_PAGE_ENTRIES, MAX_PENDING_REQUESTS as MAX_WAITING_REQUESTS, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES,
            MisbehavingNode as Accused, NODE_METRICS_VERSION as MEASURES_VERSION, NodeMetrics as Measures, NodeStatus,
            Rejection, Request, RequestBody as Call, Response, ResponseBody as Answer, SyncPhase as ArrivalStep,
            SyncProgress as Arriving, SyncRequest as SupplyCall, SyncResponse as Supply, TransactionStatus as Receipt,
            Unavailable, VersionEntry,
        };
    }

    pub mod client_service {
        pub use crate::api::service::ClientService;
    }

    pub mod contradiction {
        pub use crate::evidence::fork::{CertifiedFork as Contradiction, ForkTracker as Others};
    }

    pub mod damage {
        pub use crate::storage::corruption::{CorruptionReporter as Damages, CorruptionStats as Tally};
    }

    pub mod divergence {
        pub use crate::evidence::divergence::Divergence;
    }

    pub mod door {
        pub use crate::mempool::ingress::{
            IngressGauge as DoorLoad, IngressReceiver as Inside, IngressSender as Door, QueuedTransaction as Admission,
            Submitter as Bringer,
        };
    }

    pub mod executor {
        pub use crate::storage::executor::{
            ExecuteRequest as Execution, FetchRequest as Fetch, run, run_fetcher as fetch,
        };
    }

    pub mod fair {
        pub use crate::queue::fair::{Capacity as Room, FairQueue, Quotas as Shares};
    }

    pub mod gate {
        pub use crate::event_loop::durability_barrier::DurabilityBarrier as Gate;
    }

    pub mod history {
        pub use crate::sync::backfill::Backfiller as Historian;
    }

    pub mod http {
        pub use crate::api::http::{HttpError, HttpNodeInfo as About, HttpServer as Http};

        pub mod settings {
            pub use crate::config::http::{HttpSettings as Settings, Tls, Token};
        }
    }

    pub mod images {
        pub use crate::sync::snapshot_server::SnapshotServer as Images;
    }

    pub mod init {
        pub use crate::config::node_dir::{
            INCARNATION_FILE, InitError, InitOptions as Wish, adopt_next_key, default_config as usual,
            default_listen_address as listen_on, generate_next_key as next_key, init, init_with, mark_used,
            read_incarnation,
        };
    }

    pub mod inspect {
        pub use crate::validation::{
            CommitSignature as Signed, MessageValidator as Inspector, TipUpdate as ChainNews, ValidatedBlock as Known,
            ValidationError as Finding,
        };
    }

    pub mod inspect_peers {
        pub use crate::event_loop::peer_inbound::{FrameRoute as Passed, run, validate_frame as pass};
    }

    pub mod keys {
        pub use crate::membership::keyring::Keyring as Keys;
    }

    pub mod log_writer {
        pub use crate::storage::log_writer::{
            LogTask as Task, LogWriteRequest as Write, LogWriter, to_log_changes as changes,
        };
    }

    pub mod logs {
        pub use crate::telemetry::logging::{LogError, LogFilter, MAX_FILTER_BYTES};
    }

    pub mod members {
        pub use crate::membership::{
            CurrentMembership as Members, LocalNodeKeys as Own, MembershipAt as Standing, MembershipEffect as Place,
            MembershipPublisher as Roll,
        };
    }

    pub mod operations {
        pub use crate::api::admin::AdminServer as Server;
        pub use crate::config::AdminConfig as Operations;

        pub mod health {
            pub use crate::api::admin::health::{
                FailedCheck as Failing, Health, MAX_READY_LAG as LAG, NodeHandles as Running,
            };
        }

        pub mod metrics {
            pub use crate::api::admin::metrics::{CATALOGUE, Metric, MetricKind as Kind};
        }

        pub mod supervisor {
            pub use crate::api::admin::systemd::SystemdNotifier as Supervised;
        }
    }

    pub mod passage {
        pub use crate::telemetry::timestamps::{InFlightTimestamps as Passage, MEMPOOL_SAMPLE_RATE as SAMPLE};
    }

    pub mod peer_protocol {
        pub use crate::protocol::peer::{
            BULK_ALPN, BlockBytes, MAX_PEER_FRAME_BYTES, MinLengthBytes as LongBytes, PEER_ALPN, PEER_VERSION,
            PeerFrame, Preamble, TransactionBytes,
        };
    }

    pub mod pool {
        pub use crate::mempool::pool::{Mempool as Pool, MempoolAddResult as Added};
    }

    pub mod prune {
        pub use crate::storage::pruner::run;
    }

    pub mod reply {
        pub use crate::protocol::responder::Responder as Reply;
    }

    pub mod request_file {
        pub use quipu_client::change_request::{AdminRequest as Asked, RequestFile, RequestFileError};
    }

    pub mod run {
        pub use crate::event_loop::{EventLoop as Runner, Handles as Hands};
        pub use crate::inbox::{ExitReason as Ended, Inbox, LoopEvent as RunEvent};
    }

    pub mod scrub {
        pub use crate::config::ScrubRate as Pace;
        pub use crate::priority::lower_thread_priority as be_least_urgent;
        pub use crate::storage::scrubber::run;
    }

    pub mod space {
        pub use crate::storage::disk_monitor::{DiskSpace as Room, run, space_for_copy as for_copy};
    }

    pub mod stages {
        pub use quipu_client::protocol::metrics::{
            BUCKETS, BoundedVec as Capped, LatencyHistogramSample as TimesRead, MAX_STAGES,
            StageLatencySample as StageRead, bucket_index as bucket, bucket_upper_bound as highest,
        };

        pub use crate::telemetry::latency::{
            LatencyHistogram as Times, PipelineLatencies as Stages, StageLatency as StageTimes,
        };
    }

    pub mod status {
        pub use crate::telemetry::status::{SharedStatus, role_name as role};
    }

    pub mod suppliers {
        pub use crate::sync::peer_set::{
            NetworkEnvironment as Lines, SyncEnvironment as Outside, SyncPeers as Suppliers,
        };
    }

    pub mod usage {
        pub use quipu_client::protocol::metrics::{MAX_THREADS, ProcessUsage as Usage, ThreadUsage};

        pub use crate::telemetry::process::{run_queue_wait as kept_waiting, steal_time as stolen};
    }

    pub mod verified {
        pub use crate::validation::signature_cache::SignatureCache as VerifiedMemory;
    }

    pub mod watermark {
        pub use crate::storage::watermark::{WATERMARK_FILE, WatermarkError, WatermarkFile};
    }

    pub mod youngest {
        pub use crate::queue::drop_oldest::DropOldestQueue as Youngest;
    }
}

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

pub(crate) mod in_replica {
    pub use crate::replica::{InitialState as Beginning, StepContext as Moment};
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

mod methods {
    use std::time::{Duration, Instant};

    use quipu_client::protocol::ResponseBody;
    use quipu_consensus::input::{PersistSeq, SessionId};
    use quipu_consensus::message::Message;
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::{BlockId, Height, Slot, TimeMs, TransactionId};
    use quipu_crypto::key::PublicKey;
    use quipu_crypto::signature::{Signature, SignedHash};
    use quipu_ledger::block::{Block, Header};
    use quipu_ledger::certificate::Certificate;
    use quipu_ledger::evidence::{SignedHeader, VerifiedEvidence};
    use quipu_ledger::membership::Membership;
    use quipu_ledger::recovery::{RecoverySummary, SignedRecovery};
    use quipu_ledger::result::TransactionResult;
    use quipu_ledger::rules::Ancestors;
    use quipu_ledger::snapshot::{InvalidSyncData, StateSyncError};
    use quipu_ledger::store::{Store, StoreError};
    use quipu_ledger::vote::VoteStatement;

    use crate::api::admin::health::{Health, NodeHandles};
    use crate::api::admin::systemd::SystemdNotifier;
    use crate::event_loop::durability_barrier::DurabilityBarrier;
    use crate::evidence::divergence::Divergence;
    use crate::evidence::equivocation::{EquivocationDetector, EvidenceCandidate};
    use crate::evidence::fork::{CertifiedFork, ForkTracker};
    use crate::evidence::{EvidenceFiles, EvidenceFilesError};
    use crate::membership::keyring::Keyring;
    use crate::mempool::ingress::{IngressReceiver, IngressSender, QueuedTransaction};
    use crate::protocol::block::ChainBlock;
    use crate::protocol::peer::{BlockBytes, TransactionBytes};
    use crate::protocol::responder::Responder;
    use crate::queue::fair::{Capacity, Quotas};
    use crate::replica::{Action, Replica, StepContext};
    use crate::start::force_recover::{RecoverError, Survivor};
    use crate::storage::corruption::{CorruptionReporter, CorruptionStats};
    use crate::sync::peer_set::{SyncEnvironment, SyncPeers};
    use crate::telemetry::latency::StageLatency;
    use crate::telemetry::logging::LogFilter;
    use crate::telemetry::status::SharedStatus;
    use crate::validation::signature_cache::SignatureCache;
    use crate::validation::signature_pool::SignaturePool;
    use crate::validation::{CommitSignature, MessageValidator, TipUpdate, ValidatedBlock, ValidationError};

    quipu_ledger::renamed_methods! {
        impl SystemdNotifier {
            fn stops(self: &Self) = stopping;
        }
        impl Health {
            fn takes_part(self: &Self, running: NodeHandles) = set_running;
        }
        impl SyncPeers<O> where [O: SyncEnvironment] {
            fn leave_out(self: &mut Self, signer: PublicKey, reason: &str) = ban_for_unusable_snapshot;
            fn blame(self: &mut Self, deceit: &InvalidSyncData, liar: PublicKey) = ban_for_invalid_data;
            fn honest(self: &Self) -> usize = usable_count;
            fn pass(self: &mut Self) = next_peer;
            fn turn(self: &Self) -> Option<PublicKey> = current_key;
            fn shown(self: &mut Self, store: &Store, enough: Height)
                -> Result<Height, StateSyncError> = verified_height;
            fn newest(self: &Self) -> Option<Height> = highest_reported_height;
            const fn outside(self: &Self) -> &O = environment;
        }
        impl Survivor {
            fn go_on(self: Self, request: SignedRecovery) -> Result<RecoverySummary, RecoverError> = force_recover;
        }
        impl LogFilter {
            fn now(self: &Self) -> String = current;
        }
        impl EquivocationDetector {
            fn suspect(self: &mut Self, found: Option<EvidenceCandidate>) = push_candidate;
            fn certificate(self: &mut Self, header: &Header, certificate: &Certificate) = record_certificate;
            fn vote(self: &mut Self, vote: (VoteStatement, Signature)) = record_vote;
            fn opening(self: &mut Self, block: &Block, last: BlockId) = record_opening_votes;
            fn block(self: &mut Self, header: &Header, signature: Option<Signature>) = record_header;
        }
        impl SignatureCache {
            fn are_good(self: &Self, claims: &[SignedHash]) -> bool = are_valid;
        }
        impl SharedStatus {
            fn keep(self: &Self, block: &Block, results: &[TransactionResult]) = cache_block;
            fn since_turn(self: &Self) -> Duration = since_last_tick;
            fn turn(self: &Self) = record_tick;
        }
        impl StageLatency {
            fn served(self: &Self, begun: Instant, count: u64) = record_batch;
        }
        impl Responder {
            fn give(self: Self, answer: ResponseBody) = respond;
        }
        impl Replica {
            fn flow(self: &mut Self, moment: &mut StepContext<'_>, out: &mut Vec<Action>) = advance;
            fn hands_over(self: &Self) -> bool = can_transfer_leadership;
        }
        impl Keyring {
            fn suffice(self: &Self, slot: Slot, membership: &Membership) -> bool = has_all_keys;
        }
        impl MessageValidator {
            fn certificate(
                self: &mut Self, stored: &dyn Ancestors, certificate: &Certificate, shown: Option<SignedHeader>
            ) -> Result<bool, ValidationError> = validate_certificate;
            fn signed(self: &mut Self, from: Slot, block: BlockId, outgoing: bool, signature: Signature)
                -> Result<Option<CommitSignature>, ValidationError> = validate_commit_signature;
            fn inspect(self: &mut Self, stored: &dyn Ancestors, from: Slot, message: Message<BlockBytes>)
                -> Result<Message<ChainBlock>, ValidationError> = validate;
            fn remember(self: &mut Self, known: ValidatedBlock) = cache_block;
            fn hear(self: &mut Self, news: TipUpdate) = on_tip_update;
            fn suspicions(self: &mut Self) -> Vec<EvidenceCandidate> = take_evidence_candidates;
            fn contradiction(self: &mut Self) -> Option<CertifiedFork> = take_fork;
            fn remembering(self: Self, most: usize) -> Self = with_cache_limit;
        }
        impl DurabilityBarrier<T> where [T] {
            fn open(self: &mut Self, seq: PersistSeq) -> impl Iterator<Item = T> + '_ = release;
            fn pass(self: &mut Self, after: Option<PersistSeq>, message: T) -> Option<T> = pass_or_hold;
        }
        impl Quotas<K> where [K: Copy + Eq + std::hash::Hash] {
            fn take(self: &mut Self, sender: K, bytes: usize) = acquire;
            fn give_back(self: &mut Self, sender: &K, bytes: usize) = release;
            const fn held(self: &Self) -> Capacity = used;
        }
        impl EvidenceFiles {
            fn look_again(self: &mut Self) -> Result<Vec<VerifiedEvidence>, EvidenceFilesError> = recheck_pending;
            fn take(self: &mut Self, suspicion: EvidenceCandidate)
                -> Result<Option<VerifiedEvidence>, EvidenceFilesError> = examine;
        }
        impl IngressReceiver {
            fn disbelieve(self: &Self, slot: Slot) = mark_untrusted;
            fn batch(self: &Self) -> Option<Vec<QueuedTransaction>> = next_batch;
        }
        impl IngressSender {
            fn forwarded(self: &Self, slot: Slot, session: SessionId, transactions: Vec<TransactionBytes>)
                -> Vec<TransactionId> = offer_forwarded;
        }
        impl Divergence {
            fn keep(self: &Self, store: &Store) -> String = save_evidence;
        }
        impl CorruptionReporter {
            fn ask(self: &Self, height: Height, hash: Hash) -> bool = request_repair;
            fn tell(self: &Self, error: &StoreError) -> bool = report;
            fn tally(self: &Self) -> &CorruptionStats = stats;
        }
        impl CorruptionStats {
            fn passed(self: &Self) -> Option<TimeMs> = last_scrub_time;
        }
        impl ForkTracker {
            fn judge(self: &mut Self, stored: &dyn Ancestors, end: Height, certificate: &Certificate)
                = observe_certificate;
            fn see(self: &mut Self, stored: &dyn Ancestors, end: Height, hash: Hash, shown: &SignedHeader)
                = observe_header;
        }
        impl CertifiedFork {
            fn keep(self: &Self, store: &Store) -> String = save_evidence;
        }
        impl SignaturePool {
            fn are_good(self: &Self, claims: &[SignedHash]) -> bool = are_valid;
        }
    }
}

/// These types were unwind-safe in the release, whose locks were the standard library's.
mod unwind_safety {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use crate::api::http::HttpServer;
    use crate::mempool::ingress::{IngressGauge, IngressReceiver, IngressSender};
    use crate::network::{ClientCount, Peers};
    use crate::queue::drop_oldest::DropOldestQueue;
    use crate::start::PreparedNode;
    use crate::telemetry::archive::Failures;
    use crate::telemetry::status::SharedStatus;

    impl RefUnwindSafe for Failures {}
    impl UnwindSafe for IngressSender {}
    impl RefUnwindSafe for IngressSender {}
    impl UnwindSafe for IngressGauge {}
    impl RefUnwindSafe for IngressGauge {}
    impl UnwindSafe for IngressReceiver {}
    impl RefUnwindSafe for IngressReceiver {}
    impl UnwindSafe for HttpServer {}
    impl RefUnwindSafe for HttpServer {}
    impl UnwindSafe for ClientCount {}
    impl RefUnwindSafe for ClientCount {}
    impl UnwindSafe for Peers {}
    impl RefUnwindSafe for Peers {}
    impl UnwindSafe for PreparedNode {}
    impl RefUnwindSafe for PreparedNode {}
    impl RefUnwindSafe for SharedStatus {}
    impl<T> UnwindSafe for DropOldestQueue<T> {}
    impl<T> RefUnwindSafe for DropOldestQueue<T> {}
}
