//! End to end: membership changes under load. The network grows, loses its leader, and replaces every founding node and
//! key, without losing an acknowledged write.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quipu_testkit::{Process, by_tier, wait_until};
use serde_json::Value;

use crate::run::daemon;
use crate::run::network::{Network, listed};
use crate::run::{CommandOutput, said, text, words};

/// A network that may lose all nodes of its genesis.
struct Changing {
    network: Network,
    /// The current nodes, in the form of `--contact`.
    contacts: Mutex<Vec<String>>,
    /// The number of acknowledged writes.
    written: AtomicUsize,
}

impl Changing {
    fn up() -> Self {
        let network = Network::up(3);
        let (contacts, written) = Default::default();
        let changing = Self { network, contacts, written };
        changing.meet();
        changing
    }

    fn run(&self, line: &str) -> CommandOutput {
        let contacts = self.contacts.lock().unwrap().join(",");
        said(self.network.command(&words(line)).env("QUIPU_CONTACTS", contacts))
    }

    fn nodes(&self) -> Vec<Value> {
        listed(&self.run("node list").expect(0).json()).clone()
    }

    /// Learns the current nodes.
    fn meet(&self) {
        let contact = |node: &Value| format!("{}@{}", text(&node["key"]), text(&node["address"]));
        let contacts = self.nodes().iter().map(contact).collect();
        *self.contacts.lock().unwrap() = contacts;
    }

    fn change(&self, line: &str) {
        let begun = Instant::now();
        let said = self.run(line).expect(0).json();
        println!("{:>5} ms  {}", begun.elapsed().as_millis(), said["changes"]);
        self.meet();
        let before = self.written.load(Ordering::Relaxed);
        wait_until("the writes continue", || self.written.load(Ordering::Relaxed) >= before + 4);
    }

    /// Writes one key after the other for as long as `more` says so.
    fn write_while(&self, more: impl Fn() -> bool) {
        for count in (0..).take_while(|_| more()) {
            let key = format!("key{count:05}");
            let value = format!("value{count}");
            let put = self.run(&format!("tx put {key} {value} --timeout 20s"));
            assert_eq!(put.expect(0).json()["status"], "applied");
            self.written.fetch_add(1, Ordering::Relaxed);
            // Without a pause, the starts of the program take a whole core.
            std::thread::sleep(Duration::from_millis(by_tier(100, 0)));
        }
    }
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_network_replaces_all_its_nodes_and_keys_while_it_works_and_loses_nothing() {
        let changing = Changing::up();
        let dir = changing.network.dir();
        let joining = ["node4", "node5", "node6"].map(|name| {
            daemon::init(dir, name);
            // It waits until it is added.
            daemon::start(dir, name)
        });
        let replace_everything = || {
            changing.change("node add node4/node.pub.toml node5/node.pub.toml");
            changing.change("node promote node4 node5");
            assert_eq!(changing.nodes().len(), 5);
            changing.change(&format!("node remove {}", changing.network.leader()));
            changing.change("node add node6/node.pub.toml");
            changing.change("node promote node6");
            let names: Vec<String> = changing.nodes().iter().map(|node| text(&node["name"])).collect();
            let founders = names.iter().map(String::as_str);
            let founders = founders.filter(|name| ["node1", "node2", "node3"].contains(name));
            changing.change(&format!("node remove {}", Vec::from_iter(founders).join(" ")));
            for name in ["node4", "node5", "node6"].into_iter().take(by_tier(1, 3)) {
                daemon::daemon(dir, &["rotate", "--dir", name]).expect(0);
                changing.change(&format!("node rotate {name} {name}/node.next.pub.toml"));
            }
        };
        std::thread::scope(|scope| {
            let changes = scope.spawn(replace_everything);
            changing.write_while(|| !changes.is_finished());
        });
        let written = changing.written.load(Ordering::Relaxed);
        assert!(written > 20, "the load made progress");
        let scan = changing.run("scan --limit 100000").expect(0).json();
        let entries = scan["entries"].as_array().unwrap().iter();
        let found = Vec::from_iter(entries.map(|entry| (text(&entry["key"]), text(&entry["value"]))));
        let expected = (0..written).map(|count| (format!("key{count:05}"), format!("value{count}")));
        assert_eq!(found, Vec::from_iter(expected));

        // Every copy, from the genesis alone, also of those who left.
        joining.iter().for_each(Process::stop);
        changing.network.down();
        for copy in (1..=6).map(|number| format!("node{number}/data")) {
            let verified = changing.run(&format!("verify {copy} --genesis genesis.toml"));
            assert_eq!(verified.expect(0).json()["ok"], true);
        }
    }
}
