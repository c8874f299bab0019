//! Reads the CPU time of a node's threads, and works out how much of it no further core can take over.

use std::collections::BTreeMap;

use procfs::process::Process;

use crate::bench::usage::cpu_seconds_of;

/// Each thread that waits for a pool, and that pool. Release 0.5 has `check`. The callers of `verify` keep several
/// batches in it, so waiting for one does not limit their rate.
const WAITS_FOR: [(&str, &str); 4] =
    [("admit", "check"), ("inspect", "check"), ("executor", "execute"), ("executor", "read")];
/// Groups whose threads work on independent tasks.
const POOLS: [&str; 6] = ["verify", "check", "execute", "read", "http", "rocksdb:low"];
/// Threads that have ended, which are mostly those that drain the overlay.
const ENDED: &str = "ended threads";

/// The CPU time of a process since its start, in seconds.
pub(super) struct CpuTimes {
    total: f64,
    /// By thread id, with the name of the thread's group.
    threads: BTreeMap<i32, (String, f64)>,
}

impl CpuTimes {
    pub(super) fn of(pid: i32) -> anyhow::Result<Self> {
        let read = |thread: procfs::process::Task| {
            let seconds = thread.schedstat().ok()?.sum_exec_runtime as f64 / 1e9;
            Some((thread.tid, (group_of(&thread.stat().ok()?.comm), seconds)))
        };
        let threads = Process::new(pid)?.tasks()?.flatten().filter_map(read).collect();
        Ok(Self { total: cpu_seconds_of(pid.try_into()?)?, threads })
    }

    /// The seconds of the whole process since `before`, and those that each group of threads is charged.
    ///
    /// A pool is charged the mean of its threads, and a thread that waits for one also its busiest thread. Any other group
    /// counts as one thread. So the network's threads are charged as if one connection's lock had all their work.
    pub(super) fn since(&self, before: &Self) -> (f64, BTreeMap<String, f64>) {
        let mut groups: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
        for (id, (group, seconds)) in &self.threads {
            let earlier = before.threads.get(id).map_or(0.0, |(_, seconds)| *seconds);
            groups.entry(group).or_default().push(seconds - earlier);
        }
        let total = self.total - before.total;
        let ended = total - groups.values().flatten().sum::<f64>();
        let busiest = |pool: &str| groups.get(pool).into_iter().flatten().copied().fold(0.0, f64::max);
        let charge = |(group, threads): (&&str, &Vec<f64>)| {
            let sharers = if POOLS.contains(group) { threads.len() as f64 } else { 1.0 };
            let waits: f64 =
                WAITS_FOR.iter().filter(|(waiter, _)| waiter == group).map(|(_, pool)| busiest(pool)).sum();
            ((*group).to_owned(), threads.iter().sum::<f64>() / sharers + waits)
        };
        (total, groups.iter().map(charge).chain([(ENDED.to_owned(), ended.max(0.0))]).collect())
    }
}

fn group_of(thread: &str) -> String {
    if thread.starts_with("tokio") {
        return "network".to_owned();
    }
    thread.trim_end_matches(|character: char| character.is_ascii_digit()).trim_end_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_thread_is_charged_its_pools_busiest_thread_and_the_network_counts_as_one() {
        let threads = [("executor", 4.0), ("execute-0", 3.0), ("execute-1", 1.0), ("tokio-rt-worker", 2.0)];
        let threads = threads.into_iter().chain([("tokio-rt-worker", 1.0), ("admit", 1.0), ("verify-0", 6.0)]);
        let threads = (1..).zip(threads.map(|(name, seconds)| (group_of(name), seconds))).collect();
        let before = CpuTimes { total: 1.0, threads: [(1, ("executor".to_owned(), 1.0))].into() };
        let (total, charged) = CpuTimes { total: 20.0, threads }.since(&before);
        let expected = "{\"admit\": 1.0, \"ended threads\": 2.0, \"execute\": 2.0, \"executor\": 6.0, \"network\": 3.0, \"verify\": 6.0}";
        assert_eq!(format!("{total} {charged:?}"), format!("19 {expected}"));
    }
}
