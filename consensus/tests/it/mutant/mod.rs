//! Mutants of both engines. Each is the real rules with one decision changed, recorded with the first seed that kills
//! it, the invariant that it violates there, and a scenario that fails with it.
//!
//! No earlier seed kills a mutant, unless the recorded seed is far above 2,000: a long run found those, and not all
//! earlier seeds were tried. `cargo xtask mutants` repeats the search. `../mutants.rs` and `examples/mutants.rs` run
//! the mutants.
//!
//! The mutants of Paxos run with partial topologies. One that is marked "scenario only" survived the search for a seed.

#![allow(dead_code, unreachable_pub)] // each target uses its part

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use quipu_consensus::block::Configuration;
use quipu_consensus::engine::EngineKind;
use quipu_consensus::input::{PersistSeq, SessionId};
use quipu_consensus::output::VoteRecord;
use quipu_consensus::paxos::{BallotRules, PaxosRules};
use quipu_consensus::raft::Rules;
use quipu_consensus::simulator::any_engine_host::EngineChoice;
use quipu_consensus::simulator::run::{RunOptions, RunReport};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};

use crate::byzantine::lying;
use crate::network::{RUN_MS, TOPOLOGIES, lasting, simulate_engines, simulate_for};
use crate::scenario::{self, Checks, Failure};

/// The invariant that a table names for a mutant that no seed is known to kill. Its seed is then 0.
pub const SCENARIO_ONLY: &str = "scenario only";

/// Defines a type for each mutant, and the table `MUTANTS`. The mutants override methods of `Rules` and run on Raft. In
/// a table that starts with `paxos:` they override methods of `BallotRules` and run on Paxos.
macro_rules! mutants {
    (paxos: $($table:tt)*) => { mutants! { @table Paxos, BallotRules, Rules; $($table)* } };
    (@table $engine:ident, $changed:ident, $unchanged:ident; $(
        $(#[$doc:meta])*
        $name:ident, $network:ident $seed:literal, $invariant:literal, $scenario:literal: { $($rule:tt)* }
    )*) => {
        use quipu_consensus::paxos::BallotRules;

        $(
            $(#[$doc])*
            struct $name;
            impl $changed for $name { $($rule)* }
            impl $unchanged for $name {}
        )*

        pub const MUTANTS: &[Mutant] = &[$(
            Mutant {
                name: stringify!($name),
                engine: super::EngineKind::$engine,
                network: super::Network::$network,
                seed: $seed,
                invariant: $invariant,
                scenario: $scenario,
                rules: Planted(&$name),
            },
        )*];
    };
    ($($table:tt)*) => { mutants! { @table Raft, Rules, BallotRules; $($table)* } };
}

mod ballots;
mod membership;
mod reads;
mod replication;
mod starts;
mod storage;
mod votes;

/// The fault profile under which a seed is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// Random faults chosen by the seed, followed by a fault-free phase.
    Ordinary,
    /// Like `Ordinary`, but processes crash often and disks lose synced writes.
    Forgetful,
    /// Like `Ordinary`, but logs diverge often, and nodes crash while they switch to another branch.
    Parted,
    /// Like `Ordinary`, but mild faults persist after healing.
    Ailing,
    /// Like `Ordinary`, with repeated membership changes.
    Changing,
    /// One Byzantine member sends arbitrary messages. There are no other faults. Always runs Raft.
    Lying,
}

impl Network {
    /// All of them.
    pub const ALL: [Self; 6] =
        [Self::Ordinary, Self::Forgetful, Self::Parted, Self::Ailing, Self::Changing, Self::Lying];

    /// Runs the network of `seed` on `engine`.
    pub fn run<R: BallotRules + Clone>(self, engine: EngineKind, rules: R, seed: u64) -> RunReport {
        let ordinary = lasting(RUN_MS);
        let options = match self {
            Self::Ordinary => ordinary,
            Self::Forgetful => RunOptions { frail_disks: true, ..ordinary },
            Self::Parted => RunOptions { parted: true, ..ordinary },
            Self::Ailing => RunOptions { ailing: true, ..ordinary },
            Self::Changing => RunOptions { spare_nodes: 2, ..ordinary },
            Self::Lying => return lying::run(rules, seed),
        };
        match engine {
            EngineKind::Raft => simulate_for(rules, seed, options),
            _ => simulate_engines(rules, EngineChoice::All(engine), Some(TOPOLOGIES), seed, options).run,
        }
    }
}

/// A deliberately wrong variant of the rules, and the tests that detect it.
pub struct Mutant {
    pub name: &'static str,
    /// The engine on which it runs.
    pub engine: EngineKind,
    /// The fault profile under which `seed` kills it.
    pub network: Network,
    /// The first seed that kills it.
    pub seed: u64,
    /// The invariant that it violates with that seed, or [`SCENARIO_ONLY`].
    pub invariant: &'static str,
    /// A scenario with an `expect` line that fails with this mutant.
    pub scenario: &'static str,
    rules: Planted,
}

impl Mutant {
    /// Whether a seed is known to kill it.
    pub fn has_seed(&self) -> bool {
        self.invariant != SCENARIO_ONLY
    }

    /// The engine, the kind of network and the seed that kill it.
    pub fn killed_in(&self) -> String {
        format!("{} {:?} {}", self.engine, self.network, self.seed)
    }

    /// Runs the network of `seed` with this bug in every node.
    pub fn run(&self, seed: u64) -> RunReport {
        self.network.run(self.engine, self.rules, seed)
    }

    /// Runs the same network with the product's rules.
    pub fn run_product(&self, seed: u64) -> RunReport {
        self.network.run(self.engine, PaxosRules, seed)
    }

    /// Plays a scenario with this bug in every node.
    pub fn play(&self, text: &str) -> Result<String, Failure> {
        scenario::play(self.engine, self.rules, Checks::ExpectOnly, text)
    }

    /// Returns the scenarios in which an `expect` line fails with this mutant. A different transcript is not enough,
    /// because an extra or missing message can be harmless.
    pub fn breaks<'a>(&self, scenarios: &'a BTreeMap<String, String>) -> Vec<&'a str> {
        let applicable = scenarios.iter().filter(|(_, text)| scenario::applies_to(self.engine, text));
        let broken = applicable.filter(|(_, text)| self.play(text).is_err());
        broken.map(|(name, _)| name.as_str()).collect()
    }
}

/// All of them.
pub fn mutants() -> impl Iterator<Item = &'static Mutant> {
    let tables = [
        votes::MUTANTS,
        replication::MUTANTS,
        storage::MUTANTS,
        reads::MUTANTS,
        starts::MUTANTS,
        membership::MUTANTS,
        ballots::MUTANTS,
    ];
    tables.into_iter().flatten()
}

/// The rules of a mutant behind one type, so that the engine and the simulator are compiled once for all of them.
#[derive(Clone, Copy)]
pub struct Planted(&'static (dyn BallotRules + Sync));

/// The real rules, recording for each mutant whether it would ever have decided differently.
#[derive(Clone, Copy)]
struct Compared<'a>(&'a [(&'a Mutant, AtomicBool)]);

/// Returns the mutants that decide differently from the real rules in the run of `seed`. For the others, that run is
/// identical to the real one. All `mutants` must have the same engine and fault profile.
pub fn differing<'a>(seed: u64, mutants: &[&'a Mutant]) -> Vec<&'a Mutant> {
    let Some(first) = mutants.first() else {
        return Vec::new();
    };
    let fresh = |mutant: &&'a Mutant| (*mutant, AtomicBool::new(false));
    let compared: Vec<(&Mutant, AtomicBool)> = mutants.iter().map(fresh).collect();
    let product = first.network.run(first.engine, Compared(&compared), seed).violation;
    assert_eq!(product, None, "the product at seed {seed}");
    let differ = compared.into_iter().filter(|(_, differs)| differs.load(Ordering::Relaxed));
    differ.map(|(mutant, _)| mutant).collect()
}

/// Delegates every method of a trait of rules. A method that is missing here keeps its real behaviour, so its mutants
/// survive.
macro_rules! handed_on {
    ($rules:ident: $(fn $name:ident(&self $(, $argument:ident: $kind:ty)*) -> $answer:ty;)*) => {
        impl $rules for Planted {
            $(fn $name(&self $(, $argument: $kind)*) -> $answer { self.0.$name($($argument),*) })*
        }

        impl $rules for Compared<'_> {
            $(fn $name(&self $(, $argument: $kind)*) -> $answer {
                let answer = PaxosRules.$name($($argument),*);
                for (mutant, differs) in self.0.iter().filter(|(_, differs)| !differs.load(Ordering::Relaxed)) {
                    differs.store(mutant.rules.$name($($argument),*) != answer, Ordering::Relaxed);
                }
                answer
            })*
        }
    };
}

handed_on! {
    BallotRules:
    fn counts_as_support(&self, would_promise: bool, is_election_round: bool) -> bool;
    fn may_promise(&self, is_active: bool, has_live_leader: bool) -> bool;
    fn is_ballot_free(&self, record: VoteRecord, ballot: Term, candidate: Slot) -> bool;
    fn promises_to_log(&self, candidate_tip: BlockId, own_tip: BlockId) -> bool;
    fn records_promise(&self) -> bool;
    fn accepted_round(&self, tip: BlockId, stored_in: Term) -> Term;
    fn rank(&self, accepted_round: Term, tip: BlockId) -> (Term, Height);
    fn adopts(&self, best: (Term, Height), own: (Term, Height)) -> bool;
    fn keeps_blocks_above_adopted_chain(&self) -> bool;
    fn accepts_piece(&self, piece: (Slot, BlockId), download: (Slot, BlockId)) -> bool;
    fn serves_chain(&self, has_target: bool) -> bool;
    fn discards_votes_for_old_tip(&self) -> bool;
    fn checks_eligibility_after_adopting(&self) -> bool;
    fn abandons_download(&self, is_unreachable: bool, is_stalled: bool) -> bool;
    fn raises_term_to_catch_up(&self) -> bool;
    fn is_committed_block(&self, local: BlockId, committed: BlockId) -> bool;
    fn is_better_connected(&self, own_reach: u32, leader_reach: u32) -> bool;
    fn takeover_wait(&self, stall_ms: u64, recent_takeovers: u32) -> u64;
}

handed_on! {
    Rules:
    fn up_to_date(&self, candidate: BlockId, own: BlockId) -> bool;
    fn vote_is_free(&self, record: VoteRecord, term: Term, candidate: Slot) -> bool;
    fn step_down(&self, record: VoteRecord, term: Term) -> VoteRecord;
    fn candidacy(&self, term: Term, own: Slot) -> VoteRecord;
    fn keeps_to_leader(&self, silence_ms: u64, election_min_ms: u64, transfer: bool) -> bool;
    fn asks_before_standing(&self) -> bool;
    fn election_wait(&self, least_ms: u64, drawn_ms: u64) -> u64;
    fn heeds_later_term(&self, seen: Term, own: Term) -> bool;
    fn refusal_names(&self, own: Term, asked: Term) -> Term;
    fn weighed(&self, tip: BlockId, durable: BlockId) -> BlockId;
    fn shuns(&self, suspect: bool) -> bool;
    fn hears_term(&self, asked: Term, near: Term, named_by_most: bool) -> bool;
    fn hears_start(&self, remembered: u64, near: u64, named_by_most: bool) -> bool;
    fn keeps_leading(&self, answered_by_quorum: bool) -> bool;
    fn obeys_order(&self, ordered: Term, own: Term, by_leader: bool) -> bool;
    fn begins_transfer(&self, one_runs: bool) -> bool;
    fn gives_up_transfer(&self, expired: bool) -> bool;
    fn remembers_targets(&self) -> bool;
    fn answers_candidacy(&self, answered: (Term, u64, BlockId), asked: (Term, u64, BlockId)) -> bool;
    fn quorum(&self, configuration: &Configuration, agree: &dyn Fn(Slot) -> bool) -> bool;
    fn quorum_height(&self, configuration: &Configuration, held: &dyn Fn(Slot) -> Height) -> Height;
    fn gate(&self, vote: Option<PersistSeq>, blocks: Option<PersistSeq>) -> Option<PersistSeq>;
    fn own_vote_counts(&self, durable: bool) -> bool;
    fn proven_after_cut(&self, durable: BlockId, below: BlockId) -> BlockId;
    fn stops_at_failed_write(&self) -> bool;
    fn restored_commit(&self, hint: Height, tip: Height) -> Height;
    fn own_height(&self, durable: Height, tip: Height) -> Height;
    fn commits_by_counting(&self, block: Term, own: Term) -> bool;
    fn raises_commit(&self, learned: Height, commit: Height) -> bool;
    fn is_current(&self, sent: Term, own: Term) -> bool;
    fn contradicts(&self, held: BlockId, shown: BlockId, commit: Height) -> bool;
    fn same_block(&self, held: BlockId, shown: BlockId) -> bool;
    fn acknowledged(&self, last_of_message: BlockId, tip: BlockId) -> BlockId;
    fn cut(&self, first_difference: Option<Height>, previous: Height) -> Option<Height>;
    fn follower_commit(&self, leader_commit: Height, last_of_message: Height, tip: Height) -> Height;
    fn answers_leadership(&self, answered: Term, own: Term) -> bool;
    fn matched_after_rejection(&self, matched: Height, tip: Height) -> Height;
    fn next_after_refusal(&self, hinted: Height, matched: Height) -> Height;
    fn heeds_what_is_shown(&self, shown: bool) -> bool;
    fn seems_lost(&self, stuck: bool) -> bool;
    fn owed(&self, tip: Height) -> Height;
    fn heeds_news(&self) -> bool;
    fn keeps_evidence(&self, same: bool, punished: bool) -> bool;
    fn window(&self, bytes: u64) -> u64;
    fn is_full(&self, uncommitted_bytes: u64, limit: u64) -> bool;
    fn must_open(&self, opened: bool) -> bool;
    fn contacts(&self, due: bool) -> bool;
    fn is_live(&self, live: Option<SessionId>, came: SessionId) -> bool;
    fn reads_at(&self, committed: Term, own: Term) -> bool;
    fn read_needs_round(&self) -> bool;
    fn joins_round(&self) -> bool;
    fn confirms(&self, echoed: u64, round: u64) -> bool;
    fn echoes(&self, asked: Term, own: Term, takes_part: bool) -> bool;
    fn shows(&self, fits: BlockId, tip: BlockId) -> BlockId;
    fn tells_lost_reads(&self) -> bool;
    fn begins_change(&self, committed: Term, own: Term, pending: bool) -> bool;
    fn ends_change(&self, joint: bool, committed: bool) -> bool;
    fn stands(&self, votes: bool, may_still_vote: bool) -> bool;
    fn proposes(&self, votes: bool) -> bool;
    fn leaves(&self, known: bool) -> bool;
    fn signs(&self, last: Option<(Term, BlockId)>, view: Term, block: BlockId, stands_on_last: bool) -> bool;
    fn answers_start(&self, answered: u64, own: u64) -> bool;
    fn has_forgotten(&self, started: bool, voted: bool, accepted: bool) -> bool;
    fn sound_in(&self, last: Term, noted: Term) -> Term;
    fn settles(&self, committed: Height, promised: Height) -> bool;
    fn notes_recovery(&self, noted: bool) -> bool;
    fn goes_on_recovering(&self) -> bool;
    fn remembers_all(&self) -> bool;
    fn syncs_promises(&self) -> bool;
    fn still_holds(&self, upto: Height, before: Height) -> bool;
    fn vouches(&self, takes_part: bool) -> bool;
    fn is_old_start(&self, own: u64, remembered: u64) -> bool;
    fn ends_wait(&self, all: bool, waited: bool, quorum: bool) -> bool;
    fn asks_again(&self, votes: bool, listens: bool) -> bool;
    fn spent(&self, record: VoteRecord, term: Term, own: Slot) -> VoteRecord;
    fn ends_recovery(&self, later: bool, all: bool, held: bool) -> bool;
    fn asks_again_after_restart(&self) -> bool;
    fn is_wanted(&self, found: BlockId, height: Height, hash: Hash) -> bool;
    fn gives_way(&self, waiting_ms: u64, stall_ms: u64, quorum_gets_on: bool) -> bool;
    fn disk_is_too_slow(&self, behind_ms: u64, window_ms: u64) -> bool;
    fn takes_blocks(&self, may_append: bool) -> bool;
    fn claims_while_it_asks(&self) -> bool;
    fn sends_again_after(&self, patience_ms: u64) -> u64;
    fn has_lost_its_end(&self, noted_is_held: bool) -> bool;
    fn takes_part(&self, waiting: bool, recovering: bool) -> bool;
}
