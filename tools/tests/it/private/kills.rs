//! `put`, `share` and `erase`, killed before each step that changes a vault, and between their packets to a node.

use quipu_testkit::S3Server;

use super::Consortium;
use crate::run::{assert_has, said};
use crate::site::compile_library;

const PUT: &str = "put --value-file value --readers bank";
const SHARE: &str = "share --with city";
const ERASE: &str = "erase";

/// Runs a command of acme up to its `number`-th `call`. Returns false if it has succeeded before that. The caller
/// compiles `kill.c`.
#[track_caller]
pub(super) fn is_killed(test: &Consortium, line: &str, call: &str, number: usize) -> bool {
    let library = test.path("kill.so");
    let mut command = test.private_command("acme", line);
    command.env("LD_PRELOAD", library).env("TEST_KILL_CALL", call);
    let output = said(command.env("TEST_KILL_NUMBER", number.to_string()));
    assert!(matches!(output.code, None | Some(0)), "{line}: {}", output.err);
    output.code.is_none()
}

/// Takes one key after the other through put, share and erase. For key n, each command is killed at the n-th
/// of its `calls`, and then repeated.
fn check_every_kill(test: &Consortium, calls: [&str; 3], stride: usize) {
    compile_library(test.dir(), "kill");
    test.shell("mkdir shared");
    for number in (1..).step_by(stride) {
        let key = format!("key{number}");
        let mut kills = 0;
        for (command, call) in [PUT, SHARE, ERASE].into_iter().zip(calls) {
            let line = format!("{command} {key}");
            kills += usize::from(is_killed(test, &line, call, number));
            // The chain never has a value whose files are missing.
            test.private("bank", "sync --vault @bank --from @shared").expect(0);
            let mut repeated = test.private("acme", &line);
            // The killed command's transaction may have been on its way.
            if repeated.code == Some(6) && repeated.error().0 == "conflict" {
                repeated = test.private("acme", &line);
            }
            repeated.expect(0);
            match command {
                PUT => test.assert_reads("bank", &key),
                SHARE => test.assert_reads("city", &key),
                _ => test.assert_fails("bank", &format!("get {key}"), 4, "erased"),
            }
        }
        assert_eq!(test.files("shared").keys().next(), None, "{key}");
        assert!(kills == 3 || number > 2, "each command has at least two steps");
        if kills == 0 {
            return test.assert_no_secret_is_stored();
        }
    }
}

#[test]
fn the_files_of_a_killed_put_stay_until_the_key_is_erased() {
    let test = Consortium::up();
    test.shell("mkdir shared");
    compile_library(test.dir(), "kill");
    // This put never arrives. It leaves a complete file and a temporary one.
    assert!(is_killed(&test, &format!("{PUT} lost"), "fsync", 3));
    test.assert_no_secret_is_stored();
    test.private("acme", "sync").expect(0);
    assert_eq!(test.files("shared").len(), 2, "the put might still arrive");
    test.shell("cp -r shared copy");
    for line in ["erase lost --vault typo", "sync --vault typo"] {
        test.assert_fails("acme", line, 5, "vault_unavailable");
    }
    test.private("acme", "erase lost").expect(0);
    test.assert_fails("acme", "erase lost --vault typo", 5, "vault_unavailable");
    assert!(!test.path("typo").exists());
    let synced = said(test.private_command("city", "sync --vault copy").env_remove("QUIPU_IDENTITY"));
    assert_has(&synced.expect(0).json()["warnings"].to_string(), "no value was checked");
    assert_eq!(["shared", "copy"].map(|vault| test.files(vault).len()), [0, 0]);
}

#[test]
fn a_kill_at_any_step_in_a_directory_is_repaired_by_repeating() {
    check_every_kill(&Consortium::up(), ["fsync", "fsync", "unlink"], 1);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches every point for a kill"]
    fn a_kill_at_every_fifth_packet_to_a_node_is_repaired_by_repeating() {
        // Nearly all packets belong to reads, which change nothing.
        check_every_kill(&Consortium::up(), ["sendmsg"; 3], 5);
    }

    #[test]
    #[ignore = "full tier: searches every point for a kill"]
    fn a_kill_at_any_request_to_s3_is_repaired_by_repeating() {
        let Some(server) = S3Server::start() else { return };
        let mut test = Consortium::up();
        test.s3 = Some(server);
        check_every_kill(&test, ["writev"; 3], 1);
    }
}
