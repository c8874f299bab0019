//! What a leader does in time. R-13 it sends again what seems lost; R-16 it passes over what a node shows to have that
//! acknowledges nothing; V-12 it takes blocks again after a transfer, however often one is asked for; D-9 it goes
//! where its own disk stays behind; P-6 it stays where a quorum gets on; R-7 it holds nothing new back where all that
//! was sent has arrived.

use std::collections::BTreeMap;

use quipu_crypto::id::{Height, Slot, Term};

use super::{Cause, Step, Verdict, broken};
use crate::engine::Role;
use crate::input::Tick;
use crate::message::{Message, Rejected};
use crate::output::Output;
use crate::quorum;

/// A leadership, seen from outside.
#[derive(Clone, Debug, Default)]
pub(super) struct Leading {
    term: Term,
    peers: BTreeMap<Slot, Peer>,
    /// How many questions to its store are open.
    reads: usize,
    /// Since when the others have had committed what its own disk has not, while it took blocks.
    behind: Option<Tick>,
    /// When it last took a step.
    looked: Tick,
    /// Since when it has taken no block though nothing waits for its commit.
    idle: Option<Tick>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// Whether it acknowledges at all.
    acknowledges: bool,
    matched: Height,
    /// When that last rose.
    rose: Option<Tick>,
    /// Since when something has been on its way, and nothing was acknowledged.
    waits: Option<Tick>,
    /// Whether blocks were sent, or asked of the store for whomever, and no answer has shown since that it got further.
    sent: bool,
}

impl Leading {
    /// `takes` tells whether the engine would take a block now, `full` whether its disk has no room for one.
    pub(super) fn judge(&mut self, step: &Step<'_>, takes: bool, full: bool) -> Verdict {
        let asked = |output: &&Output<_>| matches!(output, Output::Fetch { .. });
        let answered = usize::from(matches!(step.cause, Cause::Loaded));
        self.reads = self.reads.saturating_sub(answered);
        self.reads = self.reads.saturating_add(step.outputs.iter().filter(asked).count());
        if step.after.role != Role::Leader {
            let gone = step.before.role == Role::Leader && step.before.term == step.after.term;
            return if gone { self.goes_for_a_reason(step) } else { Ok(()) };
        }
        if self.term != step.after.term {
            let (term, reads) = (step.after.term, self.reads);
            *self = Self {
                term,
                reads,
                ..Self::default()
            };
        }
        self.look(step, takes, full);
        self.holds_nothing_back(step)?;
        match step.cause {
            Cause::Tick => self.loses_no_time(step),
            Cause::Rejected(from, refusal, true) => self.passes_over_what_is_shown(step, *from, refusal),
            _ => Ok(()),
        }
    }

    /// Whoever recovers acknowledges nothing, and tells by a refusal what it has.
    fn passes_over_what_is_shown(&self, step: &Step<'_>, from: Slot, refusal: &Rejected) -> Verdict {
        let acknowledges = self.peers.get(&from).is_some_and(|peer| peer.acknowledges);
        let shown = refusal.tip.height;
        let tells = refusal.term == self.term && shown >= refusal.previous && !acknowledges;
        let next = step.after.peers.get(&from).map(|peer| peer.next);
        match next.filter(|next| tells && *next <= shown) {
            Some(next) => broken("R-16", format!("{from} shows {shown}, and is sent {next}")),
            None => Ok(()),
        }
    }

    fn look(&mut self, step: &Step<'_>, takes: bool, full: bool) {
        let (now, status) = (step.now, step.after);
        // A clock that leaps, or stood still, says nothing of how long anything took.
        let leaps = now.since(self.looked) > step.settings.election_max_ms;
        self.looked = now;
        self.peers.retain(|slot, _| status.peers.contains_key(slot));
        for (slot, found) in &status.peers {
            let peer = self.peers.entry(*slot).or_default();
            peer.acknowledges |= matches!(step.cause, Cause::Accepted(from, _) if from == slot);
            if found.matched > peer.matched {
                peer.rose = Some(now);
            }
            let same = found.matched == peer.matched && found.in_flight > 0 && !leaps;
            peer.waits = if same { peer.waits.or(Some(now)) } else { None };
            peer.matched = found.matched;
        }
        let behind = status.durable.height < status.commit.height && takes && !leaps;
        self.behind = self.behind.or(Some(now)).filter(|_| behind);
        let idle = status.tip == status.commit && !takes && !full && step.members.votes(status.slot);
        self.idle = self.idle.or(Some(now)).filter(|_| idle && !leaps);
    }

    /// An answer after which nothing is on its way any more brings on what is still lacking, or another question.
    fn holds_nothing_back(&mut self, step: &Step<'_>) -> Verdict {
        if let Cause::Accepted(from, _) | Cause::Rejected(from, ..) = step.cause {
            self.goes_on_with(*from, step)?;
        }
        for output in step.outputs {
            match output {
                Output::Fetch { .. } => self.peers.values_mut().for_each(|peer| peer.sent = true),
                Output::Send {
                    to,
                    message: Message::Append(append),
                    ..
                } if !append.blocks.is_empty() => {
                    self.peers.entry(*to).and_modify(|peer| peer.sent = true);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn goes_on_with(&mut self, from: Slot, step: &Step<'_>) -> Verdict {
        let (before, after) = (step.before.peers.get(&from), step.after.peers.get(&from));
        let (Some(peer), Some(before), Some(after)) = (self.peers.get_mut(&from), before, after) else {
            return Ok(());
        };
        let answers = match step.cause {
            Cause::Accepted(_, term) => *term == self.term,
            Cause::Rejected(_, refusal, held) => {
                let asked = before.next.previous() == Some(refusal.previous);
                *held && asked && refusal.term == self.term && !peer.acknowledges
            }
            _ => false,
        };
        if !answers {
            return Ok(());
        }
        peer.sent &= after.matched <= before.matched && after.next <= before.next;
        let lacks = after.next <= step.after.tip.height && after.in_flight == 0;
        let asked = step
            .said()
            .any(|(to, message)| to == from && matches!(message, Message::Append(_)));
        if lacks && !peer.sent && !asked && self.reads == 0 {
            let next = after.next;
            return broken(
                "R-7",
                format!("{from} has got all that it was sent, and waits for {next}"),
            );
        }
        Ok(())
    }

    fn loses_no_time(&self, step: &Step<'_>) -> Verdict {
        let (now, longest) = (step.now, step.settings.election_max_ms);
        let lost = |peer: &Peer| peer.waits.is_some_and(|since| now.since(since) > longest);
        if let Some((slot, _)) = self.peers.iter().find(|(_, peer)| lost(peer)) {
            return broken(
                "R-13",
                format!("what is on its way to {slot} is lost, and not sent again"),
            );
        }
        let limit = longest.saturating_mul(3);
        if self.idle.is_some_and(|since| now.since(since) > limit) {
            return broken("V-12", format!("it has taken no block for {limit} ms"));
        }
        let limit = step.settings.stall_ms.saturating_mul(2).saturating_add(longest);
        if self.behind.is_some_and(|since| now.since(since) > limit) {
            let detail = format!("for {limit} ms the others have had what its own disk has not");
            return broken("D-9", detail);
        }
        Ok(())
    }

    /// By its own clock a leader goes where nobody answers it, or nothing gets through to a quorum.
    fn goes_for_a_reason(&self, step: &Step<'_>) -> Verdict {
        let lately = |slot: Slot| {
            let rose = self.peers.get(&slot).and_then(|peer| peer.rose);
            rose.is_some_and(|rose| step.now.since(rose) < step.settings.election_min_ms)
        };
        let own = step.after.slot;
        let gets_on = quorum::reached(step.members, |slot| slot == own || lately(slot));
        if gets_on && matches!(step.cause, Cause::Tick) {
            return broken("P-6", "it gives way though a quorum gets on".to_owned());
        }
        Ok(())
    }
}
