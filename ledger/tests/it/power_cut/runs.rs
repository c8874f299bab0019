//! Runs the script in a process of its own, under `strace`, and records every boundary that it passes.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use quipu_crypto::id::Height;
use quipu_ledger::store::Store;

use super::check::{self, Found, Reference};
use super::disk::{Cut, Disk};
use super::images::{self, Boundary};
use super::script::{self, Running, Script, Step};
use super::trace::{self, Event, Follower};

const DIR: &str = "QUIPU_TEST_STORE";
const MARKS: &str = "QUIPU_TEST_MARKS";
/// The variable that gives a life (one run of the traced process) its first and last operation, and how it ends.
const LIFE: &str = "QUIPU_TEST_LIFE";

/// How a life of the process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// By SIGKILL, after the last operation.
    Killed,
    /// Like `Killed`, but batches are not written atomically. This is the negative control.
    Split,
    /// By a clean shutdown.
    Stopped,
}

/// Whether `strace` works here. In CI it must, or the test would always be skipped.
pub fn can_trace() -> bool {
    let answer = Command::new("strace").args(["-qq", "-e", "trace=none", "true"]).output();
    let why = match answer {
        Ok(output) if output.status.success() => return true,
        Ok(output) => format!("strace may not trace here: {}", String::from_utf8_lossy(&output.stderr).trim()),
        Err(error) => format!("strace is not installed ({error})"),
    };
    quipu_testkit::skip(&format!("{why}; in a container, it needs the right to ptrace"));
    false
}

/// Runs an ignored test of this program under `strace`, and replays on `disk` what it does to `dir`.
pub fn trace_test(test: &str, dir: &Path, life: &str, disk: &mut Disk) -> (Output, Vec<Event>) {
    let scratch = tempfile::tempdir().unwrap();
    let trace = scratch.path().join("trace");
    let marks = scratch.path().join("marks");
    File::create(&marks).unwrap();
    let marks = marks.canonicalize().unwrap();
    let output = trace::traced(&std::env::current_exe().unwrap(), &trace)
        .args(["--exact", test, "--ignored", "--nocapture"])
        .env(DIR, dir)
        .env(MARKS, &marks)
        .env(LIFE, life)
        .output()
        .unwrap();
    let events = Follower::new(disk, dir, &marks).follow(&fs::read_to_string(trace).unwrap());
    let events = events.unwrap_or_else(|error| panic!("{error}\n{}", String::from_utf8_lossy(&output.stderr)));
    (output, events)
}

/// The store's directory and the file for progress marks, if [`trace_test`] has started this process.
pub fn traced_files() -> Option<(PathBuf, File)> {
    let marks = File::options().append(true).open(std::env::var_os(MARKS)?).unwrap();
    Some((std::env::var_os(DIR)?.into(), marks))
}

/// What happened to the directory, and the boundaries on the way.
pub struct Recording<'s> {
    script: &'s Script,
    dir: tempfile::TempDir,
    /// The disk models in order. Each power cut begins a new one.
    pub disks: Vec<Disk>,
    /// The boundaries in the order of the trace.
    pub boundaries: Vec<Boundary>,
    /// What holds at the next boundary.
    now: Boundary,
    next: usize,
}

impl<'s> Recording<'s> {
    /// Starts a recording of an empty directory.
    pub fn new(script: &'s Script) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("store")).unwrap();
        Self { script, dir, disks: vec![Disk::default()], boundaries: Vec::new(), now: Boundary::default(), next: 1 }
    }

    fn store(&self) -> PathBuf {
        self.dir.path().canonicalize().unwrap().join("store")
    }

    /// Lets the process perform everything up to the operation `last`.
    pub fn live(&mut self, last: usize, end: End) {
        let dir = self.store();
        let life = format!("{} {last} {end:?}", self.next);
        let disk = self.disks.last_mut().unwrap();
        let (output, events) = trace_test("power_cut::runs::the_process_that_is_traced", &dir, &life, disk);
        let stopped = output.status.success();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(stopped, end == End::Stopped, "{:?}: {errors}", output.status);

        for event in events {
            match event {
                Event::Mark(mark) => self.mark(&mark),
                Event::Boundary(moment) => {
                    let disk = self.disks.len() - 1;
                    let now = self.now.clone();
                    self.boundaries.push(Boundary { disk, moment, ..now });
                }
            }
        }
        assert_eq!(self.now.started, last, "{errors}");
        self.next = last + 1;
    }

    fn mark(&mut self, mark: &str) {
        let (word, number) = mark.split_once(' ').unwrap();
        let number: usize = number.parse().unwrap();
        let now = &mut self.now;
        match word {
            "opened" => {
                // A node reports its recovered state to peers, so that state must be durable.
                now.made = true;
                now.started = number;
                now.acknowledged = number;
            }
            "begin" => now.started = number,
            "done" => {
                let step = &self.script.steps[number - 1];
                if step.makes_durable() {
                    now.acknowledged = number;
                }
            }
            "flushed" => now.flushed = Height(u64::try_from(number).unwrap()),
            other => panic!("a mark that is none: {other}"),
        }
    }

    /// Cuts the power while the end of the log is not synced, so that it is torn. The next run starts from that image.
    /// Returns the last operation that survived.
    pub fn tear(&mut self, reference: &Reference<'_>, seed: u64) -> usize {
        let disk = self.disks.last().unwrap();
        for seed in seed.. {
            let image = disk.image(&self.boundaries.last().unwrap().moment, Cut::Torn(seed));
            let whole = disk.image(&self.boundaries.last().unwrap().moment, Cut::Killed);
            let safe = disk.image(&self.boundaries.last().unwrap().moment, Cut::Synced);
            assert!(whole != safe, "the second life must end with a part of its log not synced");
            if image == whole || image == safe {
                continue;
            }
            let probe = images::scratch();
            check::lay_out(&image, probe.path());
            let found: Found = reference.check(probe.path(), true).unwrap();
            let last = *found.after.iter().rfind(|number| **number <= self.now.started).unwrap();
            assert!(last >= self.now.acknowledged, "{found:?}");
            fs::remove_dir_all(self.store()).unwrap();
            check::lay_out(&image, &self.store());
            self.disks.push(Disk::holding(image));
            self.now.acknowledged = last;
            self.now.started = last;
            self.next = last + 1;
            return last;
        }
        unreachable!("a tear is found")
    }

    fn turnover(&self, ending: &str) -> (usize, usize) {
        let disks = self.disks.iter().map(|disk| disk.turnover(ending));
        disks.fold((0, 0), |(made, removed), disk| (made + disk.0, removed + disk.1))
    }

    /// Asserts that the script has made RocksDB use each kind of file operation.
    pub fn assert_eventful(&self) {
        for ending in [".log", ".sst", ".blob"] {
            let (made, removed) = self.turnover(ending);
            // The number of tables compacted by the end depends on the scheduling of RocksDB's threads.
            assert!(made > 10 && removed > 0, "{made} {ending} made, {removed} removed");
        }
        assert!(self.turnover("journal.index.new").0 > 1, "no checkpoint of the key index was replaced");
        assert!(self.now.flushed > Height::ZERO, "nothing was flushed on demand");
    }

    /// A one-line summary.
    pub fn figures(&self) -> String {
        let bytes = fs::read_dir(self.store()).unwrap();
        let bytes: u64 = bytes.map(|entry| entry.unwrap().metadata().unwrap().len()).sum();
        let endings = [".log", ".sst", ".blob"].map(|ending| (ending, self.turnover(ending)));
        format!(
            "{} operations, {} boundaries; files made and removed: {endings:?}; {} KB in the store at the end",
            self.script.steps.len(),
            self.boundaries.len(),
            bytes / 1000
        )
    }
}

/// The traced process. It runs a part of the script, and writes its progress to a file.
#[test]
#[ignore = "started by the tests of the power cut"]
fn the_process_that_is_traced() {
    let Some((dir, mut marks)) = traced_files() else {
        return;
    };
    let life = std::env::var(LIFE).unwrap();
    let mut life = life.split(' ');
    let first: usize = life.next().unwrap().parse().unwrap();
    let last: usize = life.next().unwrap().parse().unwrap();
    let end = life.next().unwrap();
    let script = script::write();
    let mut mark = |text: String| marks.write_all(text.as_bytes()).unwrap();
    let store = if first == 1 {
        check::create(&dir, &script).unwrap()
    } else {
        Store::open_with(&dir, &script::options()).unwrap()
    };
    mark(format!("opened {}\n", first - 1));
    let mut running = Running::of(store);
    for number in first..=last {
        mark(format!("begin {number}\n"));
        running = script::perform(&script, number, running, end == "Split").unwrap();
        mark(format!("done {number}\n"));
        if matches!(script.steps[number - 1], Step::Flush) {
            // After a kill, less may be executed by now than in the script.
            mark(format!("flushed {}\n", running.executor.executed().height));
        }
    }
    if end == "Stopped" {
        running.store.close().unwrap();
        return;
    }
    let this = rustix::process::getpid();
    rustix::process::kill_process(this, rustix::process::Signal::KILL).unwrap();
    assert!(running.store.tip().height > Height::ZERO, "the process is gone by now");
}
