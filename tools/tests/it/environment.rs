//! End to end: an old store works under a low limit on open files, and errors of the system are not called corruption.

use std::fs;
use std::process::{Command, Stdio};

use quipu_crypto::id::Height;
use quipu_ledger::store::{LogChange, Store, StoreOptions};

use crate::export::expect_same_end;
use crate::run::network::Network;
use crate::run::{CommandOutput, node_program, said, text, words};

const VERIFY: [&str; 4] = ["verify", "node1", "--genesis", "genesis.toml"];

/// A stopped network of one node with one key.
fn stopped() -> Network {
    let network = Network::up(1);
    network.ok("tx put colour red --wait certified");
    network.down();
    network
}

/// Runs `quipu` through `wrapper`, a command that runs its arguments.
fn wrapped(network: &Network, wrapper: &[&str], words: &[&str]) -> CommandOutput {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(quipu_testkit::cli_program());
    command.args(["--output", "json"]).args(words);
    command.env("QUIPU_NETWORK", network.dir()).env("QUIPU_NODE_BIN", node_program());
    said(command.current_dir(network.dir()).stdin(Stdio::null()))
}

fn with_file_limit(network: &Network, limit: u32, words: &[&str]) -> CommandOutput {
    wrapped(network, &["sh", "-c", &format!("ulimit -n {limit} && exec \"$@\""), "sh"], words)
}

#[test]
fn every_command_works_on_a_store_with_more_level_0_tables_than_open_files() {
    let network = stopped();
    let never_compacts = StoreOptions { merge_at: 100_000, ..StoreOptions::default() };
    let store = Store::open_with(&network.path("node1/data"), &never_compacts).unwrap();
    // The tables overlap, so that even the node cannot compact them under its limit.
    let block = store.block(Height(1)).unwrap().unwrap();
    for _ in 0..200 {
        store.write_log(&[LogChange::Restore(block.clone())], false).unwrap();
        store.flush().unwrap();
    }
    let tip = store.tip().hash.to_string();
    drop(store);

    let run = |words: &[&str]| with_file_limit(&network, 192, words);
    let export = run(&["export", "node1", "--out", "chain"]).expect(0).json();
    let end = format!("{}:{}", text(&export["height"]), text(&export["tip"]));
    let copy = run(&[&VERIFY[..], &["--expect", &end]].concat()).expect(0).json();
    assert_eq!(text(&copy["tip"]), tip);
    expect_same_end(&export, &copy);
    let doctor = run(&["doctor", "node1"]).json();
    let mut checks = doctor["checks"].as_array().unwrap().iter();
    assert!(checks.any(|check| check["check"] == "store" && check["verdict"] == "fine"), "{doctor}");
    run(&["network", "up", "--detach"]).expect(0);
    run(&["tx", "put", "shape", "round", "--wait", "certified"]).expect(0);
    run(&["get", "colour", "--proof"]).expect(0);
    let backup = text(&run(&["backup", "create"]).expect(0).json()["backup"]);
    run(&["backup", "verify", &backup, "--genesis", "genesis.toml"]).expect(0);
}

#[test]
fn errors_of_the_system_are_not_failed_verifications() {
    let network = stopped();
    a_lack_of_file_descriptors_is_not_a_failed_verification(&network);
    fs::remove_file(network.path("chain")).unwrap();
    an_io_error_is_not_a_failed_verification_but_a_missing_table_is(&network);
}

fn a_lack_of_file_descriptors_is_not_a_failed_verification(network: &Network) {
    let against = [&VERIFY[..], &["--against", "node1"]].concat();
    for words in [&VERIFY[..], &against, &["export", "node1", "--out", "chain"]] {
        let failures = (8..200).step_by(quipu_testkit::by_tier(6, 1)).take_while(|limit| {
            let said = with_file_limit(network, *limit, words);
            let has_failed = said.code != Some(0);
            if has_failed {
                let (_, message) = said.expect(1).error();
                assert!(message.contains("Too many open files"), "{words:?} with {limit}: {message}");
            }
            has_failed
        });
        assert!((1..150).contains(&failures.count()), "{words:?}");
    }
}

fn an_io_error_is_not_a_failed_verification_but_a_missing_table_is(network: &Network) {
    if !quipu_testkit::can_run("strace", &["-o", "/dev/null", "true"], "strace cannot run") {
        return;
    }
    let files = fs::read_dir(network.path("node1/data").canonicalize().unwrap()).unwrap();
    let mut tables: Vec<String> = files.map(|file| file.unwrap().path().display().to_string()).collect();
    tables.retain(|path| path.ends_with(".sst"));
    for table in quipu_testkit::sample(&tables, 3) {
        // The first reads open the table, and later ones fetch records.
        for when in ["1+", "4+"] {
            let inject = format!("inject=pread64:error=EIO:when={when}");
            let strace = [words("strace -f -o trace -e trace=pread64 -e"), vec![&inject, "-P", table]].concat();
            for words in [&VERIFY[..], &["export", "node1", "--out", "chain"]] {
                let said = wrapped(network, &strace, words);
                let _none = fs::remove_file(network.path("chain"));
                if said.code != Some(0) || (when == "1+" && words == VERIFY) {
                    let (code, message) = said.expect(1).error();
                    assert!(code == "environment" && !message.contains("damaged"), "{code}: {message}");
                }
            }
        }
    }
    fs::remove_file(&tables[0]).unwrap();
    network.quipu(&VERIFY).expect(3);
}
