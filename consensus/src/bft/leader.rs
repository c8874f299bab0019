//! The candidate and the leader: counting votes, proposing blocks, and turning signatures into certificates.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::commit_notices::CommitNotices;
use super::{Bft, BftBlock, BftRules, WINDOW};
use crate::bft_message::{BftMessage, Branch, Phase, QuorumCertificate, Signed, Vote, VoterSignature};
use crate::block::Configuration;
use crate::engine::{AllowedChange, Proposal};
use crate::output::{Halt, Output, RoleChange};

/// The state of a leader.
#[derive(Debug)]
pub(super) struct Leadership {
    /// The parent of the opening block.
    since: Height,
    /// The signatures of the uncommitted blocks of this term.
    signatures: BTreeMap<(Height, Phase), BTreeMap<Slot, Vec<VoterSignature>>>,
    /// The highest block that each voter has signed, in time or not.
    last_signed: BTreeMap<Slot, Height>,
    pub(super) notices: CommitNotices,
}

/// The voter whose turn it is to open `term`, if `members` is the committed membership. Voters take turns in the order
/// of their slots.
#[must_use]
pub fn candidate(members: &Configuration, term: Term) -> Option<Slot> {
    let turn = term.get().checked_rem(u64::try_from(members.voters.len()).ok()?)?;
    members.voters.iter().nth(usize::try_from(turn).ok()?).copied()
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// The node that is to open the current term. A node that has voted stays with its choice.
    pub(super) fn candidate(&self) -> Option<Slot> {
        // A membership block that commits during the election can change whose turn it is, but S1 allows one candidate.
        self.vote.voted_for.or_else(|| candidate(self.members_at(self.commit), self.vote.term))
    }

    pub(super) fn leader_or_candidate(&self) -> Option<Slot> {
        if self.is_term_opened() { self.leader } else { self.candidate() }
    }

    /// Whether `lock` passes from the candidate to this node, or from a voter to this node as the candidate. The
    /// candidate takes one lock from each voter: one that the voter's status names in the current term.
    pub(super) fn is_from_election(&self, from: Slot, lock: BlockId) -> bool {
        let term = self.vote.term;
        if self.candidate() != Some(self.slot) {
            return self.candidate() == Some(from);
        }
        self.membership.may_still_vote(from)
            && self.peers.get(&from).is_some_and(|peer| peer.gave_lock_in < term)
            && self.status_of(from).is_some_and(|status| (status.term, status.lock) == (term, lock))
    }

    pub(super) fn on_lock_from(&mut self, from: Slot) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.gave_lock_in = self.vote.term;
        }
    }

    /// Becomes the leader if a quorum, with this node in it, has voted for this node's lock (S1).
    pub(super) fn count_votes(&mut self) {
        let term = self.vote.term;
        let lock = self.lock.block;
        let counts = |vote: &&Vote| (vote.term, vote.last) == (term, lock);
        let is_candidate = !self.is_term_opened() && self.leadership.is_none() && self.candidate() == Some(self.slot);
        let is_fit = self.may_campaign && self.may_append && self.rules.may_lead(term, self.first_term);
        if !is_candidate || !is_fit || self.own_vote().filter(counts).is_none() {
            return;
        }
        // The opening block will follow the lock, so the voters at the lock decide, not those at the tip.
        let members = self.members_at(lock);
        let voters = self.peers.iter().filter(|(slot, _)| members.is_voter(**slot));
        let votes: BTreeMap<_, _> = voters
            .filter_map(|(slot, peer)| Some((*slot, peer.vote.as_ref().filter(counts)?.signature.clone())))
            .collect();
        if !self.rules.is_quorum(members, &|slot| slot == self.slot || votes.contains_key(&slot)) {
            return;
        }
        self.truncate(lock.height.next());
        self.pending = Default::default();
        self.leadership = Some(Leadership {
            since: lock.height,
            signatures: BTreeMap::new(),
            last_signed: BTreeMap::new(),
            notices: CommitNotices::default(),
        });
        // Only this function reports a leader, because the host needs the votes. `report_role` must see no change.
        self.reported = self.standing();
        let votes = votes.into_iter().collect();
        self.effects.push(Output::Role(RoleChange::Leader { term, votes }));
    }

    pub(super) fn next_proposal(&self) -> Option<Proposal> {
        self.leadership.as_ref()?;
        let parent = self.log.tip();
        let opening = !self.is_term_opened();
        // `<`, because the new block is one above `parent`, and may be at most `WINDOW` above the certificate.
        let has_room = self.has_room() && parent.height.since(self.certified.block.height) < WINDOW;
        let change = if !self.membership.is_committed() || self.commit.term < self.vote.term {
            AllowedChange::None
        } else if self.membership.configuration().is_joint() {
            AllowedChange::Final
        } else {
            AllowedChange::Joint
        };
        (self.membership.is_voter(self.slot) && (opening || has_room)).then(|| Proposal {
            term: self.vote.term,
            parent,
            opening,
            membership: self.membership.height(),
            change,
        })
    }

    /// Appends a block that the host has built, and sends it without waiting for the disk (see S6).
    pub(super) fn on_own_block(&mut self, block: B, awaited_by: BTreeSet<Slot>) {
        let fits = |proposal: Proposal| {
            (proposal.term, proposal.opening) == (block.id().term, block.is_opening())
                && block.configuration().is_none_or(|next| self.membership.is_valid_change(proposal.change, &next))
        };
        if !self.next_proposal().is_some_and(fits) || !self.log.can_append(&block) {
            self.halt = Some(Halt::Invariant("a proposed block matches the engine's proposal"));
            return;
        }
        // The lock is the opening block's parent, and a voter needs its certificate to accept the block (S4 c).
        let parent = (block.is_opening() && !self.lock.signatures.is_empty()).then(|| self.lock.clone());
        let proposal =
            BftMessage::Propose(Branch { blocks: vec![block.clone()], certificates: parent.into_iter().collect() });
        self.broadcast(self.followers(), &proposal);
        self.record_proposal(&block, awaited_by);
        self.switch_to(vec![block]);
    }

    /// Counts a voter's signatures, and sends the certificate if they complete one.
    pub(super) fn on_signed(&mut self, from: Slot, signed: Signed) {
        let Signed { phase, block, .. } = signed;
        let is_proposed = block.term == self.vote.term && self.has(block);
        let is_needed = self.lacks_certificate(phase, block) && !signed.signatures.is_empty();
        let Some(leadership) = self.leadership.as_mut().filter(|_| is_proposed) else {
            return;
        };
        let last_signed = leadership.last_signed.entry(from).or_default();
        *last_signed = block.height.max(*last_signed);
        let members = self.membership.at(block.height);
        let Some((_, members)) = members.filter(|(_, members)| is_needed && members.is_voter(from)) else {
            return;
        };
        leadership.signatures.retain(|(height, _), _| *height > self.commit.height);
        let collected = leadership.signatures.entry((block.height, phase)).or_default();
        collected.insert(from, signed.signatures);
        if !self.rules.is_quorum(members, &|slot| collected.contains_key(&slot)) {
            return;
        }
        let signatures = collected.values().flatten().copied().collect();
        // A certificate does not wait for the slowest voters. So a voter counts as missing only if its signatures lag
        // by more than a window.
        for voter in members.voters.iter().filter(|_| phase == Phase::Commit) {
            let last_signed = leadership.last_signed.get(voter).unwrap_or(&leadership.since);
            let missing = self.counters.missing_signatures.entry(*voter).or_default();
            *missing = missing.saturating_add(u64::from(block.height.since(*last_signed) > WINDOW));
        }
        let certificate = QuorumCertificate { phase, block, signatures };
        // Choose the recipients first, so that a node gets the certificate that commits its removal, and no later one.
        let mut members = self.connected();
        members.retain(|peer| self.is_member(*peer));
        if phase == Phase::Commit {
            self.postpone_commit_notices(block.height, &mut members);
        }
        self.take_certificate(&certificate, &mut Vec::new());
        self.broadcast(members, &BftMessage::Certified(certificate));
    }
}
