//! Keeps what `doctor` looks at on the node's disk: the store, room, the kind of file system, and how long a synced
//! write takes, for every transaction waits for one.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use quipu_ledger::store::{OpenError, Store};
use quipu_node::config::DATA_DIR;
use quipu_node::start::Prepared;
use rustix::fs::{statfs, statvfs};

use super::Finding;
use crate::error::ENVIRONMENT_HINT;

/// So many synced writes are measured.
const WRITES: usize = 21;
/// Bytes of each.
const WRITE_BYTES: usize = 4096;
/// A disk that takes longer holds every transaction back.
const SLOW: Duration = Duration::from_millis(10);
/// With less than this many times the floor there is soon no room.
const SOON_FULL: u64 = 8;

pub(super) fn examine(prepared: &Prepared, running: bool) -> Vec<Finding> {
    let data = prepared.dir.join(DATA_DIR);
    let mut findings = vec![store(&data, running)];
    match statvfs(&data) {
        Ok(answer) => {
            let free = answer.f_bavail.saturating_mul(answer.f_frsize);
            findings.push(room(free >> 20, prepared.config.min_free() >> 20));
        }
        Err(error) => findings.push(Finding::wrong("room", error.to_string(), "see to the disk")),
    }
    findings.extend(statfs(&data).ok().map(|answer| file_system(answer.f_type)));
    findings.push(match measure(&prepared.dir) {
        Ok(median) => writes(median),
        Err(error) => {
            let text = format!("no file can be written beside the store: {error}");
            Finding::wrong("synced write", text, "the node's own user must own its directory")
        }
    });
    findings
}

/// Whether the store can be opened; a running node has done so.
fn store(data: &Path, running: bool) -> Finding {
    const CHECK: &str = "store";
    if running {
        return Finding::fine(CHECK, "the node runs and has it open");
    }
    let opened = tempfile::tempdir().map(|scratch| Store::open_read_only(data, scratch.path()));
    match opened {
        Ok(Ok(store)) => Finding::fine(
            CHECK,
            format!("ends with block {}; the node does not run", store.tip().height),
        ),
        Ok(Err(OpenError::NoStore { .. })) => Finding::fine(CHECK, "there is none yet: the first start makes it"),
        Ok(Err(error)) if error.is_environmental() => Finding::wrong(CHECK, error.to_string(), ENVIRONMENT_HINT),
        Ok(Err(error)) => Finding::wrong(CHECK, error.to_string(), "`quipu verify` says more of a damaged copy"),
        Err(error) => Finding::doubtful(
            CHECK,
            format!("not opened: {error}"),
            "see to the folder for temporary files",
        ),
    }
}

fn room(free: u64, floor: u64) -> Finding {
    const CHECK: &str = "room";
    let said = format!("{free} MiB are free; below {floor} MiB the node takes no blocks");
    if free < floor {
        Finding::wrong(
            CHECK,
            said,
            "make room: move backups away, or let the node forget old transactions ([history])",
        )
    } else if free < floor.saturating_mul(SOON_FULL) {
        Finding::doubtful(CHECK, said, "make room, or plan a larger disk")
    } else {
        Finding::fine(CHECK, said)
    }
}

/// Numbers of Linux, as in `linux/magic.h`.
fn file_system(kind: i64) -> Finding {
    const CHECK: &str = "file system";
    let doubtful = match kind {
        0x6969 | 0xff53_4d42 | 0xfe53_4d42 => "is on another machine",
        0x0102_1994 | 0x8584_58f6 => "is in memory, and gone with the machine's next start",
        _ => return Finding::fine(CHECK, "on a disk of this machine"),
    };
    let advice = "put the node's directory on a disk of this machine that honours sync";
    Finding::doubtful(CHECK, format!("it {doubtful}"), advice)
}

fn writes(median: Duration) -> Finding {
    const CHECK: &str = "synced write";
    let said = format!("{:.2} ms for {WRITE_BYTES} bytes", median.as_secs_f64() * 1e3);
    if median > SLOW {
        let advice = "every transaction waits for one: take a disk that protects its cache against power loss";
        return Finding::doubtful(CHECK, said, advice);
    }
    Finding::fine(CHECK, said)
}

/// The median of some synced writes into a file that vanishes.
fn measure(dir: &Path) -> io::Result<Duration> {
    let mut file: File = tempfile::tempfile_in(dir)?;
    let mut times = Vec::new();
    for _ in 0..WRITES {
        let begun = Instant::now();
        file.write_all(&[7; WRITE_BYTES])?;
        file.sync_data()?;
        times.push(begun.elapsed());
    }
    times.sort_unstable();
    Ok(times.get(WRITES / 2).copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn a_disk_is_judged_by_room_kind_and_time() {
        let verdicts = [300, 1_000, 100_000].map(|free| room(free, 400).verdict);
        assert_eq!(verdicts, [Verdict::Wrong, Verdict::Doubtful, Verdict::Fine]);
        assert_eq!(room(0, 0).verdict, Verdict::Fine, "the floor is switched off");
        assert_eq!(file_system(0x6969).verdict, Verdict::Doubtful);
        assert_eq!(file_system(0xef53).verdict, Verdict::Fine);
        assert_eq!(writes(Duration::from_millis(20)).verdict, Verdict::Doubtful);
        assert_eq!(writes(Duration::from_micros(300)).verdict, Verdict::Fine);
    }
}
