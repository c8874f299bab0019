//! Commit certificates and membership changes in the simulated host.
//!
//! A joint configuration ends only once it is certified: a majority of both voter sets has signed the joint block or a
//! descendant, all in one term. Voters broadcast their signatures, so a new leader need not request them again.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::engine_disk::{EngineDisk, place};
use crate::block::Configuration;
use crate::engine::{Change, Proposal};
use crate::input::PersistSeq;
use crate::quorum;

/// The number of distinct signed statements that a host keeps. The oldest are dropped.
const MOST_KEPT: usize = 16;

/// The content of a commit signature: the voter has stored this block durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Statement {
    /// The term in which the voter accepted the block.
    pub view: Term,
    /// The signed block.
    pub block: BlockId,
    /// The height of the membership block in effect at that block.
    pub membership: Height,
}

/// The signatures that a host has collected, and the membership change that it was asked to make.
#[derive(Clone, Debug, Default)]
pub(super) struct Certificates {
    wanted: Option<Configuration>,
    signed: BTreeMap<Statement, BTreeSet<Slot>>,
    /// This node's own signatures whose writes are not complete yet.
    own: Vec<(PersistSeq, Statement)>,
    /// The highest certified height that has been reported to the engine.
    told: Height,
}

impl Certificates {
    /// Records a request to change the membership to `next`.
    pub(super) fn want(&mut self, next: Configuration) {
        self.wanted = Some(next);
    }

    /// Adds this node's own signature, which counts once the write `after` is complete.
    pub(super) fn sign(&mut self, own: Slot, after: Option<PersistSeq>, statement: Statement) {
        match after {
            Some(seq) => self.own.push((seq, statement)),
            None => self.gather(own, statement),
        }
    }

    /// Counts the local signatures that were waiting for writes up to `seq`.
    pub(super) fn written(&mut self, own: Slot, seq: PersistSeq) {
        for (after, statement) in std::mem::take(&mut self.own) {
            self.sign(own, Some(after).filter(|after| *after > seq), statement);
        }
    }

    /// Records a signature by `from`.
    pub(super) fn gather(&mut self, from: Slot, statement: Statement) {
        self.signed.entry(statement).or_default().insert(from);
        while self.signed.len() > MOST_KEPT {
            self.signed.pop_first();
        }
    }

    /// Returns the highest certified height, if it has advanced since the last call. `founders` is the genesis
    /// configuration.
    pub(super) fn news(&mut self, disk: &EngineDisk, founders: &Configuration) -> Option<Height> {
        let later = self
            .signed
            .iter()
            .filter(|(statement, _)| statement.block.height > self.told);
        let whole = later.filter(|(statement, signers)| {
            let members = disk.configuration(statement.membership).unwrap_or(founders);
            suffices(statement, signers, members, disk)
        });
        let height = whole.map(|(statement, _)| statement.block.height).max()?;
        self.told = height;
        Some(height)
    }

    /// The configuration to propose at `place`, if a membership block is due. `founders` is the genesis configuration.
    pub(super) fn next(
        &mut self,
        place: &Proposal,
        disk: &EngineDisk,
        founders: &Configuration,
    ) -> Option<Configuration> {
        let now = disk.configuration(place.membership).unwrap_or(founders);
        match place.change {
            Change::None => None,
            Change::Joint => self.wanted.take().map(|next| Configuration {
                outgoing: now.voters.clone(),
                ..next
            }),
            Change::Final => self.covers(place.membership, now, disk).then(|| Configuration {
                outgoing: BTreeSet::new(),
                ..now.clone()
            }),
        }
    }

    fn covers(&self, joint: Height, members: &Configuration, disk: &EngineDisk) -> bool {
        let mut signed = self.signed.iter();
        signed.any(|(statement, signers)| statement.membership == joint && suffices(statement, signers, members, disk))
    }
}

/// Whether `signers` are a quorum of `members`, and signed a block of the local log in that block's own term.
fn suffices(statement: &Statement, signers: &BTreeSet<Slot>, members: &Configuration, disk: &EngineDisk) -> bool {
    let block = statement.block;
    let stands = disk.links.get(place(block.height)).is_some_and(|link| link.id == block);
    stands && block.term == statement.view && quorum::reached(members, |slot| signers.contains(&slot))
}
