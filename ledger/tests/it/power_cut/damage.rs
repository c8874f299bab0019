//! Every kind of corruption of every file of a store: reads return correct data or report the corruption.
//!
//! Only the write-ahead log can lose data silently: it ends at the first corrupt record, and counts as empty if the
//! current file is missing. The store then opens in the state before the corruption, as after a power cut. Later
//! records are not read, because they depend on the missing ones. The node detects the loss of acknowledged writes with
//! its watermark.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use quipu_crypto::id::Height;
use quipu_ledger::store::{OpenError, Store};
use quipu_testkit::files::with_extension;

use super::check::{self, Reference};
use super::disk::Image;
use super::images;
use super::script::{self, Running, Script};

/// A corruption of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Flipped { at: usize },
    Cut { at: usize },
    Missing,
}

impl Damage {
    const fn name(self) -> &'static str {
        match self {
            Self::Flipped { .. } => "flipped",
            Self::Cut { .. } => "cut",
            Self::Missing => "missing",
        }
    }
}

/// The result of reading a corrupted store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// Everything is right.
    Harmless,
    /// The store does not open, or some of its records cannot be read, and it says so.
    Named,
    /// Everything can be read, and is as it was after the last operation before the damage of the log.
    Earlier,
    /// Everything can be read, but the last flush is missing, while later writes are present. This is a known limit:
    /// without the end of its MANIFEST, RocksDB forgets the flush, but replays the write-ahead log that began after it.
    /// The store may then have an older vote or lack a certificate, which only the node's watermark can detect.
    /// RocksDB's `track_and_verify_wals` would refuse such a store, but also one whose creation was interrupted.
    Patchy,
}

/// RocksDB could resume reading at the next block of its log after the damage, so the log must have several.
const LONG: u64 = 40_000;

/// Runs the script until, in its second half, the log is long. Returns the log's length after each operation.
fn perform(script: &Script, dir: &Path) -> (Running, Vec<(u64, usize)>) {
    let mut running = Running::of(check::create(dir, script).unwrap());
    let mut lengths = Vec::new();
    for number in 1..=script::LENGTH {
        running = script::perform(script, number, running, false).unwrap();
        // The newest log. The others are about to be deleted.
        let youngest = with_extension(dir, "log").pop();
        let length = fs::metadata(youngest.unwrap()).unwrap().len();
        lengths.push((length, number));
        if length > LONG && number > script::LENGTH / 2 {
            break;
        }
    }
    (running, lengths)
}

/// A store to damage.
struct Whole {
    image: Image,
    /// The last operation.
    last: usize,
    /// Where each operation that the write-ahead log holds ends in it, and the last one before them, at 0.
    ends: Vec<(u64, usize)>,
}

impl Whole {
    /// The last operation whose effect survives this corruption.
    fn left(&self, name: &str, damage: Damage) -> usize {
        if kind(name) != ".log" {
            return self.last;
        }
        let whole = match damage {
            Damage::Flipped { at } | Damage::Cut { at } => u64::try_from(at).unwrap(),
            Damage::Missing => 0,
        };
        self.ends.iter().rfind(|(end, _)| *end <= whole).unwrap().1
    }
}

/// The directory of a store in the second half of the script with one long write-ahead log, as a kill would leave it.
/// Returns `None` if a background flush began another log too early.
fn whole(script: &Script) -> Option<Whole> {
    let dir = images::scratch();
    let (running, lengths) = perform(script, dir.path());
    // Wait until RocksDB has nothing left to compact or delete.
    let mut image = copy(dir.path());
    loop {
        std::thread::sleep(Duration::from_millis(50));
        let again = copy(dir.path());
        if again == image && image.is_some() {
            break;
        }
        image = again;
    }
    let mut image = image.unwrap();
    drop(running);
    image.retain(|name, _| !name.starts_with("LOG"));
    let logs = image.iter().filter(|(name, _)| kind(name) == ".log");
    let ends = ends(&lengths);
    let (length, last) = *ends.last()?;
    let one = logs.map(|(_, bytes)| bytes.len()).eq([usize::try_from(length).unwrap()]);
    (one && length > LONG).then_some(Whole { image, last, ends })
}

/// Of the lengths of the log after each operation, those of the last log.
fn ends(lengths: &[(u64, usize)]) -> Vec<(u64, usize)> {
    let shrinks = |pair: &[(u64, usize)]| pair[1].0 < pair[0].0;
    let first = lengths.windows(2).rposition(shrinks).unwrap() + 1;
    let before = (0, lengths[first].1 - 1);
    std::iter::once(before).chain(lengths[first..].iter().copied()).collect()
}

/// The files of a directory, unless one is deleted while they are read.
fn copy(dir: &Path) -> Option<Image> {
    let names = fs::read_dir(dir).ok()?.map(|entry| entry.ok()?.file_name().into_string().ok());
    names.map(|name| name.and_then(|name| Some((name.clone(), fs::read(dir.join(&name)).ok()?)))).collect()
}

fn kind(name: &str) -> &str {
    let kinds = [
        ".log",
        ".sst",
        ".blob",
        "MANIFEST",
        "CURRENT",
        "OPTIONS",
        "IDENTITY",
        "LOCK",
        "journal.cache",
        "journal.index",
    ];
    kinds.into_iter().find(|kind| name.contains(kind)).unwrap()
}

/// The corruptions to try on a file: evenly spaced bytes, and its end.
fn damages(length: usize, some: usize) -> Vec<Damage> {
    let step = (length / some).max(1);
    let spread = |offset: usize| (offset..length).step_by(step);
    let mut damages: Vec<Damage> = spread(step / 2).map(|at| Damage::Flipped { at }).collect();
    damages.extend(spread(step / 3).map(|at| Damage::Cut { at }));
    damages.push(Damage::Missing);
    damages
}

fn apply(image: &Image, name: &str, damage: Damage) -> Image {
    let mut image = image.clone();
    let bytes = image.get_mut(name).unwrap();
    match damage {
        Damage::Flipped { at } => bytes[at] ^= 0x10,
        Damage::Cut { at } => bytes.truncate(at),
        Damage::Missing => {
            image.remove(name);
        }
    }
    image
}

/// Reads every record. Only operations after `left` may be lost. An error means wrong data that the store did not
/// report.
fn read(reference: &Reference<'_>, image: &Image, last: usize, left: usize) -> Result<Outcome, String> {
    let script = reference.script;
    let dir = images::scratch();
    check::lay_out(image, dir.path());
    let store = match Store::open_with(dir.path(), &script::options()) {
        Ok(store) => store,
        Err(OpenError::InUse { .. } | OpenError::Exists { .. }) => return Err("a strange answer".to_owned()),
        Err(_) => return Ok(Outcome::Named),
    };
    let log = match check::log_state(&store, script) {
        Ok(log) => Some(log),
        Err(error) if error.contains("was never appended") => return Err(error),
        Err(_) => None,
    };
    // Each readable block must once have been at that height, and a fully readable log must form a chain.
    for height in 0..=store.tip().height.get() {
        if let Ok(Some(block)) = store.block(Height(height))
            && script.blocks.get(&block.hash()) != Some(&block)
        {
            return Err(format!("block {height} is wrong"));
        }
    }
    let executed = store.view().ok().and_then(|view| view.executed()).map(|executed| executed.height);
    let derived = check::derived(&store).ok();
    let (Some(log), Some(derived)) = (log, derived) else {
        return Ok(Outcome::Named);
    };
    let known = executed.map(|height| &reference.derived[usize::try_from(height.get()).unwrap()]);
    if derived != known.cloned().unwrap_or_default() {
        return Err(format!("derived records differ at {executed:?}"));
    }
    if log == script.points[last].log {
        return Ok(Outcome::Harmless);
    }
    if log == script.points[left].log {
        return Ok(Outcome::Earlier);
    }
    Ok(Outcome::Patchy)
}

/// Reads each damaged store. Uses many threads, because a compaction that meets damage sleeps for a second.
fn read_all(reference: &Reference<'_>, whole: &Whole, work: &[(&str, Damage)]) -> Vec<Result<Outcome, String>> {
    let share = work.len().div_ceil(16);
    let read = |(name, damage): &(&str, Damage)| {
        let image = apply(&whole.image, name, *damage);
        read(reference, &image, whole.last, whole.left(name, *damage))
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            work.chunks(share).map(|part| scope.spawn(move || part.iter().map(read).collect::<Vec<_>>())).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
fn damaged_bytes_are_never_served_and_only_logs_shorten() {
    let script = script::write();
    let reference = super::reference(&script);
    let whole = (0..50).find_map(|_| whole(&script)).expect("a log grows");
    let image = &whole.image;
    let last = whole.last;
    assert_eq!(read(&reference, image, last, last), Ok(Outcome::Harmless));
    let some = usize::try_from(super::number("QUIPU_DAMAGES", quipu_testkit::by_tier(1, 3))).unwrap();
    let mut work = Vec::new();
    for (name, bytes) in image {
        let weight = if [".log", "MANIFEST"].contains(&kind(name)) { 20 } else { 1 };
        let damages = damages(bytes.len(), some * weight);
        work.extend(damages.into_iter().map(|damage| (name.as_str(), damage)));
    }
    let answers = read_all(&reference, &whole, &work);
    let mut outcomes: BTreeMap<(&str, &str, Outcome), usize> = BTreeMap::new();
    let mut wrong = Vec::new();
    for ((name, damage), answer) in work.into_iter().zip(answers) {
        match answer {
            Ok(outcome) => *outcomes.entry((kind(name), damage.name(), outcome)).or_default() += 1,
            Err(error) => wrong.push(format!("{name} of {} bytes, {damage:?}: {error}", image[name].len())),
        }
    }
    for ((kind, what, outcome), count) in &outcomes {
        eprintln!("{kind} {what}: {count} {outcome:?}");
    }
    let came_to = |wanted: Outcome| {
        let found = outcomes.keys().filter(move |(_, _, outcome)| *outcome == wanted);
        found.map(|(kind, what, _)| (*kind, *what)).collect::<BTreeSet<_>>()
    };
    let logs = BTreeSet::from([(".log", "cut"), (".log", "flipped"), (".log", "missing")]);
    assert_eq!(came_to(Outcome::Earlier), logs);
    let named = came_to(Outcome::Named);
    assert!(named.is_disjoint(&logs), "where a log is damaged it ends: {named:?}");
    let is_disposable = |kind: &str| kind.starts_with("journal.");
    assert_eq!(image.keys().filter(|name| is_disposable(name)).count(), 2);
    assert!(!named.iter().any(|(kind, _)| is_disposable(kind)), "{named:?}");
    let patchy = came_to(Outcome::Patchy);
    assert!(patchy.is_subset(&BTreeSet::from([("MANIFEST", "cut")])), "{patchy:?}");
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}
