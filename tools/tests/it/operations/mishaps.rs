//! Random mishaps between random operations on nodes.
//!
//! A linearizable read must give the surviving chain's value or an error, at every node. `doctor` must fail for as long as
//! something is wrong, and the manual's steps must lead back to four sound voters. The steady load is left out, because a
//! watch and a mirror rightly end when their blocks are discarded.

use std::fs;

use quipu_testkit::{first_seed, number, wait_for, wait_until};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::consortium::{APPROVE, Consortium};
use super::{Kind, perform};
use crate::mishaps::shards::restore_a_shard_at_random;
use crate::mishaps::value_at;
use crate::run::{assert_has, text};

#[derive(Clone, Copy, Debug)]
enum Mishap {
    LoseQuorum,
    LoseAllNodes,
    LoseNextKey,
    LoseOrRollBackKey,
    StartOldCopy,
    UnmountArchive,
}

const MISHAPS: [Mishap; 6] = {
    use Mishap::*;
    [LoseQuorum, LoseAllNodes, LoseNextKey, LoseOrRollBackKey, StartOldCopy, UnmountArchive]
};
/// The operations of which one comes before each mishap.
const OPERATIONS: [Kind; 4] = [Kind::RotateNode, Kind::RotateStoppedNode, Kind::Kill, Kind::Restart];
const VOTERS: usize = 4;

/// A backup in the folder of the same name, beside the files that the manual says to save.
#[derive(Clone)]
struct Backup {
    folder: String,
    node: String,
    organisation: String,
    /// The value of `mark` in it.
    mark: String,
}

struct Trial {
    network: Consortium,
    /// The value of the key `mark` in the surviving chain.
    mark: String,
    /// The backups of that chain.
    backups: Vec<Backup>,
    has_lost_quorum: bool,
}

impl Trial {
    /// Returns the value, once it is certified.
    fn write_mark(&mut self) -> String {
        let mark = self.network.new_name("mark");
        wait_until("the mark is certified", || {
            self.network.run(&format!("tx put mark {mark} --wait certified")).code == Some(0)
        });
        mark
    }

    fn advance(&mut self) {
        self.mark = self.write_mark();
        self.network.settle();
    }

    fn read_at(&self, node: &str) -> Option<String> {
        let value = value_at(&self.network.public_file(node).address, "mark");
        assert!(value.as_ref().is_none_or(|value| *value == self.mark), "{node} gives {value:?}, not {}", self.mark);
        value
    }

    fn has_exited(&self, node: &str) -> bool {
        self.network.nodes[node].process.as_ref().unwrap().exit_status().is_some()
    }

    fn any_node(&mut self) -> String {
        self.network.any_node(true)
    }

    fn expect_doctor(&self, node: &str, code: i32) -> String {
        wait_for(&format!("doctor exits with {code} for {node}"), || {
            let found = self.network.run(&format!("doctor {node}"));
            if found.code == Some(code) { Ok(found.out) } else { Err(found.out) }
        })
    }

    /// Adds and promotes nodes until there are four voters, and checks all of them.
    fn restore_redundancy(&mut self) {
        self.network.settle();
        while self.network.nodes.len() < VOTERS {
            let name = self.network.init();
            self.network.ok(&format!("node add {name}/node.pub.toml --organisation bank {APPROVE} --timeout 90s"));
            self.network.enlist(&name, "bank".to_owned());
            self.network.start(&name);
        }
        let learners = self.network.names(|_, is_voter| !is_voter);
        if !learners.is_empty() {
            self.network.settle();
            self.network.ok(&format!("node promote {} {APPROVE} --timeout 90s", learners.join(" ")));
            self.network.nodes.values_mut().for_each(|node| node.is_voter = true);
        }
        self.network.settle();
        for name in self.network.nodes.keys() {
            wait_until("the node serves reads", || self.read_at(name).is_some());
            self.expect_doctor(name, 0);
        }
        assert_eq!(self.network.ok("get mark")["value"], self.mark);
    }

    fn remove(&mut self, node: &str) {
        self.network.nodes.remove(node);
        self.network.ok(&format!("node remove {node} {APPROVE} --timeout 90s"));
    }

    /// Recovers from `survivor`. All nodes are stopped, and those that are not `kept` are lost.
    fn recover(&mut self, survivor: &str, kept: &[String]) {
        let request = self.network.new_name("recovery");
        let keep = String::from_iter(kept.iter().map(|name| format!(" --keep {name}")));
        self.network.run_node(&format!("recover --dir {survivor} --request {request}{keep}")).expect(0);
        self.network.ok(&format!("request sign {request} {APPROVE}"));
        self.network.run_node(&format!("recover --dir {survivor} --signed {request}")).expect(0);
        self.network.nodes.retain(|name, _| name == survivor || kept.contains(name));
        self.network.nodes.iter_mut().for_each(|(name, node)| node.is_voter = name == survivor);
        // The survivor may be a founder whose key has been rotated since.
        self.network.write("moved", "");
        self.network.start(survivor);
    }

    fn lose_quorum(&mut self) {
        let mut others = self.network.names(|_, _| true);
        others.shuffle(&mut self.network.random);
        let survivor = others.pop().unwrap();
        // Two kept nodes are no quorum of the old voters, so they cannot continue the old chain.
        let kept = others[..self.network.random.random_range(1..=2)].to_vec();
        // The first time is the worse case, so that a single round has it.
        let is_behind = !std::mem::replace(&mut self.has_lost_quorum, true) || self.network.random.random_bool(0.5);
        if is_behind {
            self.network.stop(&survivor, false);
            let discarded = (0..5).map(|_| self.write_mark()).last();
            for name in &kept {
                let address = self.network.public_file(name).address;
                wait_until("the node is ahead", || value_at(&address, "mark") == discarded);
            }
        }
        // The survivor stops last, so it has every block that the kept nodes have committed, unless it is behind.
        for name in &others {
            let is_killed = !kept.contains(name);
            self.network.stop(name, is_killed);
        }
        if !is_behind {
            self.expect_doctor(&survivor, 1);
            self.network.stop(&survivor, false);
        }
        self.recover(&survivor, &kept);
        wait_until("the survivor serves reads", || self.read_at(&survivor).is_some());
        for name in &kept {
            self.network.start(name);
            wait_until("the kept node follows or halts", || self.read_at(name).is_some() || self.has_exited(name));
            assert!(self.has_exited(name) || !is_behind);
            if self.has_exited(name) {
                assert_has(&self.expect_doctor(name, 1), "quipu node replace");
                self.remove(name);
            }
        }
    }

    fn back_up(&mut self) {
        let node = self.any_node();
        let organisation = self.network.nodes[&node].organisation.clone();
        let made = self.network.ok(&format!("backup create --node {node} --key {organisation}.admin --timeout 60s"));
        let folder = self.network.new_name("saved");
        fs::create_dir(self.network.path(&folder)).unwrap();
        self.network.copy(&format!("{}/data", text(&made["backup"])), &format!("{folder}/data"));
        for file in ["node.toml", "node.key", "node.pub.toml", "genesis.toml", "data/incarnation.toml"] {
            fs::copy(self.network.path(&format!("{node}/{file}")), self.network.path(&format!("{folder}/{file}")))
                .unwrap();
        }
        self.backups.push(Backup { folder, node, organisation, mark: self.mark.clone() });
    }

    fn lose_all_nodes(&mut self) {
        let index = self.network.random.random_range(0..self.backups.len());
        self.backups.truncate(index + 1);
        let Backup { folder, node, organisation, mark } = self.backups[index].clone();
        self.network.names(|_, _| true).iter().for_each(|name| self.network.stop(name, true));
        fs::remove_dir_all(self.network.path(&node)).unwrap();
        self.network.copy(&folder, &node);
        self.network
            .nodes
            .insert(node.clone(), super::consortium::Node { organisation, is_voter: true, process: None });
        self.mark = mark;
        self.recover(&node, &[]);
        wait_until("the survivor serves reads", || self.read_at(&node).is_some());
        // The command line may have saved a membership that is now discarded, and must then say so.
        let put = self.network.run("tx put restored yes --wait certified --timeout 10s");
        if put.code != Some(0) {
            let (_, file) = put.err.split_once("restored from a backup, delete ").expect(&put.err);
            fs::remove_file(file.split([')', '"']).next().unwrap()).unwrap();
        }
    }

    /// An administrator registers a key that the node no longer has, while the chain cannot do without that node.
    fn lose_next_key(&mut self) {
        let node = self.any_node();
        let absent = self.network.names(|name, _| name != node).choose(&mut self.network.random).unwrap().clone();
        self.network.run_node(&format!("rotate --dir {node}")).expect(0);
        fs::rename(self.network.path(&format!("{node}/node.next.pub.toml")), self.network.path("sent.toml")).unwrap();
        fs::remove_file(self.network.path(&format!("{node}/node.next.key"))).unwrap();
        self.network.stop(&absent, false);
        self.network.settle();
        self.network.wait_until_unreachable(&absent);
        assert_has(
            &self.network.refuse(&format!("node rotate {node} sent.toml --timeout 20s")).err,
            "does not have the key",
        );
        self.advance();
        self.network.start(&absent);
        self.network.settle();
        self.network.register_next_key(&node, "");
    }

    fn lose_or_roll_back_key(&mut self) {
        let node = self.any_node();
        let file = self.network.path(&format!("{node}/node.key"));
        let old = fs::read(&file).unwrap();
        self.network.register_next_key(&node, "");
        self.network.settle();
        self.network.stop(&node, false);
        if self.network.random.random_bool(0.5) {
            fs::remove_file(&file).unwrap();
            self.expect_doctor(&node, 1);
            return self.remove(&node);
        }
        fs::write(&file, old).unwrap();
        self.network.run_node(&format!("run --dir {node}")).complains(1, "quipu node rotate");
        self.expect_doctor(&node, 1);
        self.network.register_next_key(&node, "");
        self.network.start(&node);
    }

    /// A copy of a node's directory runs in its place, after the node's key has been rotated.
    fn start_old_copy(&mut self) {
        let node = self.any_node();
        let copy = self.network.new_name("copy");
        self.network.stop(&node, false);
        self.network.copy(&node, &copy);
        fs::remove_file(self.network.path(&format!("{copy}/node.log"))).unwrap();
        self.network.register_next_key(&node, "");
        let old = self.mark.clone();
        self.advance();
        let process = crate::run::daemon::start(self.network.dir(), &copy);
        let address = self.network.public_file(&copy).address;
        let local = wait_for("the copy runs", || value_at(&address, "mark?consistency=local").ok_or(()));
        assert_eq!(local, old);
        self.advance();
        assert_eq!(self.read_at(&copy), None);
        self.expect_doctor(&copy, 1);
        assert_eq!(value_at(&address, "mark?consistency=local"), Some(old));
        process.kill();
        self.network.start(&node);
    }

    fn unmount_archive(&mut self) {
        let node = self.any_node();
        let mount = self.network.new_name("mount");
        let [mount, volume] = [mount.clone(), mount + "-volume"].map(|name| self.network.path(&name));
        fs::create_dir(&mount).unwrap();
        let config = self.network.read_text(&format!("{node}/node.toml"));
        let section = format!("\n[archive]\nplace = {:?}\ninterval_seconds = 1\n", mount.join("archive"));
        self.network.configure(&node, |config| config + &section);
        self.network.restart(&node, false);
        wait_until("the archive has blocks", || self.expect_doctor(&node, 0).contains("has blocks 0 to"));
        let is_running = self.network.random.random_bool(0.5);
        // The node must see no moment without the mount point.
        self.network.nodes[&node].process.as_ref().unwrap().pause();
        fs::rename(&mount, &volume).unwrap();
        fs::create_dir(&mount).unwrap();
        self.network.nodes[&node].process.as_ref().unwrap().resume();
        if !is_running {
            self.network.restart(&node, true);
        }
        self.advance();
        wait_until("doctor names the loss", || self.expect_doctor(&node, 1).contains("is gone"));
        assert!(!mount.join("archive").exists());
        fs::remove_dir_all(&mount).unwrap();
        fs::rename(&volume, &mount).unwrap();
        self.expect_doctor(&node, 0);
        // A later recovery would need another archive.
        self.network.write(&format!("{node}/node.toml"), config);
        self.network.restart(&node, false);
    }
}

fn run(engine: &str) {
    quipu_testkit::needs_quiet("it knows which node has which block");
    let seed = number("QUIPU_CHAOS_SEED", first_seed());
    let rounds = number("QUIPU_OPERATION_ROUNDS", 1);
    println!("QUIPU_CHAOS_SEED={seed} QUIPU_OPERATION_ROUNDS={rounds} on {engine}");
    let mut random = StdRng::seed_from_u64(seed);
    let network = Consortium::found(engine, StdRng::seed_from_u64(random.random()));
    let mut trial = Trial { network, mark: String::new(), backups: Vec::new(), has_lost_quorum: false };
    for _ in 0..rounds {
        let mut mishaps = MISHAPS;
        mishaps.shuffle(&mut random);
        for mishap in mishaps {
            perform(&mut trial.network, None, *OPERATIONS.choose(&mut random).unwrap(), 1);
            trial.advance();
            trial.back_up();
            trial.advance();
            trial.network.note(&format!("# {mishap:?}"));
            match mishap {
                Mishap::LoseQuorum => trial.lose_quorum(),
                Mishap::LoseAllNodes => trial.lose_all_nodes(),
                Mishap::LoseNextKey => trial.lose_next_key(),
                Mishap::LoseOrRollBackKey => trial.lose_or_roll_back_key(),
                Mishap::StartOldCopy => trial.start_old_copy(),
                Mishap::UnmountArchive => trial.unmount_archive(),
            }
            trial.restore_redundancy();
            println!("passed: {mishap:?}");
        }
    }
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches random mishaps"]
    fn every_mishap_has_a_way_out_on_raft() {
        run("raft");
    }

    #[test]
    #[ignore = "full tier: searches random mishaps"]
    fn every_mishap_has_a_way_out_on_paxos() {
        run("paxos");
    }

    #[test]
    #[ignore = "full tier: searches random mishaps"]
    fn every_mishap_has_a_way_out_on_bft() {
        run("bft");
    }

    #[test]
    #[ignore = "full tier: searches random mishaps"]
    fn any_shard_can_be_restored_from_any_copy() {
        quipu_testkit::needs_quiet("it shards a namespace, which must not be written meanwhile");
        let mut random = StdRng::seed_from_u64(number("QUIPU_CHAOS_SEED", first_seed()));
        (0..number("QUIPU_OPERATION_ROUNDS", 1)).for_each(|_| restore_a_shard_at_random(&mut random));
    }
}
