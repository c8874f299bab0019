//! Ring maintenance: Zave's operations stabilise and rectify.
//!
//! A peer stabilises by sending [`Request::Notify`] to its first successor, so one round trip both reads the
//! successor's neighbours and makes it rectify. A peer whose neighbours have changed prompts its predecessor to
//! stabilise, so that a change spreads in round trips instead of intervals.

use super::{Chord, Purpose};
use crate::message::{Request, Response};
use crate::position::Contact;
use crate::rules::Rules;

impl<C: Contact, R: Rules> Chord<C, R> {
    /// Asks the candidate if there is one, and otherwise the first successor if that is due.
    pub(super) fn start_stabilising(&mut self) {
        if self.is_pending(&Purpose::Stabilise) {
            return;
        }
        if let Some(candidate) = self.candidate.take().filter(|peer| self.is_before_successor(peer)) {
            self.rules.on_candidate(&mut self.successors, &candidate);
            self.send(candidate, Request::Notify, Purpose::Stabilise);
        } else if std::mem::take(&mut self.is_stabilise_due) {
            match self.successors.first().cloned() {
                Some(successor) => self.send(successor, Request::Notify, Purpose::Stabilise),
                None => self.rejoin(),
            }
        }
    }

    /// Adopts the responder as the first successor, followed by its list. These are Zave's steps
    /// `StabilizeFromSuccessor` and, if the responder was a candidate, `StabilizeFromPredecessor`.
    pub(super) fn stabilise_from(&mut self, response: Response<C>) {
        let own = self.position();
        let distance = |peer: &C| own.distance_to(peer.position());
        let first = distance(&response.own);
        let mut list = response.successors;
        let reported = list.len();
        // On a small ring the responder's list comes round to this peer, and is cut there.
        list.retain(|peer| distance(peer) > first);
        let is_complete = list.len() < reported;
        list.push(response.own);
        list.sort_by_key(distance);
        list.dedup_by_key(|peer| peer.position());
        if !is_complete {
            // A successor that has just restarted knows few peers or none. That is no reason to forget the others.
            let last = list.last().map_or(first, distance);
            list.extend(self.successors.iter().filter(|peer| distance(peer) > last).cloned());
        }
        list.truncate(self.rules.list_length());
        if let Some(replaced) = self.successors.first().filter(|old| distance(old) != first) {
            // While rings form or merge, this may be the only link to another ring.
            self.hints.add(replaced.clone(), 1);
        }
        self.is_list_changed |= list != self.successors;
        self.successors = list;
        if let Some(predecessor) = response.predecessor {
            self.propose_successor(predecessor);
        }
    }

    /// Makes `peer` the candidate, if it lies before the first successor and before any other candidate.
    pub(super) fn propose_successor(&mut self, peer: C) {
        let is_before = |other: &C| peer.position().is_between(self.position(), other.position());
        if self.is_before_successor(&peer) && self.candidate.as_ref().is_none_or(is_before) {
            self.candidate = Some(peer);
        }
    }

    pub(super) fn is_before_successor(&self, peer: &C) -> bool {
        let successor = self.successors.first().unwrap_or(&self.own);
        peer.position().is_between(self.position(), successor.position())
    }

    /// Zave's `Rectify`: a notifier replaces the predecessor at once if it is nearer, and otherwise if that is dead.
    pub(super) fn rectify(&mut self, notifier: &C) {
        let own = self.position();
        let is_nearer = |other: &C| notifier.position().is_between(other.position(), own);
        if self.predecessor.as_ref().is_none_or(is_nearer) {
            self.displaced = self.predecessor.replace(notifier.clone());
        } else if self.predecessor.as_ref() != Some(notifier) && self.claimant.as_ref().is_none_or(is_nearer) {
            self.claimant = Some(notifier.clone());
        }
        // A lone peer has just learnt of a ring.
        self.is_stabilise_due |= self.successors.is_empty();
    }

    /// Asks the predecessor if another peer claims its place, or if it should copy a changed successor list.
    pub(super) fn start_checking_predecessor(&mut self) {
        if !self.is_pending(&Purpose::Prompt)
            && let Some(displaced) = self.displaced.take()
        {
            self.send(displaced, Request::Neighbours, Purpose::Prompt);
        }
        let has_news = self.is_list_changed && !self.is_pending(&Purpose::Stabilise);
        if (has_news || self.claimant.is_some()) && !self.is_pending(&Purpose::CheckPredecessor) {
            self.is_list_changed &= !has_news;
            if let Some(predecessor) = self.predecessor.clone() {
                self.send(predecessor, Request::Neighbours, Purpose::CheckPredecessor);
            }
        }
    }
}
