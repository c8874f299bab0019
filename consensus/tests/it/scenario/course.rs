//! The `run MS` command, which advances time. Processes that are not paused tick every 10 ms, messages arrive unless
//! their link is cut, and disks sync unless they are slow. The transcript records only roles, terms, commits and
//! responses to clients, each with the time since the command.

use quipu_consensus::paxos::BallotRules;
use quipu_consensus::simulator::process::ProcessEvent;
use quipu_crypto::id::Slot;

use super::Script;

/// Between two ticks of a process.
const TICK_MS: u64 = 10;

impl<R: BallotRules + Clone> Script<R> {
    pub(super) fn run(&mut self, ms: u64) {
        let begun = self.now;
        self.running_since = Some(begun);
        while self.now - begun < ms {
            self.now += TICK_MS;
            let awake: Vec<Slot> = self.nodes.keys().copied().filter(|slot| !self.paused.contains(slot)).collect();
            awake.into_iter().for_each(|slot| self.event(slot, ProcessEvent::Tick));
            self.deliver_all();
        }
        self.running_since = None;
    }

    /// Records a line that appears in the transcript even during a `run`.
    pub(super) fn mark(&mut self, text: &str) {
        match self.running_since {
            _ if self.quiet => {}
            Some(begun) => self.said.push(format!("after {} ms: {text}", self.now - begun)),
            None => self.said.push(text.to_owned()),
        }
    }
}
