//! Kills and I/O errors at each step of a write, injected with `strace`.

use std::fs;
use std::process::Command;

use super::chain::Chain;
use super::process::{FEEDERS, RUNTIME, Witness};
use crate::disk::refusal::can_refuse;

/// The steps that store a membership block at height 3, in order: the system call, its file (empty for the directory),
/// and which of the traced calls of that name it is. The directory is traced only for its own steps.
const STEPS: [(&str, &str, u8); 10] = [
    ("write", "membership-3.new", 1),
    ("fsync", "membership-3.new", 1),
    ("/^rename", "membership-3.new", 1),
    ("fsync", "", 2),
    ("pwrite64", "headers", 1),
    ("fdatasync", "headers", 1),
    ("write", "head.new", 2),
    ("fsync", "head.new", 2),
    ("/^rename", "head.new", 2),
    ("fsync", "", 4),
];

fn strace(call: &str, fault: &str, nth: u8) -> Command {
    let mut command = Command::new("strace");
    // With -D the tracer is a grandchild, so the process that was started is the witness.
    command.args(["-D", "-f", "-qq", "-e", &format!("trace={call}")]);
    command.args(["-e", &format!("inject={call}:{fault}:when={nth}")]);
    command
}

#[test]
fn a_kill_or_an_error_at_any_write_step_leaves_one_history() {
    if !can_refuse() {
        return;
    }
    let first = Chain::new().rotate();
    let second = Chain::new().grow(3);
    for (fault, exit_code) in [("signal=KILL", None), ("error=EIO", Some(1))] {
        for (step, (call, file, nth)) in STEPS.into_iter().enumerate() {
            println!("{fault} at {call} of {file:?}");
            let mut witness = Witness::new();
            witness.extend(first.batch(1..=2)).unwrap();
            let mut traced = strace(call, fault, nth);
            for name in ["membership-3.new", "head.new", file] {
                traced.arg("-P").arg(witness.dir.join(name).components().as_path());
            }
            traced.arg(quipu_testkit::node_program());
            witness.restart_with(traced);

            let feeder = witness.connect(FEEDERS[0]);
            let batch = first.batch(3..=4);
            let feeding = RUNTIME.spawn(async move { feeder.extend(batch).await });
            assert_eq!(witness.process().wait_for_exit().code(), exit_code);
            feeding.abort();
            assert!(!matches!(RUNTIME.block_on(feeding), Ok(Ok(_))), "it acknowledged an unfinished write");

            witness.restart();
            let is_committed = step == STEPS.len() - 1;
            let records = fs::metadata(witness.dir.join("headers")).unwrap().len() / 320;
            assert_eq!((witness.height(), records), if is_committed { (4, 5) } else { (2, 3) });
            assert_eq!(witness.dir.join("membership-3").exists(), is_committed);
            assert_eq!(witness.cosigns(&first, 3), is_committed);
            assert_eq!(witness.feed(&second).is_ok(), !is_committed);
            witness.restart();
            assert_eq!([&first, &second].map(|chain| witness.cosigns(chain, 3)), [is_committed, !is_committed]);
        }
    }
}

#[test]
fn an_interrupted_init_leaves_no_key_and_can_be_repeated() {
    if !can_refuse() {
        return;
    }
    for nth in 1.. {
        let mut witness = Witness::planned();
        let mut traced = strace("/^rename", "signal=KILL", nth);
        traced.arg(quipu_testkit::node_program());
        let init = |program| witness.command(program).arg("--init").output().unwrap().status.success();
        if init(traced) {
            assert!(nth > 5, "each file is renamed");
            break;
        }
        witness.assert_refused(&[], 1, "create a witness with --init");
        assert!(init(Command::new(quipu_testkit::node_program())));
        witness.restart();
    }
}
