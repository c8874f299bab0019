//! The `expect` command: assertions that must hold even when the transcript is regenerated.

use quipu_consensus::paxos::BallotRules;
use quipu_consensus::simulator::process::SimProcess;
use quipu_crypto::id::Slot;

use super::arguments::Arguments;
use super::{Host, Script, show};

impl<R: BallotRules + Clone> Script<R> {
    /// expect said TEXT, expect unsaid TEXT: whether a line that followed the last command has that text.
    pub(super) fn heard(&self, how: &str, text: &str) -> Result<(), String> {
        let line = self.followed.iter().find(|line| line.contains(text));
        match (how, line) {
            ("said", Some(_)) | ("unsaid", None) => Ok(()),
            ("said", None) => Err("nothing like this followed".to_owned()),
            _ => Err("it followed".to_owned()),
        }
    }

    /// `expect N ...` checks node N, `expect any ...` at least one node, and `expect none ...` that no node matches.
    pub(super) fn expected(&self, arguments: &Arguments<'_>) -> Result<(), String> {
        let all = || self.nodes.keys().map(|slot| self.expect(*slot, arguments));
        match arguments.plain[0] {
            "any" if all().any(|found| found.is_ok()) => Ok(()),
            "none" if !all().any(|found| found.is_ok()) => Ok(()),
            "any" => Err("it is so of none".to_owned()),
            "none" => Err("it is so of one".to_owned()),
            _ => self.expect(arguments.slot(0), arguments),
        }
    }

    /// expect N role=R term=T leader=M vote=M tip=H@T durable=H@T commit=H membership=H retired=H peer=M:H:K
    /// near=M:MS kept=H: each must be so; `vote` is that on disk; `peer` what a leader knows of M, matched height and
    /// next; `near` for how long M has been near; `kept` the first block in memory.
    fn expect(&self, slot: Slot, arguments: &Arguments<'_>) -> Result<(), String> {
        let node = &self.nodes[&slot];
        let vote = Host::<R>::vote(&node.disk.durable);
        let Some(process) = &node.process else {
            return if arguments.value("role") == Some("Halted") { Ok(()) } else { Err("it is down".to_owned()) };
        };
        let status = process.status();
        for (name, wanted) in &arguments.named {
            let found = match *name {
                "role" => format!("{:?}", status.role),
                "term" => status.term.to_string(),
                "leader" => status.leader.map_or("nobody".to_owned(), |slot| slot.to_string()),
                "vote" => vote.voted_for.map_or("nobody".to_owned(), |slot| slot.to_string()),
                "tip" => show::id(status.tip),
                "durable" => show::id(status.durable),
                "commit" => status.commit.height.to_string(),
                "membership" => status.membership.to_string(),
                "retired" => status.retired.map_or("no".to_owned(), |height| height.to_string()),
                "kept" => process.first_kept().map_or("nothing".to_owned(), |height| height.to_string()),
                "peer" | "near" => {
                    let slot = Slot(wanted.split(':').next().unwrap().parse().unwrap());
                    let Some(peer) = status.peers.get(&slot) else {
                        return Err(format!("{slot} is not among its peers"));
                    };
                    if *name == "peer" {
                        format!("{slot}:{}:{}", peer.matched, peer.next)
                    } else {
                        let since = peer.near_since;
                        let lasts = since.map_or("no".to_owned(), |since| (self.now - since.0).to_string());
                        format!("{slot}:{lasts}")
                    }
                }
                other => return Err(format!("nothing is called {other}")),
            };
            if found != *wanted {
                return Err(format!("{name} is {found}"));
            }
        }
        Ok(())
    }
}
