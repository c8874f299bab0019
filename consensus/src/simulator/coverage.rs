//! Coverage statistics: how often each fault hit a node in each role, and how often rare situations occurred.
//!
//! A fault counts when it takes effect, not when it is scheduled.

use std::collections::BTreeMap;
use std::fmt;

use super::faults::Fault;
#[doc(hidden)]
pub use crate::compat::in_simulator_coverage::*;
use crate::engine::Role;

/// The columns of the coverage table. The last is for a node that is down.
const ROLES: [(Option<Role>, &str); 8] = [
    (Some(Role::Waiting), "waiting"),
    (Some(Role::Recovering), "recovering"),
    (Some(Role::Follower), "follower"),
    (Some(Role::PreCandidate), "pre-cand."),
    (Some(Role::Candidate), "candidate"),
    (Some(Role::Leader), "leader"),
    (Some(Role::Retired), "retired"),
    (None, "down"),
];

/// The index of `role` in `ROLES`.
pub(super) fn role_number(role: Role) -> u64 {
    let index = ROLES.iter().position(|(other, _)| *other == Some(role));
    index.and_then(|index| u64::try_from(index).ok()).unwrap_or_default()
}

/// A situation that only some runs reach, and that the test suite must cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CoverageMark {
    /// A node truncated its log.
    Truncation,
    /// Blocks of an earlier term were committed through a block of the leader's term (figure 8 of the Raft paper).
    OlderTermCommitted,
    /// A node detected lost writes and began to recover.
    RecoveryEntered,
    /// A node finished recovering from lost writes.
    RecoveryLeft,
    /// Another node became leader after a transfer was requested.
    Transferred,
    /// An engine loaded old blocks from its store for a peer.
    Fetched,
    /// A corrupt block was detected.
    DamageFound,
    /// A corrupt block was rewritten with an intact copy.
    Repaired,
    /// A node saw two different blocks with the same height and term.
    Evidence,
    /// A read was confirmed.
    ReadConfirmed,
    /// A read failed because the node was not, or no longer, the leader.
    ReadLost,
    /// A write was acknowledged.
    Acknowledged,
    /// A leader stepped down without crashing.
    Deposed,
    /// An election ended without a leader.
    SplitVote,
    /// A block larger than the send window was committed.
    LargeBlock,
    /// A quorum signed a block.
    Certified,
    /// A leader proposed a joint membership block.
    ChangeBegun,
    /// A leader proposed the final block after the joint block was certified.
    ChangeEnded,
    /// A node learned that it had been removed.
    Left,
    /// A leader removed itself and stepped down.
    LeaderLeft,
}

impl CoverageMark {
    /// Every coverage mark.
    pub const ALL: &[Self] = &[
        Self::Truncation,
        Self::OlderTermCommitted,
        Self::RecoveryEntered,
        Self::RecoveryLeft,
        Self::Transferred,
        Self::Fetched,
        Self::DamageFound,
        Self::Repaired,
        Self::Evidence,
        Self::ReadConfirmed,
        Self::ReadLost,
        Self::Acknowledged,
        Self::Deposed,
        Self::SplitVote,
        Self::LargeBlock,
        Self::Certified,
        Self::ChangeBegun,
        Self::ChangeEnded,
        Self::Left,
        Self::LeaderLeft,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Truncation => "suffix cut",
            Self::OlderTermCommitted => "older term committed through an own block",
            Self::RecoveryEntered => "recovery entered",
            Self::RecoveryLeft => "recovery left",
            Self::Transferred => "leadership handed over",
            Self::Fetched => "old blocks read from the store",
            Self::DamageFound => "damaged block found",
            Self::Repaired => "damaged block repaired",
            Self::Evidence => "evidence of two blocks in one place",
            Self::ReadConfirmed => "read confirmed",
            Self::ReadLost => "read lost",
            Self::Acknowledged => "write acknowledged",
            Self::Deposed => "leader deposed",
            Self::SplitVote => "election without a winner",
            Self::LargeBlock => "block larger than a window committed",
            Self::Certified => "block certified",
            Self::ChangeBegun => "change of members begun",
            Self::ChangeEnded => "change of members ended under a certificate",
            Self::Left => "member removed, and told",
            Self::LeaderLeft => "leader removed, and handed over",
        }
    }
}

/// The faults and situations that one or more runs have covered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    faults: BTreeMap<Fault, [u64; 8]>,
    marks: BTreeMap<CoverageMark, u64>,
}

impl Coverage {
    /// Counts a fault that hit a node in `role`, or a node that was down if `None`.
    pub fn record_fault(&mut self, fault: Fault, role: Option<Role>) {
        let counts = self.faults.entry(fault).or_default();
        let index = ROLES.iter().position(|(other, _)| *other == role);
        if let Some(count) = index.and_then(|index| counts.get_mut(index)) {
            *count = count.saturating_add(1);
        }
    }

    /// Counts one occurrence of a situation.
    pub fn record_mark(&mut self, mark: CoverageMark) {
        let count = self.marks.entry(mark).or_default();
        *count = count.saturating_add(1);
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (fault, counts) in &other.faults {
            let total = self.faults.entry(*fault).or_default();
            for (total, count) in total.iter_mut().zip(counts) {
                *total = total.saturating_add(*count);
            }
        }
        for (mark, count) in &other.marks {
            let total = self.marks.entry(*mark).or_default();
            *total = total.saturating_add(*count);
        }
    }

    /// How often the situation occurred.
    #[must_use]
    pub fn seen(&self, mark: CoverageMark) -> u64 {
        self.marks.get(&mark).copied().unwrap_or_default()
    }

    /// Lists the coverage gaps: every possible pair of fault and role that never occurred, and every situation that
    /// never occurred except `impossible_marks`.
    #[must_use]
    pub fn missing(&self, impossible_marks: &[CoverageMark]) -> Vec<String> {
        let mut missing = Vec::new();
        for fault in Fault::ALL {
            let counts = self.faults.get(fault).copied().unwrap_or_default();
            for ((role, name), count) in ROLES.iter().zip(counts) {
                if count == 0 && can_affect(*fault, *role) {
                    missing.push(format!("{} of a node that is {name}", fault.name()));
                }
            }
        }
        missing.extend(self.unseen(impossible_marks).map(str::to_owned));
        missing
    }

    /// Like [`Self::missing`], but ignores roles. Suitable for a small number of runs.
    #[must_use]
    pub fn absent(&self, impossible_faults: &[Fault], impossible_marks: &[CoverageMark]) -> Vec<&'static str> {
        let occurred =
            |fault: &Fault| self.faults.get(fault).is_some_and(|counts| counts.iter().any(|count| *count > 0));
        let faults = Fault::ALL.iter().filter(|fault| !occurred(fault) && !impossible_faults.contains(fault));
        faults.map(|fault| fault.name()).chain(self.unseen(impossible_marks)).collect()
    }

    fn unseen(&self, impossible: &[CoverageMark]) -> impl Iterator<Item = &'static str> {
        let marks = CoverageMark::ALL.iter();
        let unseen = marks.filter(|mark| self.seen(**mark) == 0 && !impossible.contains(mark));
        unseen.map(|mark| mark.name())
    }
}

/// Whether full coverage requires `fault` to hit a node in `role`. `None` is a node that is down.
#[must_use]
pub const fn can_affect(fault: Fault, role: Option<Role>) -> bool {
    match (fault, role) {
        // Only leaders receive membership changes. Faults also hit retired nodes, but coverage does not require it.
        (Fault::Change, role) => matches!(role, Some(Role::Leader)),
        (_, Some(Role::Retired)) => false,
        // These faults need a running process.
        (
            Fault::Loss
            | Fault::Duplicate
            | Fault::Replay
            | Fault::Overtake
            | Fault::LongDelay
            | Fault::Clog
            | Fault::SessionEnd
            | Fault::Crash
            | Fault::CrashInWrite
            | Fault::CrashAfterWrite
            | Fault::CrashBeforeSend
            | Fault::Blackout
            | Fault::Pause
            | Fault::LostWrites
            | Fault::TornWrites
            | Fault::WriteError
            | Fault::ReadError
            | Fault::Jump
            | Fault::Transfer,
            None,
        ) => false,
        _ => true,
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:<18}", "struck while")?;
        for (_, name) in ROLES {
            write!(out, "{name:>11}")?;
        }
        writeln!(out)?;
        for fault in Fault::ALL {
            write!(out, "{:<18}", fault.name())?;
            let counts = self.faults.get(fault).copied().unwrap_or_default();
            for ((role, _), count) in ROLES.iter().zip(counts) {
                if count == 0 && !can_affect(*fault, *role) {
                    write!(out, "{:>11}", "-")?;
                } else {
                    write!(out, "{count:>11}")?;
                }
            }
            writeln!(out)?;
        }
        for mark in CoverageMark::ALL {
            writeln!(out, "{:<44}{:>12}", mark.name(), self.seen(*mark))?;
        }
        Ok(())
    }
}
