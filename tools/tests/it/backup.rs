//! End to end: backups of real nodes under load, their verification and restore, and corrupt backups.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use quipu_testkit::files::{copy_dir, names};
use quipu_testkit::{by_tier, wait_until};
use serde_json::Value;

use crate::load;
use crate::run::network::Network;
use crate::run::{CommandOutput, daemon, number, text};

impl Network {
    fn verify_backup(&self, backup: &str) -> CommandOutput {
        self.quipu(&["backup", "verify", backup, "--genesis", "genesis.toml"])
    }

    fn restore(&self, backup: &str, dir: &str) -> CommandOutput {
        let to = ["--genesis", "genesis.toml", "--address", "127.0.0.1:9"];
        self.quipu(&[&["backup", "restore", backup, dir], &to[..]].concat())
    }
}

fn back_up_a_follower_and_the_leader(network: &Network) -> [Value; 2] {
    wait_until("every node has blocks of the load", || {
        network.status().iter().all(|node| number(&node["height"]) > 20)
    });
    let leader = network.leader();
    // A follower is chosen, unless the leader is named.
    let backups = ["backup create", &format!("backup create --node {leader}")].map(|line| network.ok(line));
    let of_leader = |backup: &Value| text(&backup["backup"]).contains(&format!("/{leader}/backups/"));
    assert!(!of_leader(&backups[0]) && of_leader(&backups[1]), "{backups:?}");
    backups
}

#[test]
fn a_backup_under_load_is_sound_and_becomes_a_node_with_a_new_identity() {
    let network = Network::up(3);
    let backups = std::thread::scope(|scope| {
        let backups = scope.spawn(|| back_up_a_follower_and_the_leader(&network));
        load::write_while(network.dir(), "client.key", by_tier(2, 16), |_| !backups.is_finished());
        backups.join().unwrap()
    });

    let reports = backups.each_ref().map(|backup| {
        let report = network.verify_backup(&text(&backup["backup"])).expect(0).json();
        assert_eq!(
            (&report["height"], &report["tip"], &report["executed"]),
            (&backup["height"], &backup["tip"], &backup["executed"])
        );
        number(&report["transactions"])
    });
    assert!(0 < reports[0] && reports[0] < reports[1], "transactions went on: {reports:?}");

    // Restored where nothing else is: whole by itself, with an identity of its own.
    let spare = network.restore(&text(&backups[0]["backup"]), "elsewhere/spare").expect(0).json();
    assert_eq!(names(network.path("elsewhere")), ["spare"]);
    let report = network.ok("verify elsewhere/spare --genesis genesis.toml");
    assert_eq!(report["tip"], backups[0]["tip"]);
    network.restore(&text(&backups[0]["backup"]), "elsewhere/spare").fails(1, "exists");

    // The others refuse its key until it has taken the place of the old one.
    network.run("get k --key elsewhere/spare/node.key").fails(6, "stranger");
    let _spare = daemon::start(network.dir(), "elsewhere/spare");
    let name = text(&spare["name"]);
    network.ok(&format!("node replace {name} elsewhere/spare/node.pub.toml"));
    // It gets a vote only once it has kept up with the others.
    network.quipu(&["node", "promote", &name]).expect(0);
}

#[test]
fn backups_are_guarded_survive_kills_and_show_their_damage() {
    let network = Network::up(1);
    only_the_administrator_gets_one_and_what_a_killed_node_left_is_cleared_away(&network);
    damage_is_named_and_nothing_is_restored(&network);
}

fn only_the_administrator_gets_one_and_what_a_killed_node_left_is_cleared_away(network: &Network) {
    for key in ["client.key", "node1/node.key"] {
        let refused = network.run(&format!("backup create --node node1 --key {key}")).expect(6);
        let (code, message) = refused.error();
        assert!(["not_administrator", "stranger"].contains(&code.as_str()), "{code}: {message}");
    }
    let folder = network.path("node1/backups");
    assert!(!folder.exists(), "a refused request leaves no trace");

    let create = || network.run("backup create --node node1");
    let first = text(&create().expect(0).json()["backup"]);
    // Killed in the midst of several; whatever has a name then is whole.
    for pause in [5, 20, 60] {
        let mut command = network.command(&["backup", "create", "--node", "node1", "--timeout", "1s"]);
        let mut asking = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        std::thread::sleep(std::time::Duration::from_millis(pause));
        network.ok("network stop node1 --kill");
        asking.wait().unwrap();
        network.ok("network start node1");
    }
    let public = network.read_text("node1/node.pub.toml");
    let incarnation = public.lines().find(|line| line.starts_with("incarnation")).unwrap();
    let left = folder.join(format!(".unfinished-{}", incarnation.split('"').nth(1).unwrap()));
    // One of the kills may have left a backup that lacked nothing but its name.
    let _none = fs::remove_dir_all(&left);
    fs::create_dir_all(left.join("data.tmp")).unwrap();
    fs::write(left.join("data.tmp/000001.sst"), "half").unwrap();
    fs::create_dir(folder.join(".unfinished-of-another")).unwrap();
    assert_eq!(network.verify_backup(&left.display().to_string()).expect(3).json()["findings"][0]["file"], "manifest");
    create().expect(0);

    let mut there = names(&folder);
    assert_eq!(there.remove(0), ".unfinished-of-another");
    assert!(there.len() >= 2 && first.ends_with(&there[0]), "old ones are kept: {there:?}");
    for backup in there {
        network.verify_backup(&folder.join(backup).display().to_string()).expect(0);
    }
}

/// A way to spoil a backup: its name, the kind and the file that must be found, and what it does.
type Spoil<'s> = (&'s str, &'s str, &'s str, &'s dyn Fn(&Path));

fn damage_is_named_and_nothing_is_restored(network: &Network) {
    network.ok("tx put colour red");
    let made = network.ok("backup create");
    let backup = PathBuf::from(text(&made["backup"]));
    let table = names(backup.join("data")).into_iter().rfind(|name| name.ends_with(".sst")).unwrap();
    let data = |copy: &Path| copy.join("data").join(&table);
    let forge = |copy: &Path| {
        let manifest = fs::read_to_string(copy.join("manifest")).unwrap();
        let line = manifest.lines().find(|line| line.ends_with(&table)).unwrap();
        fs::write(copy.join("manifest"), manifest.replace(line, &line.replace("file ", "file 1"))).unwrap();
    };
    let spoil: [Spoil<'_>; 4] = [
        ("flipped", "changed_file", &table, &|copy| {
            let mut bytes = fs::read(data(copy)).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(data(copy), bytes).unwrap();
        }),
        ("missing", "missing_file", &table, &|copy| {
            fs::remove_file(data(copy)).unwrap();
        }),
        ("cut", "changed_file", &table, &|copy| {
            let file = fs::File::options().write(true).open(data(copy)).unwrap();
            file.set_len(10).unwrap();
        }),
        ("forged", "wrong_manifest", "manifest", &forge),
    ];
    for (name, kind, file, spoil) in spoil {
        let copy = network.path(name);
        copy_dir(&backup.join("data"), &copy.join("data"));
        fs::copy(backup.join("manifest"), copy.join("manifest")).unwrap();
        network.verify_backup(name).expect(0);
        spoil(&copy);
        let found = network.verify_backup(name).expect(3).json();
        let findings = found["findings"].as_array().unwrap();
        assert_eq!(findings.len(), 1, "{found}");
        assert_eq!((text(&findings[0]["kind"]), text(&findings[0]["file"])), (kind.to_owned(), file.to_owned()));
        assert_eq!(network.restore(name, "spare").expect(3).error().0, "wrong_backup");
        assert!(names(network.dir()).iter().all(|name| !name.contains("spare")), "{name}");
    }
    assert_eq!(network.verify_backup("mistyped").expect(1).error().0, "no_such_file");
    assert_eq!(network.restore("mistyped", "spare").expect(1).error().0, "no_such_file");
}
