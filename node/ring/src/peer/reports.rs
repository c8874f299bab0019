//! The damaged copies that a peer has found recently, for its log and for `quipu archive status`.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::protocol::{Damage, MAX_REPORTS};

/// How long a report is kept.
const LIFETIME: Duration = Duration::from_secs(3600);

/// The latest report about each peer, oldest first.
#[derive(Default)]
pub(super) struct Reports {
    latest: Mutex<VecDeque<(Instant, Damage)>>,
    total: AtomicU64,
}

impl Reports {
    pub(super) fn record(&self, damage: &Damage) {
        let Damage { peer, segment, reason } = damage;
        tracing::warn!(%peer, key = %peer.key(), %segment, reason, "a peer has a damaged copy");
        self.total.fetch_add(1, Ordering::Relaxed);
        let mut latest = self.latest.lock();
        latest.retain(|(_, earlier)| earlier.peer.position() != peer.position());
        if latest.len() >= MAX_REPORTS {
            latest.pop_front();
        }
        latest.push_back((Instant::now(), damage.clone()));
    }

    pub(super) fn recent(&self) -> Vec<Damage> {
        let latest = self.latest.lock();
        let recent = latest.iter().filter(|(at, _)| at.elapsed() < LIFETIME);
        recent.map(|(_, damage)| damage.clone()).collect()
    }

    pub(super) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }
}
