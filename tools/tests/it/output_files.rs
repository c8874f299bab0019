//! What a failed or killed write of an output file leaves behind.

use std::fs;
use std::process::Command;

use crate::run::said;

#[test]
fn a_failed_or_killed_write_leaves_only_the_old_file() {
    let dir = tempfile::tempdir().unwrap();
    let page = dir.path().join("quipu.1");
    fs::write(&page, "old").unwrap();
    // A write beyond the size limit kills the process, unless it ignores the signal.
    for (trap, code) in [("trap '' XFSZ;", Some(1)), ("", None)] {
        let script = format!("ulimit -c 0; ulimit -f 1; {trap} exec \"$0\" man --dir .");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, quipu_testkit::cli_program()]);
        assert_eq!(said(shell.current_dir(&dir)).code, code);
        assert_eq!(fs::read_to_string(&page).unwrap(), "old");
        if code.is_some() || cfg!(target_os = "linux") {
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        }
    }
}

#[test]
fn a_killed_write_of_a_key_leaves_its_name_free() {
    let dir = tempfile::tempdir().unwrap();
    for (limit, code) in [("ulimit -f 0;", None), ("", Some(0))] {
        let script = format!("ulimit -c 0; {limit} exec \"$0\" key generate new.key");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, quipu_testkit::cli_program()]);
        assert_eq!(said(shell.current_dir(&dir)).code, code);
        assert_eq!(dir.path().join("new.key").exists(), code.is_some());
    }
}
