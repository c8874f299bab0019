//! Fixture: a network of several organisations, and archive peers that their clerks run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use quipu_testkit::{Process, http, wait_for};
use serde_json::Value;

use crate::organisations::Network;
use crate::run::daemon::{free_address, node_command};
use crate::run::{CommandOutput, text, words};

pub(super) const ROOMY: &str = "1GiB";

pub(super) struct Consortium {
    /// The running peers. A peer is named after its organisation and its index, like `acme-0`.
    pub(super) running: BTreeMap<String, Process>,
    addresses: BTreeMap<String, String>,
    pub(super) network: Network,
}

impl Deref for Consortium {
    type Target = Network;

    fn deref(&self) -> &Network {
        &self.network
    }
}

impl Consortium {
    /// Starts one node for each organisation. Blocks can be pruned after half a minute.
    pub(super) fn found(organisations: &[&str]) -> Self {
        let options = ["--max-lifetime", "10s", "--namespace", "default=role:writer"];
        Self {
            running: BTreeMap::new(),
            addresses: BTreeMap::new(),
            network: Network::found_with(organisations, &options),
        }
    }

    /// Writes a key, and returns the transaction's status.
    pub(super) fn put(&self, key: &str) -> Value {
        self.ok(&format!("tx put {key} value"))
    }

    pub(super) fn address(&self, peer: &str) -> &str {
        &self.addresses[peer]
    }

    /// The ring, as seen through one peer.
    pub(super) fn place(&self, peer: &str) -> String {
        format!("ring://{}", self.address(peer))
    }

    /// The arguments of `quipu-node` for a peer. `options` come last, and must include what has no default.
    pub(super) fn command_line(&mut self, peer: &str, options: &str) -> String {
        let address = self.addresses.entry(peer.to_owned()).or_insert_with(free_address);
        let (organisation, index) = peer.rsplit_once('-').unwrap();
        let interval = if options.contains("--interval-ms") { "" } else { "--interval-ms 200 " };
        format!(
            "archive-peer --dir peers/{peer} --genesis genesis.toml --key clerk-{organisation}.key --index {index} \
             --address {address} --listen {address} --operations {address} {interval}{options}"
        )
    }

    pub(super) fn start_with(&mut self, peer: &str, options: &str) {
        let line = self.command_line(peer, options);
        self.spawn(peer, &line);
    }

    /// Starts a peer with these arguments of `quipu-node`.
    pub(super) fn spawn(&mut self, peer: &str, line: &str) {
        let command = node_command(self.dir(), &words(line));
        let process = Process::spawn(command, &self.path(&format!("{peer}.log")));
        self.running.insert(peer.to_owned(), process);
    }

    /// Starts a peer that joins through `acme-0`, or that one itself with segments of four blocks.
    pub(super) fn start(&mut self, peer: &str, max_size: &str) {
        let entry = match peer {
            "acme-0" => "--segment-blocks 4".to_owned(),
            _ => format!("--join {}", self.address("acme-0")),
        };
        self.start_with(peer, &format!("--max-size {max_size} {entry}"));
    }

    /// Starts a peer that does not check its own files for two minutes, so it keeps serving whatever becomes of them.
    pub(super) fn start_careless(&mut self, peer: &str, join: &str) {
        let options = format!("--max-size {ROOMY} --join {} --interval-ms 60000", self.address(join));
        self.start_with(peer, &options);
    }

    pub(super) fn metric(&self, peer: &str, name: &str) -> u64 {
        metric(self.address(peer), name)
    }

    pub(super) fn segments_dir(&self, peer: &str) -> PathBuf {
        self.path(&format!("peers/{peer}/segments"))
    }

    /// The names of the segments on a peer's disk.
    pub(super) fn files(&self, peer: &str) -> BTreeSet<String> {
        segment_files(self.segments_dir(peer))
    }

    /// Polls `archive status` through `peer` until it shows exactly the running peers and `is_wanted` accepts it.
    #[track_caller]
    pub(super) fn wait_for_status(&self, peer: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let running = BTreeSet::from_iter(self.running.keys().map(|peer| self.address(peer).to_owned()));
        wait_for_status(
            || self.run(&format!("archive status {}", self.place(peer))),
            |status| column(&status["peers"], "address") == running && is_wanted(status),
        )
    }

    /// The organisations of the running peers that have each segment on disk.
    pub(super) fn holders(&self) -> BTreeMap<String, Vec<&str>> {
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        for peer in self.running.keys() {
            for file in self.files(peer) {
                holders.entry(file).or_default().push(peer.rsplit_once('-').unwrap().0);
            }
        }
        holders
    }
}

pub(super) fn segment_files(dir: PathBuf) -> BTreeSet<String> {
    let names = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().file_name());
    let names = names.map(|name| name.into_string().unwrap());
    names.filter(|name| name.ends_with(".qseg")).collect()
}

pub(super) fn column(rows: &Value, field: &str) -> BTreeSet<String> {
    rows.as_array().unwrap().iter().map(|row| text(&row[field])).collect()
}

pub(super) fn metric(address: &str, name: &str) -> u64 {
    http::get(address, "/metrics").metric(name)
}

/// Polls a status until `is_wanted` accepts it. The last one is printed if that never happens.
#[track_caller]
pub(super) fn wait_for_status(read: impl Fn() -> CommandOutput, is_wanted: impl Fn(&Value) -> bool) -> Value {
    wait_for("the ring has the expected status", || {
        let output = read();
        match serde_json::from_str::<Value>(&output.out) {
            Ok(status) if status.is_object() && is_wanted(&status) => Ok(status),
            _ => {
                // A status checks every copy, so polling faster than the peers repair would only slow them down.
                std::thread::sleep(Duration::from_millis(250));
                Err(output.out + &output.err)
            }
        }
    })
}
