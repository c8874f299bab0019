//! A fixture archive unpacked into a temporary folder, and the replay of the commands recorded in it.

use std::fs::{self, File};
use std::ops::Deref;
use std::path::Path;
use std::process::Command;

use quipu_ledger::store::Store;
use serde_json::Value;

use crate::json::{assert_compatible, parse_lines};
use crate::run::folder::Folder;
use crate::run::{self, CommandOutput, text, words};

/// The passphrase of `clerk.key`, as set in `make-fixtures.sh`.
const PASSPHRASE: &str = "fixture passphrase";

/// Recorded commands are independent of each other and spend most of their time waiting, so several run at once.
const CONCURRENT_COMMANDS: usize = 6;

/// The options with which both organisations approve a request.
pub(crate) const ADMINISTRATORS: &str = "--administrator acme.key --administrator bank.key";

/// Declares a function that unpacks each archive, given by its folder and its chain format.
macro_rules! archives {
    ($($name:ident = ($folder:literal, $format:literal);)+) => {
        $(pub(crate) fn $name() -> Fixture {
            Fixture::unpack($folder, $format)
        })+
    };
}

archives! {
    cee339a_format_1 = ("cee339a", 1);
    cee339a_format_2 = ("cee339a", 2);
    level_1_format_1 = ("level-1", 1);
    level_1_format_2 = ("level-1", 2);
    levels_2_3 = ("levels-2-3", 2);
    f71a5ca_paxos = ("f71a5ca-paxos", 2);
    f71a5ca_level_1 = ("f71a5ca-level-1", 2);
    f71a5ca_levels_2_3 = ("f71a5ca-levels-2-3", 2);
    level_4_format_1 = ("a18966b-level-4", 1);
    level_4_format_2 = ("a18966b-level-4", 2);
    level_5_format_1 = ("be63aa6-level-5", 1);
    level_5_format_2 = ("be63aa6-level-5", 2);
    store_5_6 = ("62d563c-store-5-6", 2);
    level_4_5be288a = ("5be288a-level-4", 2);
    level_5_5be288a = ("5be288a-level-5", 2);
    store_5_6_5be288a = ("5be288a-store-5-6", 2);
    services_5be288a = ("5be288a-services", 2);
    level_6 = ("4dd8a8c-level-6", 2);
    bft = ("65c7a27-bft", 3);
    raft_f633b7d5 = ("f633b7d5-raft", 2);
    store_5_6_f633b7d5 = ("f633b7d5-store-5-6", 2);
    services_f633b7d5 = ("f633b7d5-services", 2);
    level_6_f633b7d5 = ("f633b7d5-level-6", 2);
    bft_f633b7d5 = ("f633b7d5-bft", 3);
    level_8 = ("c2e69721-level-8", 2);
    raft_b081cb27 = ("b081cb27-raft", 2);
    store_5_6_b081cb27 = ("b081cb27-store-5-6", 2);
    services_b081cb27 = ("b081cb27-services", 2);
    bft_b081cb27 = ("b081cb27-bft", 3);
    evidence = ("74aa90aa-evidence", 2);
    raft_45e96403 = ("45e96403-raft", 2);
    store_5_6_45e96403 = ("45e96403-store-5-6", 2);
    services_45e96403 = ("45e96403-services", 2);
    bft_45e96403 = ("45e96403-bft", 3);
}

/// A private copy of one archive. `make-fixtures.sh` lists its contents.
pub(crate) struct Fixture {
    dir: Folder,
    folder: &'static str,
    format: u8,
}

impl Deref for Fixture {
    type Target = Folder;

    fn deref(&self) -> &Folder {
        &self.dir
    }
}

impl Fixture {
    fn unpack(folder: &'static str, format: u8) -> Self {
        let dir = Folder::new();
        let fixture = Self { dir, folder, format };
        fixture.add(&format!("{folder}/format-{format}"));
        let genesis = fixture.ok("genesis show genesis.toml");
        assert_eq!(genesis["format"], format.to_string());
        fixture
    }

    /// Unpacks `fixtures/<name>.tar.gz` into this fixture's folder.
    pub(crate) fn add(&self, name: &str) {
        let archive = format!("{}/tests/compatibility/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        run::said(Command::new("tar").args(["-xzf", &archive]).current_dir(self.dir())).expect(0);
    }

    /// Reserves the fixture's network addresses until the returned file is dropped.
    ///
    /// The addresses are fixed in the signed genesis, so all copies of one archive share them. A file lock, unlike a
    /// mutex, also excludes other test processes on this machine.
    pub(crate) fn lock_addresses(&self) -> File {
        let name = format!("quipu-fixture-{}-format-{}.lock", self.folder, self.format);
        let path = std::env::temp_dir().join(name);
        // If another user created the file, it can only be opened for reading. That is enough to lock it.
        let file = File::create_new(&path).or_else(|_| File::open(&path)).unwrap();
        file.lock().unwrap();
        file
    }

    /// Today's `quipu` in the fixture's folder, with JSON output and the member `client` as the default identity.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        self.command_with_timeout("60s", arguments)
    }

    fn command_with_timeout(&self, timeout: &str, arguments: &[&str]) -> Command {
        let mut command = run::command(self.dir(), &[&["--timeout", timeout], arguments].concat());
        command
            .env("QUIPU_OUTPUT", "json")
            .env("QUIPU_NETWORK", "genesis.toml")
            .env("QUIPU_KEY", "client.key")
            .env("QUIPU_PASSPHRASE", PASSPHRASE);
        command
    }

    pub(crate) fn quipu(&self, arguments: &[&str]) -> CommandOutput {
        run::said(&mut self.command(arguments))
    }

    /// Like [`Self::quipu`], with arguments that are separated by spaces.
    pub(crate) fn run(&self, line: &str) -> CommandOutput {
        self.quipu(&words(line))
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> Value {
        self.run(line).expect(0).json()
    }

    /// Verifies a node directory, backup or export, which must contain `block` (`HEIGHT:HASH`). Returns the report.
    #[track_caller]
    pub(crate) fn verify(&self, copy: &str, block: &str) -> Value {
        let report = self.ok(&format!("verify {copy} --genesis genesis.toml --expect {block}"));
        assert_eq!(report["ok"], true, "{report}");
        report
    }

    /// Runs the commands in `expected/<group>.ndjson`, and compares exit codes and output with the recorded ones.
    ///
    /// Returns today's output, one array of lines per command.
    pub(crate) fn replay(&self, group: &str) -> Vec<Value> {
        let records = parse_lines(&fs::read_to_string(self.path(&format!("expected/{group}.ndjson"))).unwrap());
        let records = records.as_array().unwrap();
        assert!(!records.is_empty(), "no commands are recorded in {group}");
        std::thread::scope(|scope| {
            let mut outputs = Vec::new();
            for batch in records.chunks(CONCURRENT_COMMANDS) {
                let spawn = |record| scope.spawn(move || self.replay_command(group, record));
                let threads: Vec<_> = batch.iter().map(spawn).collect();
                outputs.extend(threads.into_iter().map(|thread| thread.join().unwrap()));
            }
            outputs
        })
    }

    fn replay_command(&self, group: &str, record: &Value) -> Value {
        let arguments = record["arguments"].as_array().unwrap().iter();
        let arguments: Vec<&str> = arguments.map(|argument| argument.as_str().unwrap()).collect();
        let context = format!("quipu {}", arguments.join(" "));
        // No node runs for the group `files`, and `request show` would wait for one until the timeout.
        let timeout = if group == "files" && arguments.starts_with(&["request", "show"]) { "1s" } else { "60s" };
        let result = run::said(&mut self.command_with_timeout(timeout, &arguments));
        assert_eq!(record["exit"], Value::from(result.code), "{context}: {}", result.err);
        let output = parse_lines(&result.out);
        assert_compatible(&record["output"], &output, &context);
        output
    }
}

/// Returns the last block of a verification report as `HEIGHT:HASH`.
pub(crate) fn tip(report: &Value) -> String {
    format!("{}:{}", text(&report["height"]), text(&report["tip"]))
}

/// Returns the store format of a stopped node's directory, or of a backup.
pub(crate) fn store_format(dir: &Path) -> u32 {
    let scratch = tempfile::tempdir().unwrap();
    let store = Store::open_read_only(&dir.join("data"), scratch.path()).unwrap();
    store.format_version().unwrap()
}
