//! The kinds of fault, and the random selection of faults and rates for each seed.
//!
//! Each kind is absent from many seeds, so that one fault cannot mask a bug that another would expose (Groce et al.,
//! "Swarm Testing", ISSTA 2012).

use std::collections::BTreeSet;

use quipu_crypto::id::Slot;

use super::random::SimRng;
#[doc(hidden)]
pub use crate::compat::in_simulator_faults::*;
use crate::input::Entropy;

/// How the amount of a fault is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultUnit {
    /// The amount is the number of messages affected per thousand.
    Messages,
    /// The amount is the mean time between occurrences, in ms.
    Period,
    /// The fault occurs during a crash, if there are unsynced writes.
    Crashes,
    /// Like [`FaultUnit::Period`], but only in runs with membership changes.
    Operator,
}

/// Defines `Fault` from a table of: variant, name, unit, seeds per thousand that enable it, and minimum and maximum
/// amount.
macro_rules! faults {
    ($($(#[$doc:meta])* $fault:ident, $name:literal, $dose:ident, $present:literal, $low:literal, $high:literal;)*) => {
        /// A kind of fault that the simulator injects.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault { $($(#[$doc])* $fault,)* }

        impl Fault {
            /// Every kind of fault.
            pub const ALL: &[Self] = &[$(Self::$fault,)*];

            /// The name used in reports.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$fault => $name,)* }
            }

            /// How this fault's amount is interpreted.
            #[must_use]
            pub const fn dose(self) -> FaultUnit {
                match self { $(Self::$fault => FaultUnit::$dose,)* }
            }

            /// The seeds per thousand that enable this fault, and its minimum and maximum amount.
            const fn range(self) -> (u64, u64, u64) {
                match self { $(Self::$fault => ($present, $low, $high),)* }
            }
        }
    };
}

faults! {
    /// A message does not arrive.
    Loss, "loss", Messages, 500, 5, 300;
    /// A message arrives twice.
    Duplicate, "duplicate", Messages, 400, 5, 500;
    /// An old message is delivered again, possibly from a session that has ended.
    Replay, "replay", Messages, 350, 5, 500;
    /// A message arrives before one that was sent earlier.
    Overtake, "overtake", Messages, 600, 100, 1000;
    /// A message takes up to 5 s.
    LongDelay, "long delay", Messages, 400, 1, 50;
    /// A link holds back all messages for up to 5 s.
    Clog, "clog", Period, 350, 400, 6000;
    /// The network splits into two sides.
    Partition, "partition", Period, 450, 600, 8000;
    /// The network splits into two sides, and messages are dropped in one direction only.
    OneWay, "one-way", Period, 350, 600, 8000;
    /// Random links are cut, independently in each direction.
    Links, "cut links", Period, 350, 600, 8000;
    /// A node's links are cut one by one, and restored in a different order.
    Swizzle, "swizzle", Period, 250, 2000, 12000;
    /// A session ends. Each side is notified shortly afterwards or never.
    SessionEnd, "session end", Period, 400, 200, 4000;
    /// A process crashes.
    Crash, "crash", Period, 600, 400, 8000;
    /// A process crashes after submitting a write, before the write completes.
    CrashInWrite, "crash in write", Period, 400, 700, 8000;
    /// A process crashes after a write is durable, before it is notified.
    CrashAfterWrite, "crash after write", Period, 400, 700, 8000;
    /// A process crashes after it is notified of a durable write, before the dependent messages are sent.
    CrashBeforeSend, "crash before send", Period, 400, 700, 8000;
    /// All processes crash at once.
    Blackout, "blackout", Period, 250, 3000, 20000;
    /// A process is suspended for up to 10 s.
    Pause, "pause", Period, 300, 800, 8000;
    /// A crash loses every write that was not synced.
    LostWrites, "lost writes", Crashes, 1000, 500, 500;
    /// A crash loses only some of the writes that were not synced.
    TornWrites, "torn writes", Crashes, 1000, 1000, 1000;
    /// A node's data directory is emptied.
    Wipe, "wipe", Period, 200, 4000, 20000;
    /// A node's data directory is replaced by an old copy.
    OldCopy, "old copy", Period, 250, 3000, 16000;
    /// A stored block is corrupted.
    Rot, "rot", Period, 250, 1000, 9000;
    /// A stored block is overwritten with a different block.
    Misdirected, "misdirected write", Period, 250, 1000, 9000;
    /// An intact block is temporarily unreadable.
    ReadError, "read error", Period, 1000, 300, 3000;
    /// The last blocks of the log are lost although they were synced.
    LostTail, "lost tail", Period, 250, 2000, 12000;
    /// A write fails.
    WriteError, "write error", Period, 250, 1500, 12000;
    /// The disk is temporarily full.
    FullDisk, "full disk", Period, 250, 1500, 12000;
    /// The disk is temporarily a hundred times slower.
    SlowDisk, "slow disk", Period, 250, 1500, 12000;
    /// A clock runs faster or slower from now on.
    Skew, "skewed clock", Period, 300, 500, 5000;
    /// A clock jumps ahead.
    Jump, "clock jump", Period, 250, 800, 8000;
    /// The operator requests a leadership transfer.
    Transfer, "transfer", Period, 300, 300, 5000;
    /// The operator requests a membership change.
    Change, "change of members", Operator, 1000, 600, 8000;
}

/// The fault rates and timing parameters of one run, sampled from its seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultConfig {
    /// The amount of each fault, in the order of [`Fault::ALL`]. Zero disables the fault.
    amounts: Vec<u64>,
    /// The minimum message delay, in ms.
    pub delay_ms: u64,
    /// The maximum random delay added to each message, in ms.
    pub jitter_ms: u64,
    /// The maximum delay added by [`Fault::LongDelay`], in ms.
    pub tail_ms: u64,
    /// The maximum fsync time of a healthy disk, in ms.
    pub sync_ms: u64,
    /// The maximum clock drift, in parts per thousand.
    pub skew: u64,
    /// The mean time between client requests, in ms.
    pub client_ms: u64,
    /// The nodes whose disks may lose synced data, through wipes, old copies, lost tails or corrupt blocks. Always a
    /// minority, because Raft cannot survive data loss on a majority.
    pub frail: BTreeSet<Slot>,
    /// The mean time between certificate requests, in ms. Zero disables certificates.
    pub certify_ms: u64,
    /// Whether a process crashes as soon as a truncation is durable, which leaves it with only part of the new leader's
    /// log.
    pub cuts_kill: bool,
}

impl FaultConfig {
    /// Samples the faults for a cluster of `voters`.
    pub fn draw(random: &mut SimRng, voters: &BTreeSet<Slot>) -> Self {
        // Some seeds have nearly every fault, some only two or three.
        let density = random.between(300, 1000);
        let amounts = Fault::ALL
            .iter()
            .map(|fault| {
                let (permille_enabled, low, high) = fault.range();
                if fault.dose() == FaultUnit::Operator || *fault == Fault::ReadError {
                    return 0; // Sampled separately, so that existing seeds keep their random sequence.
                }
                let amount = random.between(low, high);
                let permille_enabled =
                    permille_enabled.saturating_mul(density).checked_div(700).unwrap_or(permille_enabled);
                if random.chance(permille_enabled) { amount } else { 0 }
            })
            .collect();
        let minority = voters.len().saturating_sub(1) / 2;
        let mut frail = BTreeSet::new();
        while frail.len() < minority && random.chance(800) {
            let index = random.below(u64::try_from(voters.len()).unwrap_or(0));
            frail.extend(voters.iter().nth(usize::try_from(index).unwrap_or(0)).copied());
        }
        let mut sometimes = |permille: u64, low: u64, high: u64| {
            let value = random.between(low, high);
            if random.chance(permille) { value } else { 0 }
        };
        Self {
            amounts,
            delay_ms: sometimes(700, 1, 15),
            jitter_ms: sometimes(600, 1, 40),
            tail_ms: sometimes(1000, 50, 5000),
            sync_ms: sometimes(800, 1, 60),
            skew: sometimes(1000, 10, 150),
            client_ms: sometimes(1000, 4, 120),
            frail,
            certify_ms: 0,
            cuts_kill: false,
        }
    }

    /// Enables membership changes and certificates.
    #[must_use]
    pub fn with_changes(mut self, random: &mut SimRng) -> Self {
        let (_, low, high) = Fault::Change.range();
        self.set(Fault::Change, random.between(low, high));
        self.with_certificates(random)
    }

    /// Enables transient read errors.
    #[must_use]
    pub fn with_read_errors(mut self, random: &mut SimRng) -> Self {
        let (_, low, high) = Fault::ReadError.range();
        self.set(Fault::ReadError, random.between(low, high));
        self
    }

    /// Enables commit certificates.
    #[must_use]
    pub fn with_certificates(mut self, random: &mut SimRng) -> Self {
        self.certify_ms = random.between(20, 400);
        self
    }

    /// Makes crashes frequent, and makes the largest possible minority of disks lose synced writes repeatedly. Few
    /// ordinary seeds exercise recovery this much.
    #[must_use]
    pub fn with_lossy_disks(mut self, random: &mut SimRng, voters: &BTreeSet<Slot>) -> Self {
        let minority = voters.len().saturating_sub(1) / 2;
        self.frail = voters.iter().take(minority).copied().collect();
        self.cuts_kill = true;
        for (fault, permille, low, high) in [
            (Fault::Crash, 900, 500, 3_000),
            (Fault::CrashInWrite, 700, 700, 4_000),
            (Fault::OldCopy, 900, 1_000, 5_000),
            (Fault::LostTail, 500, 1_500, 8_000),
            (Fault::Wipe, 300, 3_000, 12_000),
        ] {
            let amount = random.between(low, high);
            if random.chance(permille) {
                self.set(fault, amount);
            }
        }
        self
    }

    /// Makes logs diverge often: partitions are frequent, clients write a lot, and a process crashes after each
    /// truncation. Disks do not lose synced data.
    #[must_use]
    pub fn with_divergent_logs(mut self, random: &mut SimRng) -> Self {
        for fault in [Fault::Wipe, Fault::OldCopy, Fault::LostTail, Fault::Rot, Fault::Misdirected] {
            self.set(fault, 0);
        }
        self.set(Fault::Partition, random.between(200, 1_500));
        self.client_ms = random.between(3, 12);
        self.cuts_kill = true;
        self
    }

    fn set(&mut self, fault: Fault, amount: u64) {
        let index = Fault::ALL.iter().position(|other| *other == fault);
        if let Some(entry) = index.and_then(|index| self.amounts.get_mut(index)) {
            *entry = amount;
        }
    }

    /// The amount of `fault`: a rate per thousand or a mean interval in ms, depending on [`Fault::dose`]. Zero means
    /// never.
    #[must_use]
    pub fn amount(&self, fault: Fault) -> u64 {
        let index = Fault::ALL.iter().position(|other| *other == fault);
        index.and_then(|index| self.amounts.get(index)).copied().unwrap_or_default()
    }

    /// The parameters for the liveness phase: no faults, and short delays.
    #[must_use]
    pub fn healed(&self) -> Self {
        Self {
            amounts: Vec::new(),
            delay_ms: 2,
            jitter_ms: 3,
            tail_ms: 0,
            sync_ms: 3,
            client_ms: 200,
            cuts_kill: false,
            ..self.clone()
        }
    }

    /// Like [`Self::healed`], but with occasional message loss and ended sessions. With `request_transfers`, the
    /// operator also requests leadership transfers continually.
    #[must_use]
    pub fn healed_with_mild_faults(&self, request_transfers: bool) -> Self {
        let mut healed = self.healed();
        healed.amounts = vec![0; Fault::ALL.len()];
        healed.set(Fault::Loss, 20);
        healed.set(Fault::SessionEnd, 400);
        healed.set(Fault::Transfer, if request_transfers { 40 } else { 0 });
        healed
    }
}
