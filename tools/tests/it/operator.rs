//! `quipu top` and `quipu doctor`, on a healthy network and on an unhealthy one.

use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use quipu_testkit::wait_until;
use serde_json::Value;

use crate::run::network::{Network, listed};
use crate::run::text;
use crate::small_disk::SmallDisk;

/// What `doctor` says of a node, by check, and its exit code.
fn examined(network: &Network, node: &str, code: i32) -> Vec<(String, String, Value)> {
    let dir = network.path(node).display().to_string();
    let said = network.quipu(&["doctor", &dir]).expect(code).json();
    assert_eq!(said["ok"], code == 0, "{said}");
    let checks = said["checks"].as_array().unwrap().iter();
    let checks = checks.map(|found| (text(&found["check"]), text(&found["verdict"]), found["hint"].clone()));
    checks.collect()
}

/// How the checks of this name ended.
fn verdicts<'a>(checks: &'a [(String, String, Value)], name: &str) -> Vec<&'a str> {
    let named = checks.iter().filter(|(check, ..)| check == name);
    named.map(|(_, verdict, _)| verdict.as_str()).collect()
}

/// Regression: a merge took the last of the disk, and halted a node that was far above its minimum of free space.
#[test]
fn a_node_without_the_space_for_a_merge_takes_writes_and_warns_until_it_has_it() {
    let network = Network::created(1);
    let incarnation = network.read("node1/data/incarnation.toml");
    let Some(disk) = SmallDisk::mount(network.path("node1/data"), 400) else {
        return;
    };
    network.write("node1/data/incarnation.toml", incarnation);
    network.configure("node1", |config| {
        let mut config: toml::Table = config.parse().unwrap();
        config["memory"]["write_buffers_mib"] = 8.into();
        config["disk"]["min_free_mib"] = 32.into();
        config.to_string()
    });
    network.ok("network up --detach");
    network.ok("bench --transactions 100 --operations 500 --value-bytes 100 --keys random --clients 2 --timeout 120s");
    let warnings = || {
        let checks = network.run("doctor node1").json()["checks"].clone();
        let about_merges = checks.as_array().unwrap().iter().filter(|check| check.to_string().contains("merge"));
        Vec::from_iter(about_merges.map(|check| text(&check["check"])))
    };
    assert!(warnings().is_empty());

    // RocksDB can still take space for a flush or its next WAL file, so each attempt sets the free space anew.
    let ballast = std::fs::File::create(disk.0.join("ballast")).unwrap();
    let leave_5_mib_above_the_floor = || {
        let stats = rustix::fs::statvfs(&disk.0).unwrap();
        let length = stats.f_bavail * stats.f_frsize + ballast.metadata().unwrap().len() - (37 << 20);
        ballast.set_len(length).unwrap();
        rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, length).unwrap();
    };
    wait_until("the node warns, and takes a write", || {
        leave_5_mib_above_the_floor();
        warnings() == ["tasks", "room"] && network.command(&["tx", "put", "a", "b"]).output().unwrap().status.success()
    });

    // Without the operations endpoint, doctor judges by the files.
    let config = network.read_text("node1/node.toml");
    let mut without: toml::Table = config.parse().unwrap();
    without.remove("operations");
    network.write("node1/node.toml", without.to_string());
    leave_5_mib_above_the_floor();
    assert_eq!(warnings(), ["room"]);
    network.write("node1/node.toml", config);

    ballast.set_len(0).unwrap();
    wait_until("the warnings have ended", || warnings().is_empty());
    network.down();
    leave_5_mib_above_the_floor();
    assert_eq!(warnings(), ["room"]);
}

#[test]
fn top_and_doctor_see_a_sound_network_and_who_is_missing() {
    let network = Network::up(3);
    let leader = network.leader();
    network.ok("tx put colour red");
    let top = network.ok("top --once");
    let roles: Vec<String> = listed(&top).iter().map(|node| text(&node["role"])).collect();
    assert_eq!(roles.iter().filter(|role| *role == "leader").count(), 1, "{top}");
    assert!(listed(&top).iter().all(|node| node["memory"] != Value::Null), "{top}");

    assert!(listed(&top).iter().all(|node| node["engine"] == quipu_testkit::engine("raft")), "{top}");

    let checks = examined(&network, &leader, 0);
    assert_eq!(verdicts(&checks, "peer"), ["fine", "fine"], "{checks:?}");
    for check in ["configuration", "store", "this node", "clock", "engine", "tasks"] {
        assert_eq!(verdicts(&checks, check), ["fine"], "{checks:?}");
    }
    let silent = checks.iter().filter(|(_, verdict, hint)| verdict != "fine" && hint.is_null());
    assert_eq!(silent.count(), 0, "each says what to do: {checks:?}");

    // A file in place of the directory of backups.
    std::fs::write(network.path(&format!("{leader}/backups")), "").unwrap();
    let backup = network.run(&format!("backup create --node {leader}"));
    assert!(backup.error().1.contains("the backup failed"));
    let checks = examined(&network, &leader, 1);
    assert_eq!(verdicts(&checks, "tasks"), ["wrong"], "{checks:?}");

    network.quipu(&["network", "stop", &leader, "--kill"]).expect(0);
    let top = network.ok("top --once");
    let missing = listed(&top).iter().find(|node| node["name"] == leader).unwrap();
    assert_eq!(missing["role"], Value::Null, "{top}");
    let other = ["node1", "node2", "node3"].into_iter().find(|node| *node != leader).unwrap();
    // Both wait for the killed node, so they run at the same time.
    let (running, stopped) = std::thread::scope(|scope| {
        let stopped = scope.spawn(|| examined(&network, &leader, 0));
        (examined(&network, other, 0), stopped.join().unwrap())
    });
    let peers = verdicts(&running, "peer");
    assert_eq!(peers.iter().filter(|verdict| **verdict != "fine").count(), 1);
    assert_eq!(verdicts(&stopped, "this node"), ["doubtful"], "{stopped:?}");
    assert_eq!(verdicts(&stopped, "store"), ["fine"], "{stopped:?}");

    network.configure(&leader, |config| config + "\n[disc]\n");
    let checks = examined(&network, &leader, 1);
    assert_eq!(verdicts(&checks, "configuration"), ["wrong"], "{checks:?}");
}

/// The procedure of `docs/fixtures.md`, "Store formats 1 and 2", for a store that cannot be migrated.
#[test]
fn a_state_is_carried_over_into_a_new_network() {
    let former = Network::up(1);
    let next = Network::up(1);
    former.ok("tx put colour red");
    former.quipu(&["tx", "put", "a \"key\"", "two\nlines"]).expect(0);
    let scanned = former.ok("scan --limit 4294967295");
    let entries = scanned["entries"].as_array().unwrap().iter();
    let lines: Vec<String> = entries.map(Value::to_string).collect();
    next.write("state.ndjson", lines.join("\n"));
    assert_eq!(next.ok("tx import state.ndjson --key key --value value --wait certified")["applied"], "2");
    for key in ["colour", "a \"key\""] {
        let value = |network: &Network| network.quipu(&["get", key]).expect(0).json()["value"].clone();
        assert_eq!(value(&next), value(&former), "{key}");
    }
}

#[test]
fn top_gives_the_terminal_back_when_a_key_ends_it() {
    let network = Network::up(1);
    let top = network.plain(&["top"]);
    // `script` gives the program a terminal.
    let mut script = Command::new("script");
    script
        .args(["--quiet", "--return", "--command"])
        .arg(format!("stty rows 40 cols 130; {} top", quipu_testkit::cli_program()));
    let set = top.get_envs().filter_map(|(name, value)| Some((name, value?)));
    script.arg("/dev/null").envs(set).env("TERM", "xterm").current_dir(network.dir());
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut keys = child.stdin.take().unwrap();
    let mut drawn = Vec::new();
    while !String::from_utf8_lossy(&drawn).contains("node1") {
        let mut more = [0; 4096];
        let length = child.stdout.as_mut().unwrap().read(&mut more).unwrap();
        assert!(length > 0, "top ended early: {}", String::from_utf8_lossy(&drawn));
        drawn.extend(&more[..length]);
    }
    keys.write_all(b"q").unwrap();
    let output = child.wait_with_output().unwrap();
    drawn.extend(output.stdout);
    let drawn = String::from_utf8_lossy(&drawn);
    assert!(output.status.success(), "{drawn}");
    assert!(drawn.contains("node1") && drawn.contains("leader"), "{drawn}");
    let enter = drawn.find("\x1b[?1049h");
    let leave = drawn.rfind("\x1b[?1049l");
    assert!(enter.is_some() && enter < leave, "{drawn}");
}
