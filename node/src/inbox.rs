//! Keeps what comes to the loop, and how the loop waits for it.
//!
//! Invariant: who waits, sleeps. Crossbeam's `recv` and `ready` first yield the processor a few times; where threads
//! outnumber cores they then hand it to each other, in the way of those that have work. Its `select` does not, nor do
//! the standard library's channels, on which the other threads on a transaction's way wait.

use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Select};
use quipu_ledger::membership::SignedRequest;
use tokio::sync::oneshot;

use crate::evidence::equivocation::Suspicion;
use crate::limits::EVENTS_AT_ONCE;
use crate::mempool::admission::Admitted;
use crate::protocol::responder::Reply;
use crate::replica::{Event, ExecutedBlock};

/// Something for the loop.
#[derive(Debug)]
pub enum RunEvent {
    /// For the replica as it is.
    Replica(Event),
    /// A block was executed.
    Executed {
        /// What came of it.
        block: ExecutedBlock,
        /// When.
        since: Instant,
    },
    /// A client's read; answered with whether it is confirmed.
    Read(oneshot::Sender<bool>),
    /// A request for a change of membership.
    Change {
        /// What is asked for.
        request: Box<SignedRequest>,
        /// The way back.
        reply: Reply,
    },
    /// A peer may have lied.
    Suspicion(Suspicion),
    /// Something broke that the node cannot go on without.
    Broken(String),
    /// Hand over, then end like this.
    Stop(Ended),
}

/// What comes to the loop.
pub struct Inbox {
    /// From the peers, the disk, the executor and the readers. Leadership hangs on it, so it goes first.
    pub events: Receiver<RunEvent>,
    /// From admission; taken one batch a turn, and while the replica has few only.
    pub admitted: Receiver<Admitted>,
}

/// What the loop takes in one turn.
#[derive(Debug, Default)]
pub(crate) struct Mail {
    /// In the order in which they came; at most [`EVENTS_AT_ONCE`].
    pub(crate) events: Vec<RunEvent>,
    pub(crate) admitted: Option<Admitted>,
}

impl Inbox {
    /// Sleeps until something comes, for `patience` at the most, and takes what is there by then: transactions only
    /// `with_transactions`. None where nobody is left who could send an event.
    pub(crate) fn wait(&self, patience: Duration, with_transactions: bool) -> Option<Mail> {
        let mut either = Select::new();
        let event = either.recv(&self.events);
        if with_transactions {
            either.recv(&self.admitted);
        }
        let mut mail = Mail::default();
        match either.select_timeout(patience) {
            Ok(first) if first.index() == event => mail.events.push(first.recv(&self.events).ok()?),
            // An admitter that is gone says so by an event.
            Ok(first) => mail.admitted = first.recv(&self.admitted).ok(),
            Err(_time_is_up) => {}
        }
        let room = EVENTS_AT_ONCE.saturating_sub(mail.events.len());
        mail.events.extend(self.events.try_iter().take(room));
        if with_transactions && mail.admitted.is_none() {
            mail.admitted = self.admitted.try_recv().ok();
        }
        Some(mail)
    }
}

/// How a node ended that did not break.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It was told to.
    Stopped,
    /// It is to be started again at once: the network knows it by its next key.
    BeginsAgain,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_events_nor_transactions_keep_the_others_out_and_none_is_lost() {
        let ((tell, events), (admit, admitted)) = (crossbeam_channel::unbounded(), crossbeam_channel::unbounded());
        let inbox = Inbox { events, admitted };
        // Which of the two ends the sleep is left to chance: enough turns to meet both.
        let turns = 40;
        let reasons = || (0..(turns + 1) * EVENTS_AT_ONCE).map(|number| number.to_string());
        reasons().for_each(|reason| tell.send(RunEvent::Broken(reason)).unwrap());
        for _ in 0..turns {
            let (transactions, since) = (Vec::new(), Instant::now());
            admit.send(Admitted { transactions, since }).unwrap();
        }
        let mut expected = reasons();
        for turn in 0..=turns {
            let with_transactions = turn > 0;
            let mail = inbox.wait(Duration::ZERO, with_transactions).unwrap();
            assert_eq!(mail.admitted.is_some(), with_transactions, "turn {turn}");
            assert_eq!(mail.events.len(), EVENTS_AT_ONCE, "turn {turn}");
            for (event, expected) in mail.events.into_iter().zip(&mut expected) {
                assert!(matches!(event, RunEvent::Broken(reason) if reason == expected));
            }
        }
        assert!(inbox.wait(Duration::ZERO, true).unwrap().events.is_empty());
        drop(tell);
        assert!(inbox.wait(Duration::ZERO, true).is_none());
    }
}
