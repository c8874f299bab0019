//! Starting states for the searches of Paxos. An adoption needs logs that differ, and those lie too deep for an
//! exhaustive search from blank disks.
//!
//! Each state is reached by a scripted run of the real engines, with every invariant checked. The messages that are in
//! flight at the end of the script are lost.

use quipu_crypto::id::{Height, Slot};

use super::node::{Decides, Letter, Stimulus};
use super::system::{Network, State};

/// The state of three nodes in which a search begins. Unless stated otherwise, nodes 2 and 3 have given up their leader
/// and would promise a ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// No node has led yet.
    Blank,
    /// Node 1 leads term 1, and all nodes follow it and have its opening block.
    Settled,
    /// Node 1 leads term 1 and has committed two more blocks. Node 2 has them, but does not know that they are
    /// committed. Node 3 lacks them.
    Lagging,
    /// Follows `Lagging`: node 3 has adopted the first of the two blocks in ballot 2, and is still a candidate.
    HalfAdopted,
    /// Only node 1 has two more blocks of term 1, and it has stepped down. A candidate can get its promise, and a vote
    /// from the third node.
    Uncommitted,
    /// Node 1 has an uncommitted block of term 1, and no leader. At that height node 3, which leads term 2, has
    /// committed its opening block. Node 2 has that block, but does not know that it is committed.
    Divergent,
    /// Node 1 leads term 1. Nodes 1 and 2 have a joint block that replaces the voters with nodes 2 and 3. Node 3 lacks
    /// it, so it is not committed.
    Joint,
    /// Nodes 1 and 2 have committed the joint and the final block that remove node 3, which has neither. Node 1 has
    /// stepped down.
    Removed,
}

const ALL: &[u32] = &[1, 2, 3];

impl Start {
    /// Runs the script from `state`, in which the nodes have just completed their startup handshakes.
    pub(super) fn play<R: Decides>(self, network: &Network<R>, mut state: State<R>) -> State<R> {
        state.left.orderly = true;
        let mut script = Script { network, state };
        for slot in ALL {
            script.apply(*slot, &Stimulus::Tick).settle(ALL);
        }
        self.continue_script(&mut script);
        script.settle(&[]);
        script.state
    }

    fn continue_script<R: Decides>(self, script: &mut Script<'_, R>) {
        match self {
            Self::Blank => {}
            Self::Settled => script.apply(1, &Stimulus::Silence).settle(ALL),
            Self::Lagging => {
                Self::Settled.continue_script(script);
                // The leader does not announce the commit of a request with an even number.
                script.apply(1, &Stimulus::Submit(100)).apply(1, &Stimulus::Submit(102)).settle(&[1, 2]);
                script.time_out_alone(&[2, 3]);
            }
            Self::HalfAdopted => {
                Self::Lagging.continue_script(script);
                let has_first_block = |state: &State<R>| state.node(Slot(3)).status.tip.height == Height(2);
                script.apply(3, &Stimulus::Silence).run_until(&[2, 3], has_first_block);
            }
            Self::Uncommitted => {
                Self::Settled.continue_script(script);
                script.apply(1, &Stimulus::Submit(100)).apply(1, &Stimulus::Submit(102));
                script.time_out_alone(&[1, 1, 2, 3]);
            }
            Self::Divergent => {
                Self::Settled.continue_script(script);
                script.apply(1, &Stimulus::Submit(100)).time_out_alone(&[2]);
                let has_committed = |state: &State<R>| state.history.chain.len() == 2;
                script.apply(3, &Stimulus::Silence).run_until(&[2, 3], has_committed);
                script.time_out_alone(&[1, 1, 2]);
            }
            Self::Joint => {
                Self::Settled.continue_script(script);
                script.apply(1, &Stimulus::Change(&[2, 3])).settle(&[1, 2]);
                script.time_out_alone(&[2, 3]);
            }
            Self::Removed => {
                Self::Settled.continue_script(script);
                script.apply(1, &Stimulus::Change(&[1, 2])).settle(&[1, 2]);
                script.apply(1, &Stimulus::Certify).settle(&[1, 2]);
                script.time_out_alone(&[1, 1, 2, 3]);
            }
        }
    }
}

/// One run of an orderly network.
struct Script<'a, R: 'static> {
    network: &'a Network<R>,
    state: State<R>,
}

impl<R: Decides> Script<'_, R> {
    fn apply(&mut self, slot: u32, stimulus: &Stimulus) -> &mut Self {
        self.network.take(&mut self.state, Slot(slot), stimulus);
        self
    }

    /// Lets a silence pass at each of `slots` while all links are cut. A leader steps down at its second silence.
    fn time_out_alone(&mut self, slots: &[u32]) {
        for slot in slots {
            self.apply(*slot, &Stimulus::Silence).settle(&[]);
        }
    }

    /// Completes all writes and delivers all messages among the `connected` nodes. Other messages are lost.
    fn settle(&mut self, connected: &[u32]) {
        self.run_until(connected, |_| false);
    }

    /// Like `settle`, but stops once `is_done` and no write is pending.
    fn run_until(&mut self, connected: &[u32], is_done: impl Fn(&State<R>) -> bool) {
        loop {
            if let Some(slot) = self.state.nodes.iter().find(|node| node.has_writes()).map(|node| node.slot) {
                self.apply(slot.0, &Stimulus::Written);
                continue;
            }
            if is_done(&self.state) {
                return;
            }
            let Some(letter) = self.next_letter() else { return };
            if connected.contains(&letter.from.0) && connected.contains(&letter.to.0) {
                self.apply(letter.to.0, &Stimulus::Deliver(letter));
            }
        }
    }

    fn next_letter(&mut self) -> Option<&'static Letter> {
        let queues = [&mut self.state.heartbeats, &mut self.state.letters];
        Some(queues.into_iter().find(|queue| !queue.is_empty())?.remove(0))
    }
}
