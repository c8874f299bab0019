//! The `[timing]` section of `node.toml`, and the timeouts that scale with it.

use quipu_consensus::engine::EngineSettings;
use serde::{Deserialize, Serialize};

use super::invalid::{InvalidSetting, check_range};
use crate::diagnostics::slow_writes::{DEFAULT_THRESHOLD_MS, millis};
use crate::limits::{ENGINE_SETTINGS, SUBMIT_WAIT, TICK_MS};

/// Range of `election_ms`.
const ELECTION_MS: std::ops::RangeInclusive<u64> = 100..=10_000;
/// An election timeout spans at least this many heartbeats.
const HEARTBEATS_PER_ELECTION: u64 = 4;

/// Election and heartbeat times. The defaults suit round trips up to about 150 ms. Use the same values on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Timing {
    /// A follower starts an election after hearing no leader for a random time between this and twice this, in
    /// milliseconds: 100 to 10000. With BFT it waits for twice this, and a value above the default lengthens the other
    /// timeouts of a term in proportion.
    pub election_ms: u64,
    /// Interval between the leader's heartbeats, in milliseconds: from 10 to a quarter of `election_ms`.
    pub heartbeat_ms: u64,
    /// A write that takes at least this long is logged with its stages, in milliseconds: up to 30000, or 0 to log none.
    /// It may differ between nodes, and a reload applies it.
    pub slow_write_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            election_ms: ENGINE_SETTINGS.election_min_ms,
            heartbeat_ms: ENGINE_SETTINGS.heartbeat_ms,
            slow_write_ms: DEFAULT_THRESHOLD_MS,
        }
    }
}

impl Timing {
    /// The settings of the consensus engine.
    pub(crate) fn engine_settings(&self) -> EngineSettings {
        EngineSettings {
            election_min_ms: self.election_ms,
            election_max_ms: self.election_ms.saturating_mul(2),
            heartbeat_ms: self.heartbeat_ms,
            stall_ms: self.scaled(ENGINE_SETTINGS.stall_ms),
            hello_wait_ms: self.scaled(ENGINE_SETTINGS.hello_wait_ms),
            ..ENGINE_SETTINGS
        }
    }

    /// Scales a default timeout by the ratio of the configured election timeout to the default one. The result is never
    /// less than `default_ms`.
    pub(crate) fn scaled(&self, default_ms: u64) -> u64 {
        let scaled = default_ms.saturating_mul(self.election_ms) / ENGINE_SETTINGS.election_min_ms;
        scaled.max(default_ms)
    }

    pub(super) fn check(&self) -> Result<(), InvalidSetting> {
        check_range("timing.election_ms", self.election_ms, ELECTION_MS)?;
        check_range("timing.slow_write_ms", self.slow_write_ms, 0..=millis(SUBMIT_WAIT))?;
        let max_heartbeat_ms = self.election_ms / HEARTBEATS_PER_ELECTION;
        if !(TICK_MS..=max_heartbeat_ms).contains(&self.heartbeat_ms) {
            return Err(InvalidSetting::Heartbeat { min: TICK_MS, max: max_heartbeat_ms });
        }
        Ok(())
    }
}
