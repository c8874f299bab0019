//! Limits on how far one peer can advance this node's term or start number, so that it cannot exhaust them.
//!
//! A term at most [`MAX_JUMP`] ahead of the local term is accepted. A higher term is accepted only if a majority of the
//! other voters have reported one as high. Each jump costs an fsync, so a single peer would need about 2^32 of them to
//! reach the last term. A node that was away while the term advanced further still catches up once enough voters
//! respond. A fixed upper bound would instead stop all elections once it was reached.
//!
//! A dishonest peer can make one honest voter jump several times, out of the others' reach. If they then lack a leader
//! for `stall_ms`, they follow that voter by [`MAX_CATCH_UP`], and again after each further `stall_ms`.
//!
//! Rule numbers such as D-10 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::id::{Slot, Term};

use super::safety::Rules;
use super::state::{RoleState, SharedCore};
use crate::block::Block;
use crate::input::Tick;
use crate::message::{Message, Welcome};
use crate::quorum;

/// The largest increase that one peer can cause. It exceeds a year of 100 elections or restarts per second.
const MAX_JUMP: u64 = 1 << 32;
/// About as many jumps as a peer can cause in `stall_ms`, so catching up takes about as long as the peer has lied.
const MAX_CATCH_UP: u64 = MAX_JUMP << 12;

/// The highest values beyond the jump limit that each peer has reported: its own term, and this node's start number.
#[derive(Clone, Debug, Default)]
pub(crate) struct TermLimiter {
    terms: BTreeMap<Slot, Term>,
    starts: BTreeMap<Slot, u64>,
    /// When this node last jumped towards a term that it did not accept.
    jumped_at: Option<Tick>,
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Whether the terms in `message` are plausible. The caller drops the message otherwise.
    pub(super) fn are_message_terms_plausible(&mut self, from: Slot, message: &Message<B>) -> bool {
        let (sender_term, highest_term) = message_terms(message);
        self.are_terms_plausible(from, sender_term, highest_term)
    }

    /// Whether it is plausible that the peer `from` is in `term`, or campaigns for it.
    pub(crate) fn is_term_plausible(&mut self, from: Slot, term: Term) -> bool {
        self.are_terms_plausible(from, term, term)
    }

    /// Whether the terms and the start number in `welcome` are so close that a single peer may report them.
    pub(super) fn is_within_one_jump(&self, welcome: &Welcome) -> bool {
        welcome.term.max(welcome.remembered.vote) <= self.vote.term.plus(MAX_JUMP)
            && welcome.remembered.start <= self.start.saturating_add(MAX_JUMP)
    }

    fn are_terms_plausible(&mut self, from: Slot, sender_term: Term, highest_term: Term) -> bool {
        let limit = self.vote.term.plus(MAX_JUMP);
        if sender_term > limit {
            let reported = self.term_limiter.terms.entry(from).or_default();
            *reported = sender_term.max(*reported);
        }
        let others = self.membership.other_voters(self.slot).into_iter().collect();
        let reported_as_high =
            |slot: Slot| self.term_limiter.terms.get(&slot).is_some_and(|reported| *reported >= highest_term);
        let reported_by_majority = quorum::is_majority(&others, reported_as_high);
        let is_plausible = self.rules.hears_term(highest_term, limit, reported_by_majority);
        // The message is still dropped, but a node without a leader moves towards a voter's term (see `MAX_CATCH_UP`).
        if !is_plausible && sender_term > limit && self.membership.is_voter(from) && self.is_jump_due() {
            self.term_limiter.jumped_at = Some(self.now);
            self.become_follower(sender_term.min(self.vote.term.plus(MAX_CATCH_UP)), None);
        }
        is_plausible
    }

    fn is_jump_due(&self) -> bool {
        let mut events = self.term_limiter.jumped_at.into_iter().chain([self.last_leader_append]);
        matches!(self.role_state, RoleState::PreCandidate(_))
            && events.all(|at| self.now.since(at) >= self.settings.stall_ms)
    }

    /// Whether it is plausible that this node once had the start number `start`, as `from` reports. The node
    /// continues above any number that it accepts, and once the numbers are exhausted it can no longer detect an old
    /// copy of its disk (D-10).
    pub(super) fn is_start_plausible(&mut self, from: Slot, start: u64) -> bool {
        let limit = self.start.saturating_add(MAX_JUMP);
        if start > limit {
            let reported = self.term_limiter.starts.entry(from).or_default();
            *reported = start.max(*reported);
        }
        let others = self.membership.other_voters(self.slot).into_iter().collect();
        let reported_as_high =
            |slot: Slot| self.term_limiter.starts.get(&slot).is_some_and(|reported| *reported >= start);
        let reported_by_majority = quorum::is_majority(&others, reported_as_high);
        self.rules.hears_start(start, limit, reported_by_majority)
    }
}

/// Returns the term that the sender is in or campaigns for, and the highest term to which the message can move the
/// receiver.
fn message_terms<B: Block>(message: &Message<B>) -> (Term, Term) {
    let term = match message {
        Message::Append(append) => append.term,
        Message::Accepted(ack) => ack.term,
        Message::Rejected(rejection) => rejection.term,
        Message::PreVote(request) | Message::RequestVote(request) => request.term,
        Message::PreVoteAnswer(response) | Message::VoteAnswer(response) => response.term,
        // A `Hello` never moves the receiver's term, but the sender's term still counts towards the majority.
        Message::Hello(hello) => return (hello.term, Term::ZERO),
        Message::Welcome(welcome) => return (welcome.term, welcome.remembered.vote.max(welcome.term)),
        Message::TimeoutNow(timeout_now) => timeout_now.term,
        Message::Want(_) | Message::Found(_) => Term::ZERO,
    };
    (term, term)
}
