//! The checks that apply to every scenario, besides its `expect` lines.
//!
//! - The contracts of each engine, which its host checks.
//! - The simulator's oracle, until the script invents a log or a message that no node produced.
//! - Paxos nodes elect a leader with Paxos messages, and do not fall back to Raft's.

use std::collections::BTreeMap;

use quipu_consensus::engine::EngineKind;
use quipu_consensus::message::Message;
use quipu_consensus::output::LogOperation;
use quipu_consensus::paxos::BallotRules;
use quipu_consensus::simulator::any_engine_host::AnyHostMessage;
use quipu_consensus::simulator::checkers::{InvariantResult, Oracle, SimNodeView, Violation};
use quipu_consensus::simulator::engine_host::HostMessage;
use quipu_consensus::simulator::process::{SimEffect, SimProcess};
use quipu_crypto::id::Slot;

use super::arguments::Arguments;
use super::{Block, Host, Node, Script};

/// What can make a scenario fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checks {
    /// Its `expect` lines, and the checks of this module.
    All,
    /// Only its `expect` lines. A mutant is played like this, so that the scenario itself must detect it.
    ExpectOnly,
}

/// Looks up the oracle's view of a node.
type Views<'a, 'b> = &'b dyn Fn(Slot) -> Option<SimNodeView<'a>>;

impl<R: BallotRules + Clone> Script<R> {
    /// Tells the oracle what a command is about to do outside the engines.
    pub(super) fn before_command(&mut self, command: &str, arguments: &Arguments<'_>) {
        match command {
            "disk" | "report" | "append" | "voted" | "accepted" | "refused" => self.oracle = None,
            "blank" | "tear" | "damage" => {
                let node = self.node(arguments.slot(0));
                let chain = Host::<R>::chain(&node.disk.durable).iter().map(|link| link.id);
                node.before_damage.get_or_insert(chain.collect());
            }
            _ => {}
        }
    }

    pub(super) fn check_start(&mut self, slot: Slot) {
        let before = self.node(slot).before_damage.take();
        self.check(slot, |oracle, node, _| {
            oracle.restarted(slot);
            before.map_or(Ok(()), |before| oracle.on_disk_fault(node, &before))
        });
    }

    pub(super) fn check_step(&mut self, slot: Slot) {
        self.check(slot, |oracle, node, views| oracle.after_step(node, views));
    }

    /// Checks a log that a write or a crash has changed.
    pub(super) fn check_log(&mut self, slot: Slot) {
        let term = Host::<R>::vote(&self.nodes[&slot].disk.view).term;
        self.check(slot, |oracle, node, _| oracle.after_write(slot, term, node.chain).map(drop));
    }

    pub(super) fn check_effect(&mut self, slot: Slot, effect: &SimEffect<AnyHostMessage, Vec<LogOperation<Block>>>) {
        match effect {
            SimEffect::Commit(upto) => {
                self.check(slot, |oracle, node, views| oracle.committed(node, *upto, views).map(drop));
            }
            SimEffect::Acknowledge(request, id) => {
                self.check(slot, |oracle, _, _| oracle.acknowledged(slot, *request, *id));
            }
            SimEffect::Broken(violation) => self.record_violation(violation),
            _ => {}
        }
    }

    pub(super) fn check_message(&mut self, from: Slot, to: Slot, message: &AnyHostMessage) {
        self.check(from, |oracle, node, _| oracle.on_send(node, to, Host::<R>::claim(message)));
        if let (Some(oracle), Some(message)) = (&mut self.oracle, Host::<R>::election_message(message)) {
            oracle.on_election_message(from, message);
        }
        let is_raft_election = match message {
            AnyHostMessage::Shared(HostMessage::Engine(Message::PreVote(_))) => true,
            // The target of a leadership transfer has the whole log, so on both engines it only asks for votes.
            AnyHostMessage::Shared(HostMessage::Engine(Message::RequestVote(request))) => !request.transfer,
            _ => false,
        };
        if is_raft_election && [from, to].iter().all(|slot| self.nodes[slot].engine == EngineKind::Paxos) {
            self.violation.get_or_insert(format!("{from} uses Raft's election with {to}, but both run Paxos"));
        }
    }

    fn check(
        &mut self,
        slot: Slot,
        check: impl for<'a> FnOnce(&mut Oracle, SimNodeView<'a>, Views<'a, '_>) -> InvariantResult,
    ) {
        let nodes = &self.nodes;
        if let (Some(oracle), Some(node)) = (&mut self.oracle, view(nodes, slot))
            && let Err(violation) = check(oracle, node, &|slot| view(nodes, slot))
        {
            self.record_violation(&violation);
        }
    }

    fn record_violation(&mut self, violation: &Violation) {
        self.violation.get_or_insert(format!("violates {}: {}", violation.invariant, violation.detail));
    }
}

fn view<R: BallotRules + Clone>(nodes: &BTreeMap<Slot, Node<R>>, slot: Slot) -> Option<SimNodeView<'_>> {
    let node = nodes.get(&slot)?;
    Some(SimNodeView {
        slot,
        status: node.status.as_ref(),
        chain: Host::<R>::chain(&node.disk.view),
        durable: Host::<R>::chain(&node.disk.durable),
        vote: Host::<R>::vote(&node.disk.durable),
        starts: Host::<R>::starts(&node.disk.durable),
    })
}
