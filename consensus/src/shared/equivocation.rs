//! Penalties for peers that presented a block conflicting with a local block of the same height and term (H-1).
//!
//! There is one record per peer and at most one report per penalty period, so a peer cannot make the engine's memory or
//! the host's stored evidence grow with every message. Repeating the same pair of blocks is not a new offence. The host
//! stores the blocks themselves (`Output::Evidence`).
//!
//! Rule numbers such as H-1 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::id::Slot;

use super::safety::Rules;
use crate::input::Tick;
use crate::output::ConflictEvidence;

/// The peers that are temporarily denied votes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suspects(BTreeMap<Slot, Suspect>);

#[derive(Clone, Debug)]
struct Suspect {
    latest: ConflictEvidence,
    until: Tick,
    penalty_ms: u64,
}

impl Suspects {
    /// Records an offence and returns whether it is new. The first penalty lasts `first_penalty_ms`, and each new
    /// offence doubles it.
    pub(crate) fn record(
        &mut self,
        rules: &impl Rules,
        evidence: &ConflictEvidence,
        now: Tick,
        first_penalty_ms: u64,
    ) -> bool {
        let penalty_ms = match self.0.get(&evidence.by) {
            Some(suspect) if !rules.keeps_evidence(suspect.latest == *evidence, now < suspect.until) => return false,
            Some(suspect) => suspect.penalty_ms.saturating_mul(2),
            None => first_penalty_ms,
        };
        let suspect = Suspect { latest: evidence.clone(), until: now.plus(penalty_ms), penalty_ms };
        self.0.insert(evidence.by, suspect);
        true
    }

    /// Whether `slot` is currently denied votes and pre-votes.
    pub(crate) fn is_suspect(&self, slot: Slot, now: Tick) -> bool {
        self.0.get(&slot).is_some_and(|suspect| now < suspect.until)
    }
}
