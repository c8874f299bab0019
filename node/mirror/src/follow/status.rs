//! The progress of one ledger, and its lag.

use std::time::{Duration, Instant};

use quipu_crypto::id::{BlockId, Height, NetworkId};

use crate::Batch;

/// How long a node's report of the newest block counts as current. A follower gets one every second.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// The progress of one ledger. The counters are those of this mirror, since it started.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LedgerStatus {
    /// The value of the column `ledger`.
    pub name: String,
    /// The ledger's network id.
    pub network: NetworkId,
    /// The last block in the database, if it has one and has been reached.
    pub block: Option<BlockId>,
    /// The newest block that a node has reported. `None` until one has confirmed it with the leader.
    pub source_height: Option<Height>,
    /// Whether the network makes certificates. If not, the outcomes rest on the leader's signature.
    pub has_certificates: bool,
    /// Whether the ledger is a removed shard that cannot be read.
    pub is_missing: bool,
    /// The number of blocks written.
    pub blocks: u64,
    /// The number of transactions in them.
    pub transactions: u64,
    /// The number of values in them that are JSON, but have no `value_json`.
    pub json_omissions: u64,
    /// The number of batches dropped because the stored position had changed.
    pub conflicts: u64,
    /// The number of attempts in which all nodes and archives failed.
    pub source_errors: u64,
    /// The number of failed attempts to use the database.
    pub database_errors: u64,
    reported_at: Instant,
    /// A reported height that the database lacks, and the time of that report.
    awaited: Option<(Height, Instant)>,
}

impl LedgerStatus {
    pub(super) fn new(network: NetworkId) -> Self {
        Self {
            name: network.to_string(),
            network,
            block: None,
            source_height: None,
            has_certificates: true,
            is_missing: false,
            blocks: 0,
            transactions: 0,
            json_omissions: 0,
            conflicts: 0,
            source_errors: 0,
            database_errors: 0,
            reported_at: Instant::now(),
            awaited: None,
        }
    }

    /// The height of the last block in the database, or 0.
    #[must_use]
    pub fn height(&self) -> Height {
        self.block.map_or(Height::ZERO, |block| block.height)
    }

    /// The number of reported blocks that the database lacks.
    #[must_use]
    pub fn lag_blocks(&self) -> u64 {
        self.source_height.unwrap_or_default().since(self.height())
    }

    /// For how long the database has lacked a reported block, or the mirror has had no report. It does not use block
    /// times, so it is zero on an idle chain and independent of the leader's clock.
    #[must_use]
    pub fn lag(&self, now: Instant) -> Duration {
        match (self.awaited, now.saturating_duration_since(self.reported_at)) {
            (Some((_, since)), _) => now.saturating_duration_since(since),
            (None, age) if age > REPORT_LIFETIME => age,
            (None, _) => Duration::ZERO,
        }
    }

    pub(super) fn on_commit(&mut self, batch: &Batch, is_written: bool) {
        if is_written {
            self.blocks = self.blocks.saturating_add(batch.blocks());
            self.transactions = self.transactions.saturating_add(batch.transactions());
            self.json_omissions = self.json_omissions.saturating_add(batch.changes.omissions.len() as u64);
        } else {
            self.conflicts = self.conflicts.saturating_add(1);
        }
    }

    pub(super) fn on_error(&mut self, is_database: bool) {
        self.database_errors = self.database_errors.saturating_add(is_database.into());
        self.source_errors = self.source_errors.saturating_add((!is_database).into());
    }

    pub(super) fn on_report(&mut self, height: Height, now: Instant) {
        self.source_height = Some(height);
        self.reported_at = now;
        self.on_position(self.block);
    }

    pub(super) fn on_position(&mut self, block: Option<BlockId>) {
        self.block = block;
        let height = self.height();
        let source = self.source_height.unwrap_or_default();
        let earlier = self.awaited.filter(|(awaited, _)| height < *awaited && *awaited <= source);
        self.awaited = earlier.or((height < source).then_some((source, self.reported_at)));
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::Term;

    use super::*;

    #[test]
    fn the_lag_grows_only_while_blocks_or_reports_are_missing() {
        let mut status = LedgerStatus::new(NetworkId(Hash::ZERO));
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let term = Term::ZERO;
        let hash = Hash::ZERO;
        let block = |height| Some(BlockId { height, term, hash });
        status.on_report(Height(5), at(0));
        status.on_report(Height(9), at(6));
        assert_eq!((status.lag_blocks(), status.lag(at(7)).as_secs()), (9, 7));
        status.on_position(block(Height(5)));
        assert_eq!((status.lag_blocks(), status.lag(at(7)).as_secs()), (4, 1));
        status.on_position(block(Height(10)));
        assert_eq!((status.lag_blocks(), status.lag(at(8)).as_secs()), (0, 0));
        assert_eq!(status.lag(at(66)).as_secs(), 60);
        // A false report is forgotten with the next one.
        status.on_report(Height::MAX, at(70));
        status.on_report(Height(10), at(71));
        assert_eq!(status.lag(at(72)), Duration::ZERO);
    }
}
