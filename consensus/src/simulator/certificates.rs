//! Commit certificates and membership changes in the simulated host.
//!
//! A joint configuration ends only once it is certified: a majority of both voter sets has signed the joint block or a
//! descendant, all in one term. Voters broadcast their signatures, so a new leader need not request them again.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::engine_disk::{EngineDisk, height_index};
use crate::block::Configuration;
#[doc(hidden)]
pub use crate::compat::in_simulator_certificates::*;
use crate::engine::{AllowedChange, Proposal};
use crate::input::PersistSeq;
use crate::quorum;

/// The number of distinct signed statements that a host keeps. The oldest are dropped.
const MAX_STATEMENTS: usize = 16;

/// The content of a commit signature: the voter has stored this block durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimCommitStatement {
    /// The term in which the voter accepted the block.
    pub view: Term,
    /// The signed block.
    pub block: BlockId,
    /// The height of the membership block in effect at that block.
    pub membership: Height,
}

/// The signatures that a host has collected, and the membership change that it was asked to make.
#[derive(Clone, Debug, Default)]
pub(super) struct SimCertificates {
    requested_change: Option<Configuration>,
    signed: BTreeMap<SimCommitStatement, BTreeSet<Slot>>,
    /// This node's own signatures whose writes are not complete yet.
    pending_own: Vec<(PersistSeq, SimCommitStatement)>,
    /// The highest certified height that has been reported to the engine.
    reported_height: Height,
}

impl SimCertificates {
    /// Records a request to change the membership to `next`.
    pub(super) fn request_change(&mut self, next: Configuration) {
        self.requested_change = Some(next);
    }

    /// Adds this node's own signature, which counts once the write `after` is complete.
    pub(super) fn sign(&mut self, own_slot: Slot, after: Option<PersistSeq>, statement: SimCommitStatement) {
        match after {
            Some(seq) => self.pending_own.push((seq, statement)),
            None => self.add_signature(own_slot, statement),
        }
    }

    /// Counts the local signatures that were waiting for writes up to `seq`.
    pub(super) fn on_written(&mut self, own_slot: Slot, seq: PersistSeq) {
        for (after, statement) in std::mem::take(&mut self.pending_own) {
            self.sign(own_slot, Some(after).filter(|after| *after > seq), statement);
        }
    }

    /// Records a signature by `from`.
    pub(super) fn add_signature(&mut self, from: Slot, statement: SimCommitStatement) {
        self.signed.entry(statement).or_default().insert(from);
        while self.signed.len() > MAX_STATEMENTS {
            self.signed.pop_first();
        }
    }

    /// Returns the highest certified height, if it has advanced since the last call.
    pub(super) fn take_certified_height(&mut self, disk: &EngineDisk, genesis: &Configuration) -> Option<Height> {
        let later = self.signed.iter().filter(|(statement, _)| statement.block.height > self.reported_height);
        let certified = later.filter(|(statement, signers)| {
            let members = disk.configuration(statement.membership).unwrap_or(genesis);
            is_certified(statement, signers, members, disk)
        });
        let height = certified.map(|(statement, _)| statement.block.height).max()?;
        self.reported_height = height;
        Some(height)
    }

    /// The configuration to propose at `proposal`, if a membership block is due.
    pub(super) fn next_configuration(
        &mut self,
        proposal: &Proposal,
        disk: &EngineDisk,
        genesis: &Configuration,
    ) -> Option<Configuration> {
        let current = disk.configuration(proposal.membership).unwrap_or(genesis);
        match proposal.change {
            AllowedChange::None => None,
            AllowedChange::Joint => {
                self.requested_change.take().map(|next| Configuration { outgoing: current.voters.clone(), ..next })
            }
            AllowedChange::Final => self
                .is_joint_certified(proposal.membership, current, disk)
                .then(|| Configuration { outgoing: BTreeSet::new(), ..current.clone() }),
        }
    }

    fn is_joint_certified(&self, joint: Height, members: &Configuration, disk: &EngineDisk) -> bool {
        let mut signed = self.signed.iter();
        signed.any(|(statement, signers)| {
            statement.membership == joint && is_certified(statement, signers, members, disk)
        })
    }
}

/// Whether `signers` are a quorum of `members`, and signed a block of the local log in that block's own term.
fn is_certified(
    statement: &SimCommitStatement,
    signers: &BTreeSet<Slot>,
    members: &Configuration,
    disk: &EngineDisk,
) -> bool {
    let block = statement.block;
    let in_log = disk.links.get(height_index(block.height)).is_some_and(|link| link.id == block);
    in_log && block.term == statement.view && quorum::is_quorum(members, |slot| signers.contains(&slot))
}
