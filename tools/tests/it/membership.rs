//! End to end: membership changes under load. The network grows, loses its leader, and replaces every founding node and
//! key, without losing an acknowledged write.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use serde_json::Value;

use crate::run::daemon::{self, Daemon};
use crate::run::network::{Network, listed};
use crate::run::{CommandOutput, said, text};

/// A network of which none of those may be left that founded it.
struct Changing {
    network: Network,
    /// Everybody who takes part now, as `--contact` wants it.
    contacts: Mutex<Vec<String>>,
}

impl Changing {
    fn up() -> Self {
        let network = Network::up(3);
        let contacts = Mutex::default();
        let changing = Self { network, contacts };
        changing.meet();
        changing
    }

    fn quipu(&self, words: &[&str]) -> CommandOutput {
        let contacts = self.contacts.lock().unwrap().join(",");
        said(self.network.command(words).env("QUIPU_CONTACTS", contacts))
    }

    fn nodes(&self) -> Vec<Value> {
        listed(&self.quipu(&["node", "list"]).expect(0).json()).clone()
    }

    /// Learns who takes part.
    fn meet(&self) {
        let contact = |node: &Value| format!("{}@{}", text(&node["key"]), text(&node["address"]));
        let contacts = self.nodes().iter().map(contact).collect();
        *self.contacts.lock().unwrap() = contacts;
    }

    fn change(&self, words: &[&str]) {
        let begun = Instant::now();
        let said = self.quipu(words).expect(0).json();
        println!("{:>5} ms  {}", begun.elapsed().as_millis(), said["changes"]);
        self.meet();
    }

    /// Writes one value after the other until told to stop; gives how many were acknowledged.
    fn write(&self, stop: &AtomicBool) -> usize {
        let mut count = 0;
        while !stop.load(Ordering::Relaxed) {
            let (key, value) = (format!("key{count}"), format!("value{count}"));
            let put = self.quipu(&["tx", "put", &key, &value, "--timeout", "20s"]);
            assert_eq!(put.expect(0).json()["status"], "applied");
            count += 1;
        }
        count
    }
}

/// Ends the writing, also where a step has failed: the scope waits for the writer.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_network_replaces_all_its_nodes_and_keys_while_it_works_and_loses_nothing() {
    let changing = Changing::up();
    let dir = changing.network.dir();
    let come = ["node4", "node5", "node6"].map(|name| {
        daemon::init(dir, name);
        // It waits until it is added.
        Daemon::start(dir, name)
    });
    let stop = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| changing.write(&stop));
        let ending = Ending(&stop);
        changing.change(&["node", "add", "node4/node.pub.toml", "node5/node.pub.toml"]);
        changing.change(&["node", "promote", "node4", "node5"]);
        assert_eq!(changing.nodes().len(), 5);
        changing.change(&["node", "remove", &changing.network.leader()]);
        changing.change(&["node", "add", "node6/node.pub.toml"]);
        changing.change(&["node", "promote", "node6"]);
        let names: Vec<String> = changing.nodes().iter().map(|node| text(&node["name"])).collect();
        let founders = names.iter().map(String::as_str);
        let founders = founders.filter(|name| ["node1", "node2", "node3"].contains(name));
        changing.change(&["node", "remove"].into_iter().chain(founders).collect::<Vec<_>>());
        for name in ["node4", "node5", "node6"] {
            daemon::daemon(dir, &["rotate", "--dir", name]).expect(0);
            changing.change(&["node", "rotate", name, &format!("{name}/node.next.pub.toml")]);
        }
        drop(ending);
        writer.join().unwrap()
    });
    println!("{written} writes were acknowledged meanwhile");
    assert!(written > 20, "the load made progress");
    for number in 0..written {
        let get = changing.quipu(&["get", &format!("key{number}")]).expect(0);
        assert_eq!(get.json()["value"], format!("value{number}"));
    }

    // Every copy, from the genesis alone, also of those who left.
    come.into_iter().for_each(Daemon::stop);
    changing.network.down();
    for copy in (1..=6).map(|number| format!("node{number}/data")) {
        let verified = changing.quipu(&["verify", &copy, "--genesis", "genesis.toml"]);
        assert_eq!(verified.expect(0).json()["ok"], true);
    }
}
