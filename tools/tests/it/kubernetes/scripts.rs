//! The scripts that prepare a volume for the chart and for the compose file, run in a temporary folder.

use std::fs;
use std::path::Path;
use std::process::Command;

use quipu_testkit::Process;
use tempfile::TempDir;

use super::{chart, stdout, tool};
use crate::run::said;

const PREPARE_NODE: &str = include_str!("../../../../node/packaging/helm/quipu/files/prepare-node.sh");
const COMPOSE: &str = include_str!("../../../../node/packaging/docker/compose.yaml");

/// A shell in `dir` that finds both programs, and has the folder with the image's scripts in `$SCRIPTS`.
fn shell(dir: &Path, script: &str) -> Command {
    let programs = Path::new(quipu_testkit::cli_program()).with_file_name("");
    let path = quipu_testkit::search_path();
    let path = std::env::join_paths([programs].into_iter().chain(std::env::split_paths(&path))).unwrap();
    let mut shell = tool(dir, "sh");
    shell.args(["-ec", script]).env("PATH", path).env("POD_NAME", "acme-node-1");
    shell.env("SCRIPTS", chart().join("../../docker"));
    shell
}

/// The mounts of a node's init container, without a key, and its script as `prepare.sh`.
fn init_container() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut script = PREPARE_NODE.to_owned();
    for folder in ["/etc/quipu", "/run/quipu", "/var/lib/quipu"] {
        script = script.replace(folder, &format!("{}{folder}", dir.path().display()));
    }
    fs::write(dir.path().join("prepare.sh"), script).unwrap();
    let mounts = "mkdir -p run/quipu var/lib/quipu etc/quipu; cd etc/quipu; mkdir addresses keys config genesis
        touch genesis/genesis.toml; printf '%s\\n' a.example:7400 b.example:7400 > addresses/addresses";
    stdout(&mut shell(dir.path(), mounts));
    dir
}

#[test]
fn the_init_container_takes_the_passphrase_as_the_node_does() {
    let dir = init_container();
    let run = |script: &str| said(&mut shell(dir.path(), script));
    let key = run("QUIPU_PASSPHRASE='a b' quipu key generate --encrypt etc/quipu/keys/acme-node-1.key").expect(0).out;
    fs::write(dir.path().join("passphrase"), "\u{feff}a b\r\n").unwrap();
    for line in [
        "QUIPU_NODE_PASSPHRASE='a b' sh prepare.sh",
        "QUIPU_NODE_PASSPHRASE_FILE=$PWD/passphrase sh prepare.sh",
        "QUIPU_NODE_PASSPHRASE=wrong sh prepare.sh --log debug --passphrase-file \"$PWD/passphrase\"",
    ] {
        let public_file = run(line).expect(0).out;
        assert!(public_file.contains(&format!("key = \"{}\"", key.trim())), "{line}: {public_file}");
    }
    run("QUIPU_NODE_PASSPHRASE=wrong sh prepare.sh").complains(1, "set QUIPU_NODE_PASSPHRASE");
}

#[test]
fn a_pod_in_maintenance_leaves_its_volume_alone_and_then_takes_the_current_secret() {
    let dir = init_container();
    let run = |script: &str| stdout(&mut shell(dir.path(), script));
    let generate = "rm -f etc/quipu/keys/*; quipu key generate etc/quipu/keys/acme-node-1.key";
    let list = dir.path().join("etc/quipu/addresses/maintenance");
    run(generate);
    fs::write(&list, "0\n1").unwrap();
    let init = Process::spawn(shell(dir.path(), "exec sh prepare.sh >&2"), &dir.path().join("log"));
    init.wait_for_log("node.maintenance");
    assert_eq!(run("ls var/lib/quipu run/quipu/node.key"), "run/quipu/node.key\n\nvar/lib/quipu:\n");

    let key = run(generate);
    fs::write(&list, "0\n10").unwrap();
    assert!(init.wait_for_exit().success());
    let public_file: toml::Table = init.log().parse().unwrap();
    assert_eq!(public_file["key"].as_str(), Some(key.trim()));
}

#[test]
fn the_compose_file_adds_a_gateway_to_a_released_volume_and_publishes_only_on_loopback() {
    let dir = tempfile::tempdir().unwrap();
    let run = |script: &str| stdout(&mut shell(dir.path(), script));
    // This is all that the compose file of release 0.5 runs.
    run("\"$SCRIPTS/found.sh\" .");
    let identity = "cat genesis.toml client.key node?/node.key";
    let before = run(identity);
    let prepare = "\"$SCRIPTS/prepare-trial.sh\" . >&2; cat gateway/token";
    let token = run(prepare);
    assert_eq!(run(prepare), token);
    assert_eq!(run(identity), before);
    assert!(run("quipu gateway token list --dir gateway").contains("trial"));
    assert_eq!(
        run("quipu-node config check --dir node2 >&2; grep ^listen node2/node.toml | cut -d'\"' -f2"),
        "0.0.0.0:7402\n127.0.0.1:7402\n127.0.0.1:7502\n0.0.0.0:7602\n"
    );

    assert!(!COMPOSE.contains("network_mode: host") && COMPOSE.contains(":7601-7603:7601-7603 "));
    let (_, ports) = COMPOSE.split_once("\n    ports:\n      - ").unwrap();
    let (ports, _) = ports.split_once("\n  node1:").unwrap();
    assert!(ports.split("\n      - ").all(|port| port.starts_with("127.0.0.1:")), "{ports}");
}
