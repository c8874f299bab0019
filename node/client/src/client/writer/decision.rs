//! What to do after a node has reported that a write failed. It performs no I/O: the drivers of transactions and of
//! intents gather the facts, and carry out the [`Step`].
//!
//! A node can report the failure of a write that it has applied. A second signature could then apply the operations
//! twice, so [`Step::Retry`] needs a proof of the failure.

use quipu_ledger::operation::Version;
use quipu_ledger::policy::Detail;

use crate::FailureCheck;
use crate::rules::MAX_ATTEMPTS;

/// A failure, as a node reports it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    detail: Option<Detail>,
    at: Part,
}

/// The kind of operation at which a write has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// A condition of a claim that the client has added.
    Claim,
    /// One of the caller's puts.
    Put,
    /// A require that the client has added for a key that a rule reads.
    Read,
    /// Any other operation, or none.
    Other,
}

/// A way to sign the operations again, so that they may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Wait until an intent has released the key.
    WaitForLock,
    /// Evaluate the rules on the current state, and declare the keys that they read now.
    DeclareAgain,
    /// Require the opposite of the declared read that has failed. Unlike the above, it does not depend on the state.
    InvertRead,
    /// Read the owners again, and claim the keys that have none.
    ClaimAgain,
    /// Return to the caller, who routes the operations to another shard or plans them again.
    ByCaller,
}

/// What the driver does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Report the failure. No remedy applies.
    Done,
    /// Get a proof of the outcome, and decide again.
    Prove,
    /// Report that the write was applied. The node was wrong.
    Applied(Version),
    /// Report the failure, which has a remedy but no proof.
    Unknown,
    Retry(Remedy),
}

/// The remedies that one write may still use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retries {
    /// Whether it waits for locks. The driver's timeout limits that.
    pub(crate) locks: bool,
    /// How often its declared reads may still be corrected.
    pub(crate) corrections: usize,
    pub(crate) claims: bool,
    /// The causes for which the caller has a remedy.
    pub(crate) by_caller: &'static [Detail],
    /// Whether a later run must arrive at the same transactions; see [`Draft::replayable`](super::Draft::replayable).
    pub(crate) is_replayable: bool,
}

impl Failure {
    pub(crate) const fn new(detail: Option<Detail>, at: Part) -> Self {
        Self { detail, at }
    }

    /// Whether the rules, or the keys that they read, have changed since the reads were declared.
    pub(crate) const fn has_outdated_reads(self) -> bool {
        matches!(
            (self.detail, self.at),
            (Some(Detail::UndeclaredRead), _) | (None | Some(Detail::WrongShard | Detail::NotRouted), Part::Read)
        )
    }
}

impl Retries {
    pub(crate) const NONE: Self =
        Self { locks: false, corrections: 0, claims: false, by_caller: &[], is_replayable: false };
    pub(crate) const DEFAULT: Self = Self { locks: true, corrections: MAX_ATTEMPTS - 1, ..Self::NONE };

    /// The next step. `proof` is `None` until the driver has carried out [`Step::Prove`]. A retry counts as used.
    pub(crate) fn decide(&mut self, failure: Failure, proof: Option<FailureCheck>) -> Step {
        match (self.remedy(failure), proof) {
            (None, _) => Step::Done,
            (Some(_), None) => Step::Prove,
            (Some(_), Some(FailureCheck::Applied(version))) => Step::Applied(version),
            (Some(_), Some(FailureCheck::Unproven)) => Step::Unknown,
            (Some(remedy), Some(FailureCheck::Failed)) => {
                match remedy {
                    Remedy::DeclareAgain | Remedy::InvertRead => self.corrections = self.corrections.saturating_sub(1),
                    Remedy::ClaimAgain => self.claims = false,
                    Remedy::WaitForLock | Remedy::ByCaller => {}
                }
                Step::Retry(remedy)
            }
        }
    }

    fn remedy(&self, failure: Failure) -> Option<Remedy> {
        let may_correct = self.corrections > 0;
        match (failure.detail, failure.at) {
            (Some(Detail::Locked), _) => self.locks.then_some(Remedy::WaitForLock),
            (None, Part::Read) if may_correct && self.is_replayable => Some(Remedy::InvertRead),
            _ if may_correct && !self.is_replayable && failure.has_outdated_reads() => Some(Remedy::DeclareAgain),
            (Some(detail), _) if self.by_caller.contains(&detail) => Some(Remedy::ByCaller),
            // Another transaction has claimed the key first, or the owner could not be read in time.
            (_, Part::Claim) | (Some(Detail::NoOwner), Part::Put) if self.claims => Some(Remedy::ClaimAgain),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::Height;

    use super::Remedy::{ByCaller, ClaimAgain, DeclareAgain, InvertRead, WaitForLock};
    use super::*;

    const ALL: Retries = Retries { claims: true, by_caller: &[Detail::WrongShard], ..Retries::DEFAULT };
    const REPLAYABLE: Retries = Retries { is_replayable: true, ..Retries::DEFAULT };

    /// A failure, and its remedy for a write with the default retries, with all of them, and for a replayable one.
    type Row = (Option<Detail>, Part, [Option<Remedy>; 3]);

    #[rustfmt::skip]
    const TABLE: &[Row] = &[
        (Some(Detail::Locked),         Part::Put,   [Some(WaitForLock),  Some(WaitForLock),  Some(WaitForLock)]),
        (Some(Detail::Locked),         Part::Claim, [Some(WaitForLock),  Some(WaitForLock),  Some(WaitForLock)]),
        (Some(Detail::Locked),         Part::Read,  [Some(WaitForLock),  Some(WaitForLock),  Some(WaitForLock)]),
        (None,                         Part::Read,  [Some(DeclareAgain), Some(DeclareAgain), Some(InvertRead)]),
        (Some(Detail::UndeclaredRead), Part::Put,   [Some(DeclareAgain), Some(DeclareAgain), None]),
        (Some(Detail::WrongShard),     Part::Read,  [Some(DeclareAgain), Some(DeclareAgain), None]),
        (Some(Detail::NotRouted),      Part::Read,  [Some(DeclareAgain), Some(DeclareAgain), None]),
        (Some(Detail::WrongShard),     Part::Put,   [None,               Some(ByCaller),     None]),
        (None,                         Part::Claim, [None,               Some(ClaimAgain),   None]),
        (Some(Detail::NoOwner),        Part::Put,   [None,               Some(ClaimAgain),   None]),
        (Some(Detail::NoOwner),        Part::Other, [None,               None,               None]),
        (Some(Detail::NotRouted),      Part::Put,   [None,               None,               None]),
        (Some(Detail::RuleFailed),     Part::Put,   [None,               None,               None]),
        (Some(Detail::IdUsed),         Part::Put,   [None,               None,               None]),
        (None,                         Part::Other, [None,               None,               None]),
    ];

    #[test]
    fn only_a_proven_failure_with_a_remedy_is_signed_again() {
        let version = Version { height: Height(7), position: 1 };
        let proofs =
            [None, Some(FailureCheck::Unproven), Some(FailureCheck::Applied(version)), Some(FailureCheck::Failed)];
        for &(detail, at, [default, all, replayable]) in TABLE {
            for (retries, remedy) in
                [(Retries::DEFAULT, default), (ALL, all), (REPLAYABLE, replayable), (Retries::NONE, None)]
            {
                let steps = proofs.map(|proof| { retries }.decide(Failure { detail, at }, proof));
                let expected = remedy.map_or([Step::Done; 4], |remedy| {
                    [Step::Prove, Step::Unknown, Step::Applied(version), Step::Retry(remedy)]
                });
                assert_eq!(steps, expected, "{detail:?} at {at:?} with {retries:?}");
            }
        }
    }

    #[test]
    fn corrections_and_claims_run_out() {
        let steps = |mut retries: Retries, detail, at| {
            [(); MAX_ATTEMPTS].map(|()| match retries.decide(Failure { detail, at }, Some(FailureCheck::Failed)) {
                Step::Retry(remedy) => Some(remedy),
                _ => None,
            })
        };
        let declare = Some(DeclareAgain);
        let invert = Some(InvertRead);
        assert_eq!(steps(ALL, None, Part::Read), [declare, declare, declare, declare, None]);
        assert_eq!(steps(REPLAYABLE, None, Part::Read), [invert, invert, invert, invert, None]);
        assert_eq!(steps(ALL, None, Part::Claim), [Some(ClaimAgain), None, None, None, None]);
        assert_eq!(steps(ALL, Some(Detail::WrongShard), Part::Read)[4], Some(ByCaller));
        assert_eq!(steps(ALL, Some(Detail::Locked), Part::Put), [Some(WaitForLock); 5]);
    }
}
