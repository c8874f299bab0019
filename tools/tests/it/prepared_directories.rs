//! End to end: commands fill directories that an operator has prepared, and leftovers do not block a second attempt.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use quipu_testkit::files::paths;
use quipu_testkit::wait_until;

use crate::run::daemon::daemon;
use crate::run::network::Network;
use crate::run::{node_program, said, text};

const NOBODY: u32 = 65_534;
const GENESIS: [&str; 2] = ["--genesis", "genesis.toml"];
const ADDRESS: [&str; 2] = ["--address", "127.0.0.1:9"];

#[test]
fn prepared_directories_are_filled_and_leftovers_block_nothing() {
    let network = Network::up(1);
    a_leftover_temporary_file_blocks_neither_a_signature_nor_a_start(&network);

    network.ok("tx put colour red");
    let made = network.ok("backup create");
    network.down();
    crate::untouched_directories::inspections_and_refusals_change_nothing(&network);
    fs::rename(text(&made["backup"]), network.path("backup")).unwrap();
    network.ok("export backup --out chain");
    a_volume_behind_a_symlink_is_filled_and_keeps_its_owner_and_mode(&network);
    a_node_directory_may_have_its_genesis_and_a_separate_data_volume(&network);
    a_failed_or_killed_attempt_does_not_block_the_next(&network);
    the_parent_of_the_directory_need_not_be_writable(&network);
}

/// Each command that fills a directory, and the file that it puts there last.
fn commands(dir: &str) -> [(Vec<&str>, &'static str); 3] {
    [
        ([&["backup", "restore", "backup", dir], &GENESIS[..], &ADDRESS].concat(), "node.toml"),
        ([&["import", "chain", "--dir", dir], &GENESIS[..]].concat(), "manifest"),
        ([&["init", "--dir", dir, "--name", "new"], &ADDRESS[..]].concat(), "node.toml"),
    ]
}

fn command(network: &Network, words: &[&str]) -> Command {
    let mut init = Command::new(node_program());
    init.args(words).current_dir(network.dir());
    if words[0] == "init" { init } else { network.command(words) }
}

fn identity(dir: &Path) -> (u64, u32, u32, u32) {
    let found = dir.metadata().unwrap();
    (found.ino(), found.uid(), found.gid(), found.mode())
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn a_volume_behind_a_symlink_is_filled_and_keeps_its_owner_and_mode(network: &Network) {
    let volume = network.path("volume");
    symlink("volume", network.path("link")).unwrap();
    for (words, marker) in commands("link") {
        fs::create_dir_all(volume.join("lost+found")).unwrap();
        fs::set_permissions(&volume, Permissions::from_mode(0o2750)).unwrap();
        if is_root() {
            chown(&volume, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let before = identity(&volume);
        said(&mut command(network, &words)).expect(0);
        assert_eq!(identity(&volume), before, "{words:?}");
        assert!(network.path("link").is_symlink() && volume.join("lost+found").is_dir());
        let data = paths(volume.join("data")).into_iter();
        for path in data.chain([volume.join(marker), volume.join("data")]) {
            assert_eq!(identity(&path).1, before.1, "the owner of {}", path.display());
        }
        if words[0] != "init" {
            network.quipu(&[&["verify", "link"], &GENESIS[..]].concat()).expect(0);
        }
        said(&mut command(network, &words)).expect(1);
        fs::remove_dir_all(&volume).unwrap();
    }

    fs::create_dir_all(volume.join("lost+found")).unwrap();
    fs::set_permissions(&volume, Permissions::from_mode(0o700)).unwrap();
    network.quipu(&[&["verify", "backup", "--scratch", "link"], &GENESIS[..]].concat()).expect(0);
}

fn a_node_directory_may_have_its_genesis_and_a_separate_data_volume(network: &Network) {
    let [restore, _, init] = commands("node");
    for (words, _) in [init, restore] {
        let _none = ["node", "disk"].map(|dir| fs::remove_dir_all(network.path(dir)));
        fs::create_dir_all(network.path("disk/lost+found")).unwrap();
        fs::create_dir(network.path("node")).unwrap();
        symlink("../disk", network.path("node/data")).unwrap();
        fs::copy(network.path("genesis.toml"), network.path("node/genesis.toml")).unwrap();
        said(&mut command(network, &words)).expect(0);
        assert!(network.path("disk/incarnation.toml").is_file(), "{words:?}");
        daemon(network.dir(), &["config", "check", "--dir", "node"]).expect(0);
    }
    network.quipu(&[&["verify", "disk"], &GENESIS[..]].concat()).expect(0);
}

fn the_parent_of_the_directory_need_not_be_writable(network: &Network) {
    let parent = network.path("lib");
    let home = network.path("lib/quipu");
    network.tool("chmod", "-R a+rX .").expect(0);
    for (words, marker) in commands("lib/quipu") {
        fs::create_dir_all(&home).unwrap();
        let mut run = command(network, &words);
        if is_root() {
            chown(&home, Some(NOBODY), Some(NOBODY)).unwrap();
            // The build directory may be closed to that user.
            let program = network.path("program");
            said(Command::new("cp").arg(run.get_program()).arg(&program)).expect(0);
            run = Command::new(program);
            run.args(&words).current_dir(network.dir()).uid(NOBODY).gid(NOBODY);
        }
        fs::set_permissions(&parent, Permissions::from_mode(0o555)).unwrap();
        let said = said(&mut run);
        fs::set_permissions(&parent, Permissions::from_mode(0o755)).unwrap();
        said.expect(0);
        assert!(home.join(marker).is_file());
        fs::remove_dir_all(&home).unwrap();
    }
}

fn a_failed_or_killed_attempt_does_not_block_the_next(network: &Network) {
    let [_, (import, _), (init, _)] = commands("new");
    daemon(network.dir(), &[&init[..], &["--passphrase", ""]].concat()).expect(1);
    assert!(!network.path("new").exists());
    daemon(network.dir(), &init).expect(0);
    fs::remove_dir_all(network.path("new")).unwrap();

    // This import waits for input that never comes.
    let mut waiting = network.command(&[&["import", "/dev/stdin", "--dir", "new"], &GENESIS[..]].concat());
    let mut waiting = waiting.stdin(Stdio::piped()).spawn().unwrap();
    wait_until("the import has begun", || network.path("new/.quipu-unfinished").exists());
    let (_, message) = network.quipu(&import).expect(1).error();
    assert!(message.contains("another process"), "{message}");
    waiting.kill().unwrap();
    waiting.wait().unwrap();
    assert!(!network.path("new/manifest").exists());
    network.quipu(&import).expect(0);

    network.write(".again.unfinished", "half an export");
    network.ok("export new --out again");
    assert_eq!(network.read("again"), network.read("chain"));
    assert!(!network.path(".again.unfinished").exists());
}

fn a_leftover_temporary_file_blocks_neither_a_signature_nor_a_start(network: &Network) {
    network.ok("key generate guest.key");
    let add = crate::run::words("member add guest guest.key --role writer --sign add");
    network.quipu(&add).expect(0);
    network.write("add.new", "left over");
    network.ok("request sign add");
    network.ok("request send add");

    network.down();
    fs::remove_file(network.path("node1/watermark")).unwrap();
    // Links that lead nowhere stand for files that the user may not write: even root cannot open them.
    for name in ["node1/watermark.new", "node1/node.pid.new"] {
        symlink("missing/file", network.path(name)).unwrap();
    }
    network.ok("network up --detach");
}
