//! Parallel runner for many seeds. The totals do not depend on which core ran which seed.

#![allow(dead_code, unreachable_pub, clippy::arithmetic_side_effects)] // sums of tests

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

use quipu_consensus::simulator::ballots::PaxosCounts;
use quipu_consensus::simulator::checkers::{Violation, describe_invariant};
use quipu_consensus::simulator::coverage::Coverage;
use quipu_consensus::simulator::partial_liveness::L6_TIMEOUTS;
use quipu_consensus::simulator::random::SimRng;
use quipu_consensus::simulator::run::ExtendedReport;

/// Statistics over all seeds so far.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    pub seeds: u64,
    pub simulated_ms: u64,
    pub violations: Vec<(u64, Violation)>,
    pub blocks: u64,
    pub elections: usize,
    pub acknowledged: u64,
    pub reads: u64,
    /// The largest backlog in any process, and the seed of that run.
    pub backlog: (u64, u64),
    /// The longest time that a healed network took to elect a leader, and the seed of that run.
    pub leader_after_ms: (u64, u64),
    pub coverage: Coverage,
    pub paxos: PaxosCounts,
    /// The number of runs to which L6 applied.
    pub checked_l6: u64,
    /// The number of runs to which L7 applied.
    pub checked_l7: u64,
    /// The longest time without a commit under L6 in hundredths of an election timeout, and the seed of that run.
    pub commit_gap_percent: (u64, u64),
    /// The most elections before a best-connected voter led, and the seed of that run.
    pub leader_changes: (usize, u64),
}

impl Totals {
    fn add(&mut self, extended: ExtendedReport) {
        let report = extended.run;
        let topology = extended.topology;
        self.paxos.add(extended.paxos);
        self.checked_l6 += u64::from(topology.checked_l6);
        self.checked_l7 += u64::from(topology.checked_l7);
        self.commit_gap_percent = self.commit_gap_percent.max((topology.commit_gap_percent, report.seed));
        self.leader_changes = self.leader_changes.max((topology.leader_changes, report.seed));
        self.seeds += 1;
        self.simulated_ms += report.simulated_ms;
        self.blocks += report.height;
        self.elections += report.elections;
        self.acknowledged += report.acknowledged;
        self.reads += report.reads;
        self.backlog = self.backlog.max((report.backlog, report.seed));
        self.leader_after_ms = self.leader_after_ms.max((report.leader_after_ms, report.seed));
        self.coverage.add(&report.coverage);
        if let Some(violation) = report.violation {
            self.violations.push((report.seed, violation));
            self.violations.sort_by_key(|(seed, _)| *seed);
        }
    }

    /// Writes the lines about Paxos and partial topologies, if the runs had any.
    fn write_paxos_lines(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.paxos != PaxosCounts::default() {
            for (name, count) in [
                ("chain adopted", self.paxos.adoptions),
                ("chain adopted, own suffix cut", self.paxos.truncating_adoptions),
                ("piece fetched to catch up without a leader", self.paxos.catch_ups),
                ("takeover by a better-connected voter", self.paxos.takeovers),
            ] {
                writeln!(out, "{name:<44}{count:>12}")?;
            }
        }
        if self.checked_l6 > 0 {
            let runs = self.checked_l6;
            let (percent, seed) = self.commit_gap_percent;
            writeln!(
                out,
                "L6 applied to {runs} seeds: a write committed after at most {}.{:02} of {L6_TIMEOUTS} election \
                 timeouts (seed {seed})",
                percent / 100,
                percent % 100
            )?;
        }
        if self.checked_l7 > 0 {
            let runs = self.checked_l7;
            let (changes, seed) = self.leader_changes;
            writeln!(
                out,
                "L7 applied to {runs} seeds: leadership settled after at most {changes} changes (seed {seed})"
            )?;
        }
        Ok(())
    }

    /// Formats the totals as one line.
    pub fn line(&self) -> String {
        format!(
            "{} seeds, {:.1} simulated hours, {} violations, {} blocks, {} elections, {} acknowledgements, {} reads",
            self.seeds,
            self.hours(),
            self.violations.len(),
            self.blocks,
            self.elections,
            self.acknowledged,
            self.reads
        )
    }

    #[allow(clippy::cast_precision_loss, clippy::as_conversions)] // for people
    pub fn hours(&self) -> f64 {
        self.simulated_ms as f64 / 3_600_000.0
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.coverage)?;
        self.write_paxos_lines(out)?;
        let (backlog, seed) = self.backlog;
        writeln!(out, "at most {backlog} things waited in one process (seed {seed})")?;
        let (ms, seed) = self.leader_after_ms;
        writeln!(out, "a healed network had a leader after at most {ms} simulated ms (seed {seed})")?;
        for (seed, violation) in &self.violations {
            let Violation { invariant, detail } = violation;
            writeln!(out, "seed {seed} breaks {invariant} ({}): {detail}", describe_invariant(invariant))?;
        }
        write!(out, "{}", self.line())
    }
}

/// Whether `seed` has partial topologies, if one seed in `many` does. With zero, none does. The choice is random,
/// because the remainders of a seed already decide the size of its network and its other options.
pub fn has_topologies(seed: u64, many: u64) -> bool {
    many > 0 && SimRng::new(!seed).bits().is_multiple_of(many)
}

/// Runs seeds from `first` on, on all cores, until `count` of them are done or `more` says no; `more` is asked after
/// each.
pub fn run_seeds<R: Into<ExtendedReport>>(
    first: u64,
    count: u64,
    run: &(dyn Fn(u64) -> R + Sync),
    mut more: impl FnMut(&Totals) -> bool,
) -> Totals {
    let next = AtomicU64::new(first);
    let stop = AtomicBool::new(false);
    let (sender, receiver) = mpsc::channel();
    let mut totals = Totals::default();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            let sender = sender.clone();
            let next = &next;
            let stop = &stop;
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let over = seed >= first.saturating_add(count) || stop.load(Ordering::Relaxed);
                    if over || sender.send(run(seed).into()).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for report in receiver {
            totals.add(report);
            if !more(&totals) {
                stop.store(true, Ordering::Relaxed);
            }
        }
    });
    totals
}
