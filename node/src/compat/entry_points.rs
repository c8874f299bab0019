//! Methods whose arguments have changed, and so have a new name.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use quipu_consensus::engine::EngineKind;
use quipu_consensus::message::Message;

use crate::api::http::{HttpError, HttpNodeInfo, HttpServer};
use crate::api::service::ClientService;
use crate::config::Proxy;
use crate::config::http::HttpSettings;
use crate::protocol::block::ChainBlock;
use crate::sync::backfill::Backfiller;
use crate::sync::lag_monitor::LagMonitor;
use crate::telemetry::timestamps::InFlightTimestamps;

impl HttpServer {
    #[doc(hidden)]
    pub fn start(
        settings: &HttpSettings,
        dir: &Path,
        node_info: HttpNodeInfo,
        service: Arc<ClientService>,
    ) -> Result<Self, HttpError> {
        Self::bind(settings, dir, node_info, service, None, Proxy::default())
    }
}

impl Backfiller {
    #[doc(hidden)]
    pub fn run(&self) {
        self.fill_gap(None);
    }
}

impl LagMonitor {
    #[doc(hidden)]
    pub fn run(&self) {
        self.watch(EngineKind::Raft, None, None, false);
    }
}

impl InFlightTimestamps {
    #[doc(hidden)]
    pub fn heard(&mut self, message: &Message<ChainBlock>, now: Instant) {
        if let Message::Append(append) = message {
            self.heard_blocks(&append.blocks, now);
        }
    }
}
