//! The operations on nodes. They keep four voters, of which at most one is stopped.

use std::time::Duration;
use std::{fs, thread};

use quipu_genesis::NodeFile;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::Value;

use super::consortium::{ANCHOR, APPROVE, Consortium};
use crate::run::daemon::{free_address, node_command};
use crate::run::{Rows as _, assert_has, text, words};

const MIN_VOTERS: usize = 4;
const MAX_NODES: usize = 6;

/// The value of `field` in the record of the node `name`, or null.
fn field(listed: &Value, name: &str, field: &str) -> Value {
    let record = listed["nodes"].rows().iter().find(|node| node["name"] == name);
    record.map(|record| record[field].clone()).unwrap_or_default()
}

/// The choice of targets.
impl Consortium {
    pub(super) fn names(&self, is_wanted: impl Fn(&str, bool) -> bool) -> Vec<String> {
        self.nodes.iter().filter(|(name, node)| is_wanted(name, node.is_voter)).map(|(name, _)| name.clone()).collect()
    }

    fn choose(&mut self, count: usize, is_wanted: impl Fn(&str, bool) -> bool) -> Vec<String> {
        self.names(is_wanted).sample(&mut self.random, count).cloned().collect()
    }

    pub(super) fn any_node(&mut self, may_be_anchor: bool) -> String {
        self.choose(1, |name, _| may_be_anchor || name != ANCHOR).remove(0)
    }

    /// The node to stop during an operation on `target`: none, that node, or another.
    pub(super) fn absentee(&mut self, target: Option<&str>) -> Option<String> {
        match self.random.random_range(0..3) {
            0 => None,
            1 => target.map(str::to_owned),
            _ => self.choose(1, |name, _| Some(name) != target).pop(),
        }
    }

    /// Removes nodes until `count` more fit. Returns a placeholder, because adding has no target.
    pub(super) fn make_room(&mut self, count: usize) -> Vec<String> {
        while self.nodes.len() + count > MAX_NODES {
            let mut names = self.choose(1, |name, is_voter| name != ANCHOR && !is_voter);
            let name = names.pop().unwrap_or_else(|| self.choose(1, |name, _| name != ANCHOR).remove(0));
            self.remove_node(&name);
            self.settle();
        }
        vec![String::new()]
    }

    pub(super) fn learners(&mut self, count: usize) -> Vec<String> {
        if self.names(|_, is_voter| !is_voter).len() < count {
            self.make_room(count);
        }
        while self.names(|_, is_voter| !is_voter).len() < count {
            self.add_node();
            self.settle();
        }
        self.choose(count, |_, is_voter| !is_voter)
    }

    /// Voters that the network can do without.
    pub(super) fn spare_voters(&mut self, count: usize) -> Vec<String> {
        while self.names(|_, is_voter| is_voter).len() < MIN_VOTERS + count {
            let learner = self.choose(1, |_, is_voter| !is_voter).pop().unwrap_or_else(|| self.add_node());
            self.settle();
            self.promote(&learner);
            self.settle();
        }
        self.choose(count, |name, is_voter| is_voter && name != ANCHOR)
    }
}

impl Consortium {
    /// Runs `operation` while the node `name` is stopped or killed. It starts again, unless it has been removed.
    pub(super) fn while_stopped(&mut self, name: Option<&str>, operation: impl FnOnce(&mut Self)) {
        if let Some(name) = name {
            let is_killed = self.random.random_bool(0.5);
            self.stop(name, is_killed);
        }
        operation(self);
        if let Some(name) = name.filter(|name| self.nodes.contains_key(*name)) {
            self.start(name);
        }
    }

    /// Runs `operation` while `target`, another node or none is stopped.
    pub(super) fn with_absentee(&mut self, target: Option<&str>, operation: impl FnOnce(&mut Self)) {
        let absentee = self.absentee(target);
        self.while_stopped(absentee.as_deref(), operation);
    }

    pub(super) fn init(&mut self) -> String {
        let name = self.new_name("node");
        let addresses = format!("--address {} --operations {}", free_address(), free_address());
        self.run_node(&format!("init --dir {name} --name {name} {addresses} --settings {ANCHOR}")).expect(0);
        name
    }

    pub(super) fn add_node(&mut self) -> String {
        let name = self.init();
        let starts_first = self.random.random_bool(0.5);
        self.with_absentee(None, |it| {
            it.enlist(&name, "bank".to_owned());
            if starts_first {
                it.start(&name);
            }
            let line = format!("node add {name}/node.pub.toml --organisation bank");
            it.change(&line, |listed| field(listed, &name, "role") == "learner");
            if !starts_first {
                it.start(&name);
            }
        });
        name
    }

    pub(super) fn promote(&mut self, name: &str) {
        let mut absentee = self.absentee(Some(name));
        if absentee.take_if(|absentee| absentee == name).is_some() {
            self.while_stopped(Some(name), |it| {
                // The leader must first notice that the learner falls behind.
                it.wait_until_unreachable(name);
                it.refuse(&format!("node promote {name} --timeout 1s"));
            });
        }
        self.while_stopped(absentee.as_deref(), |it| {
            it.change(&format!("node promote {name}"), |listed| field(listed, name, "role") == "voter");
        });
        self.nodes.get_mut(name).unwrap().is_voter = true;
    }

    pub(super) fn wait_until_unreachable(&self, name: &str) {
        quipu_testkit::wait_for("no node reaches the stopped one", || {
            let status = self.run("network status").json();
            let reaches = |node: &Value| node["reaches"].as_array().is_some_and(|names| names.contains(&name.into()));
            if status["nodes"].rows().iter().any(reaches) { Err(status) } else { Ok(()) }
        });
    }

    pub(super) fn demote(&mut self, name: &str) {
        self.with_absentee(Some(name), |it| {
            it.change(&format!("node demote {name}"), |listed| field(listed, name, "role") == "learner");
        });
        self.nodes.get_mut(name).unwrap().is_voter = false;
    }

    pub(super) fn remove_node(&mut self, name: &str) {
        self.with_absentee(Some(name), |it| {
            it.change(&format!("node remove {name}"), |listed| field(listed, name, "role").is_null());
            it.retire(name);
        });
    }

    /// Stops a node that has been removed. Its directory cannot be added again.
    fn retire(&mut self, name: &str) -> String {
        if self.nodes[name].process.is_some() {
            self.stop(name, false);
        }
        let organisation = self.nodes.remove(name).unwrap().organisation;
        if self.random.random_bool(0.25) {
            assert_has(&self.refuse(&format!("node add {name}/node.pub.toml")).err, "cannot rejoin");
        }
        fs::remove_dir_all(self.path(&format!("{name}/data"))).unwrap();
        organisation
    }

    pub(super) fn replace(&mut self, old: &str) -> String {
        let new = self.init();
        self.replace_with(old, &new);
        new
    }

    fn replace_with(&mut self, old: &str, new: &str) {
        self.with_absentee(Some(old), |it| {
            let is_done =
                |listed: &Value| field(listed, old, "role").is_null() && field(listed, new, "role") == "learner";
            it.change(&format!("node replace {old} {new}/node.pub.toml"), is_done);
            let organisation = it.retire(old);
            it.enlist(new, organisation);
            it.start(new);
        });
    }

    pub(super) fn back_up_and_restore(&mut self, old: &str) -> String {
        let administrator = format!("{}.admin", self.nodes[old].organisation);
        let backup =
            text(&self.ok(&format!("backup create --node {old} --key {administrator} --timeout 60s"))["backup"]);
        let new = self.new_name("node");
        let line =
            format!("backup restore {backup} {new} --genesis genesis.toml --name {new} --address {}", free_address());
        if self.random.random_bool(0.5) {
            self.interrupt(self.command(&line), 100);
        }
        if !self.path(&format!("{new}/node.toml")).exists() {
            self.ok(&line);
        }
        // The default port of the admin server is not reserved.
        self.configure(&new, |config| {
            let (before, after) = config.split_once("[operations]\n").unwrap();
            let listen = after.lines().find(|line| line.starts_with("listen")).unwrap();
            format!("{before}[operations]\n{}", after.replacen(listen, &format!("listen = {:?}", free_address()), 1))
        });
        self.replace_with(old, &new);
        new
    }

    /// The two commands of a key rotation. `options` are those of the first.
    pub(super) fn register_next_key(&mut self, name: &str, options: &str) {
        let line = format!("rotate --dir {name}{options}");
        let file = format!("{name}/node.next.pub.toml");
        if self.random.random_bool(0.25) {
            self.interrupt(node_command(self.dir(), &words(&line)), 20);
        }
        let is_complete = self.path(&file).exists();
        self.run_node(&line).expect(is_complete.into());
        let key = NodeFile::read(&self.path(&file)).unwrap().key.to_string();
        self.change(&format!("node rotate {name} {file}"), |listed| field(listed, name, "key") == key);
    }

    pub(super) fn rotate_node(&mut self, name: &str) {
        let absentee = self.absentee(None).filter(|absentee| absentee != name);
        self.while_stopped(absentee.as_deref(), |it| it.register_next_key(name, ""));
    }

    /// The node stays down for another change, after which its peers no longer accept its old key.
    pub(super) fn kill_during_rotation(&mut self, name: &str) {
        let process = self.nodes.get_mut(name).unwrap().process.take().unwrap();
        let delay = Duration::from_millis(self.random.random_range(0..400));
        self.note(&format!("kill {name} {delay:?} after it has noticed the rotation"));
        let updates = || process.log().matches("membership updated").count();
        let before = updates();
        thread::scope(|scope| {
            scope.spawn(|| {
                process.wait_until("the node notices the rotation", || updates() > before);
                thread::sleep(delay);
                process.kill();
            });
            self.register_next_key(name, "");
        });
        let namespace = self.new_name("later");
        self.ok(&format!("namespace add {namespace} --writers nobody {APPROVE} --timeout 90s"));
        self.start(name);
    }

    pub(super) fn rotate_peers_of(&mut self, name: &str) {
        self.while_stopped(Some(name), |it| {
            for peer in it.names(|peer, _| peer != name) {
                it.register_next_key(&peer, "");
                it.settle();
            }
        });
    }

    pub(super) fn move_node(&mut self, name: &str) {
        let old = self.public_file(name).address;
        let new = free_address();
        self.with_absentee(Some(name), |it| {
            it.note(&format!("set listen = {new} in {name}/node.toml"));
            it.configure(name, |config| config.replace(&format!("listen = \"{old}\""), &format!("listen = \"{new}\"")));
            it.register_next_key(name, &format!(" --address {new}"));
        });
        self.write("moved", "");
    }

    /// All nodes share one archive.
    pub(super) fn archive_and_prune(&mut self, name: &str) {
        let keep = self.random.random_range(20..200);
        self.note(&format!("set an archive and keep_blocks = {keep} in {name}/node.toml"));
        self.configure(name, |config| {
            let old = config.lines().find(|line| line.starts_with("keep_blocks")).unwrap();
            let config = config.replace(old, &format!("keep_blocks = {keep}"));
            let archive = format!("\n[archive]\nplace = {:?}\n", self.path("archive"));
            if config.contains("\n[archive]") { config } else { config + &archive }
        });
        self.run_node(&format!("config check --dir {name}")).expect(0);
        self.restart(name, false);
    }

    /// Makes sure that the final checks meet a node that serves blocks from the archive.
    pub(super) fn wait_until_pruned(&mut self) {
        self.archive_and_prune(ANCHOR);
        self.settle();
        self.nodes[ANCHOR].process.as_ref().unwrap().wait_for_log("pruned the transactions");
    }

    pub(super) fn restart(&mut self, name: &str, is_killed: bool) {
        self.stop(name, is_killed);
        self.start(name);
    }
}
