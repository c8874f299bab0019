//! The released modules at the root of the crate.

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
    pub use crate::storage::executor::{ExecuteRequest as Execution, FetchRequest as Fetch, run, run_fetcher as fetch};
}

pub mod fair {
    pub use crate::collections::fair::{Capacity as Room, FairQueue, Quotas as Shares};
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
        BULK_ALPN, BlockBytes, MAX_PEER_FRAME_BYTES, MinLengthBytes as LongBytes, PEER_ALPN, PEER_VERSION, PeerFrame,
        Preamble, TransactionBytes,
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
    pub use crate::storage::scrubber::run;
    pub use crate::threads::priority::lower_thread_priority as be_least_urgent;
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
    pub use crate::sync::peer_set::{NetworkEnvironment as Lines, SyncEnvironment as Outside, SyncPeers as Suppliers};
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
    pub use crate::collections::drop_oldest::DropOldestQueue as Youngest;
}
