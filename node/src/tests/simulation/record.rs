//! Invariants over everything that the replicas of a run have executed and answered.
//!
//! I13: a response matches the execution result. I14: a transaction runs once. I16: a certified block is final. I19:
//! equal heights have identical states. The simulator's oracle checks chains, votes and commits.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::protocol::TransactionStatus;
use quipu_consensus::simulator::checkers::{InvariantResult, Violation};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, TimeMs, TransactionId};
use quipu_genesis::Genesis;
use quipu_ledger::block::{Block, ExecutionCommitment};
use quipu_ledger::certificate::{Certificate, CommitStatement};
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Version;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::result::{Outcome, Reason, TransactionResult};

use super::derived::Derived;
use super::signatures::Signatures;
use crate::tests::genesis::BEGIN_MS;

/// How far a committed block's time may be ahead of the true time: the allowed lead over a follower's clock, plus that
/// clock's error.
const FURTHEST_AHEAD_MS: u64 = MAX_TIME_AHEAD_MS + 1_000;

/// The result of the first execution of a height.
struct Found {
    id: BlockId,
    executed: ExecutionCommitment,
    fingerprint: u64,
    results: Vec<TransactionResult>,
}

/// All that was executed and answered.
#[derive(Default)]
pub(super) struct Record {
    heights: BTreeMap<Height, Found>,
    /// What has a valid certificate.
    certified: BTreeMap<Height, Hash>,
    /// The first occurrence of each transaction in the chain.
    first: BTreeMap<TransactionId, TransactionStatus>,
    /// Where each transaction ran.
    ran: BTreeMap<TransactionId, Version>,
    /// The transactions that were reported as never to be executed.
    never: BTreeSet<TransactionId>,
    /// The executed height of each node.
    pub(super) executed: BTreeMap<Slot, Height>,
    /// The greatest executed height of each node, across restarts.
    pub(super) reached: BTreeMap<Slot, Height>,
    /// The last height with transactions, and the greatest height that an executed block commits to.
    pub(super) transactions: Height,
    pub(super) named: Height,
    /// Blocks that were executed again, after a crash or by another node.
    pub(super) compared: u64,
    /// The only voter of the latest membership, if it has only one. No other node checks its clock.
    pub(super) sole_voter: Option<Slot>,
    /// The node whose clock is wrong until the network is healed, and how far it is ahead. That may be negative.
    pub(super) wrong_clock: Option<(Slot, i64)>,
    pub(super) signatures: Signatures,
    /// The time of the last executed block.
    time: TimeMs,
}

pub(super) fn violation(invariant: &'static str, detail: String) -> InvariantResult {
    Err(Violation { invariant, detail })
}

impl Record {
    /// A node executed a block, and this is what it has now.
    pub(super) fn executed(
        &mut self,
        slot: Slot,
        block: &Block,
        results: &[TransactionResult],
        derived: &Derived,
        now: u64,
    ) -> InvariantResult {
        let id = derived.last;
        let executed = derived.executed();
        let fingerprint = derived.fingerprint();
        if !self.heights.contains_key(&id.height) {
            self.check_time(block, BEGIN_MS + now)?;
        }
        self.executed.insert(slot, id.height);
        let reached = self.reached.entry(slot).or_default();
        *reached = id.height.max(*reached);
        self.named = block.header().executed.height.max(self.named);
        if !results.is_empty() {
            self.transactions = id.height.max(self.transactions);
        }
        if let Some(certified) = self.certified.get(&id.height).filter(|hash| **hash != id.hash) {
            return violation("I16", format!("{slot} executed {id}, {certified} is certified there"));
        }
        if let Some(found) = self.heights.get(&id.height) {
            self.compared += 1;
            let state = found.executed == executed;
            let same = found.fingerprint == fingerprint;
            if found.id != id || !state || !same || found.results != results {
                let detail = format!("{slot} executed {id}: {executed:?}, another {}: {:?}", found.id, found.executed);
                return violation("I19", detail);
            }
            return Ok(());
        }
        for (position, result) in (0..).zip(results) {
            let version = Version { height: id.height, position };
            let receipt = TransactionStatus { id: result.id, version, outcome: result.outcome, block: id.hash };
            self.first.entry(result.id).or_insert(receipt);
            if matches!(result.outcome, Outcome::Failed(Reason::Duplicate | Reason::Expired)) {
                continue;
            }
            if let Some(before) = self.ran.insert(result.id, version) {
                return violation("I14", format!("{} ran at {before} and at {version}", result.id));
            }
            if self.never.contains(&result.id) {
                return violation("I13", format!("{} ran at {version}, its client was told never", result.id));
            }
        }
        let found = Found { id, executed, fingerprint, results: results.to_vec() };
        self.heights.insert(id.height, found);
        Ok(())
    }

    /// Whether the only voter's clock was behind. No voter confirms its correction, so the chain's time lags for a
    /// while.
    pub(super) fn has_slow_sole_voter(&self) -> bool {
        self.wrong_clock.is_some_and(|(slot, ms)| ms < 0 && self.sole_voter == Some(slot))
    }

    /// Checks that the next block of the chain does not move its time far past the true time `now`.
    fn check_time(&mut self, block: &Block, now: u64) -> InvariantResult {
        let sole_voter = self.wrong_clock.filter(|(slot, _)| self.sole_voter == Some(*slot));
        let excused_ms = sole_voter.map_or(0, |(_, ms)| ms.max(0).cast_unsigned());
        let time = block.header().time;
        if time > self.time && time.get() > now + FURTHEST_AHEAD_MS + excused_ms {
            return violation("time", format!("{} is of {time}, it is {now}", block.id()));
        }
        self.time = time;
        if let Some(membership) = block.membership() {
            let has_one = membership.outgoing.is_empty() && membership.voters().count() == 1;
            self.sole_voter = membership.voters().map(|voter| voter.slot).next().filter(|_| has_one);
        }
        Ok(())
    }

    /// Checks a certificate that a node accepted: it is valid, and no other block is ever executed at its height.
    pub(super) fn certified(
        &mut self,
        slot: Slot,
        certificate: &Certificate,
        genesis: &Genesis,
        members: &Membership,
    ) -> InvariantResult {
        let Certificate { height, hash, .. } = *certificate;
        let first = *self.certified.entry(height).or_insert(hash);
        let executed = self.heights.get(&height).map(|found| found.id.hash);
        let statement = CommitStatement {
            network: genesis.network_id(),
            engine: certificate.engine,
            view: certificate.view,
            height,
            hash,
            membership: certificate.membership,
        };
        let rule = if genesis.is_bft() { QuorumRule::Byzantine } else { QuorumRule::Majority };
        let digest = statement.digest_under(rule);
        let signed = rule.check(&members.electorate(), &certificate.signatures, &|_| digest, false);
        if first != hash || executed.is_some_and(|executed| executed != hash) || signed.is_err() {
            let detail = format!("{slot} believes {certificate:?}: {signed:?}, final is {first} {executed:?}");
            return violation("I16", detail);
        }
        Ok(())
    }

    /// The last height with a certificate.
    pub(super) fn last_certified(&self) -> Height {
        self.certified.keys().next_back().copied().unwrap_or_default()
    }

    /// A client was given a receipt.
    pub(super) fn answered(&self, slot: Slot, receipt: &TransactionStatus) -> InvariantResult {
        if self.first.get(&receipt.id) != Some(receipt) {
            let found = self.first.get(&receipt.id);
            return violation("I13", format!("{slot} answers {receipt:?}, execution found {found:?}"));
        }
        Ok(())
    }

    /// A client was told that its transaction has expired and is in no block.
    pub(super) fn refused_for_ever(&mut self, slot: Slot, id: TransactionId) -> InvariantResult {
        if let Some(version) = self.ran.get(&id) {
            return violation("I13", format!("{slot} tells that {id} never runs, it ran at {version}"));
        }
        self.never.insert(id);
        Ok(())
    }
}
