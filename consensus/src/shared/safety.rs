//! The safety-critical decisions that both engines share, one overridable method each.
//!
//! Each default implementation is the correct rule, and [`RaftRules`] overrides none. The tests define mutants that
//! each override one method, to show that some test fails without that rule. The codes in the comments are defined in
//! `docs/consensus.md`.

use std::cmp::Ordering;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};

use crate::block::Configuration;
use crate::input::{PersistSeq, SessionId};
use crate::output::VoteRecord;
use crate::quorum;

/// The decision points of the engine. The default methods are the production rules, and only test mutants override
/// them.
pub trait Rules {
    /// Whether the candidate's log is at least as up to date as the voter's, comparing term and then height (V-6). The
    /// same height and term with a different hash is a conflict, and never qualifies (H-1).
    fn up_to_date(&self, candidate: BlockId, own_tip: BlockId) -> bool {
        let theirs = (candidate.term, candidate.height);
        let ours = (own_tip.term, own_tip.height);
        theirs > ours || (theirs == ours && candidate.hash == own_tip.hash)
    }

    /// Whether this node may vote for `candidate` in `term`. It votes for at most one candidate per term (V-1, V-3).
    fn vote_is_free(&self, record: VoteRecord, term: Term, candidate: Slot) -> bool {
        match record.voted_for {
            _ if term > record.term => true,
            Some(slot) => term == record.term && slot == candidate,
            None => term == record.term,
        }
    }

    /// The vote record after stepping down into `term`. The vote is kept unless the term advances (V-3).
    fn step_down(&self, record: VoteRecord, term: Term) -> VoteRecord {
        if term > record.term { VoteRecord { term, voted_for: None } } else { record }
    }

    /// The vote record of a candidate, which votes for itself (V-4).
    fn candidacy(&self, term: Term, own_slot: Slot) -> VoteRecord {
        VoteRecord { term, voted_for: Some(own_slot) }
    }

    /// Leader stickiness: whether to refuse a vote because the leader was heard recently, unless it requested a
    /// transfer (V-10).
    fn keeps_to_leader(&self, silence_ms: u64, election_min_ms: u64, transfer: bool) -> bool {
        !transfer && silence_ms < election_min_ms
    }

    /// Whether to run a pre-vote before campaigning, since a campaign advances every node's term (Raft thesis, section
    /// 9.6).
    fn asks_before_standing(&self) -> bool {
        true
    }

    /// The election timeout in ms: a minimum plus a random part that is sampled again for every round (V-11).
    fn election_wait(&self, min_ms: u64, jitter_ms: u64) -> u64 {
        min_ms.saturating_add(jitter_ms)
    }

    /// Whether to adopt the term `seen` in a rejection. A node with a stale term might otherwise never learn the
    /// current one (V-7).
    fn heeds_later_term(&self, seen: Term, own_term: Term) -> bool {
        seen > own_term
    }

    /// The term in a rejected pre-vote. It is the voter's own, so that a node with a stale term learns it (V-7).
    fn refusal_names(&self, own_term: Term, _requested: Term) -> Term {
        own_term
    }

    /// The block that a voter compares with the candidate's last block: its tip, even if that is not durable yet.
    /// Otherwise it could acknowledge a block after voting for a candidate that lacks it (P8; figure 8 of the Raft
    /// paper).
    fn weighed(&self, tip: BlockId, _durable: BlockId) -> BlockId {
        tip
    }

    /// Whether to deny votes to a peer that recently presented a conflicting block, so that it cannot win every
    /// election (H-1).
    fn shuns(&self, suspect: bool) -> bool {
        suspect
    }

    /// Whether to report a further conflict from a peer: not if it repeats the last one, or while the peer's penalty
    /// runs (H-1).
    fn keeps_evidence(&self, is_repeat: bool, penalty_running: bool) -> bool {
        !is_repeat && !penalty_running
    }

    /// Whether to accept `term`: it is within `limit`, or a majority of the other voters reported one as high (V-10).
    fn hears_term(&self, term: Term, limit: Term, reported_by_majority: bool) -> bool {
        term <= limit || reported_by_majority
    }

    /// Whether to accept a reported start number: it is within `limit`, or a majority of the other voters reported one
    /// as high (D-10).
    fn hears_start(&self, reported: u64, limit: u64, reported_by_majority: bool) -> bool {
        reported <= limit || reported_by_majority
    }

    /// Check-quorum: whether the leader stays, which requires recent responses from a quorum (P-2, P-5).
    fn keeps_leading(&self, quorum_responded: bool) -> bool {
        quorum_responded
    }

    /// Whether the leader may start a membership change. It must have committed a block of its own term, or an earlier
    /// leader's change could reappear with a quorum disjoint from its own (M-1). Only one change runs at a time (M-13):
    /// `pending` means that the membership is joint or uncommitted.
    fn begins_change(&self, commit_term: Term, own_term: Term, pending: bool) -> bool {
        commit_term == own_term && !pending
    }

    /// Whether the leader may leave a joint configuration, which must be committed first (Raft thesis, section 4.3).
    fn ends_change(&self, joint: bool, committed: bool) -> bool {
        joint && committed
    }

    /// Whether a node may campaign. It may even if an uncommitted configuration removes it, because it could be the
    /// only node with the whole log (Raft thesis, section 4.2.2).
    fn stands(&self, _is_voter: bool, may_still_vote: bool) -> bool {
        may_still_vote
    }

    /// Whether the leader may propose blocks, which it may not after removing itself from the voters (M-7).
    fn proposes(&self, is_voter: bool) -> bool {
        is_voter
    }

    /// Whether a leader that removed itself may step down. A quorum of the remaining voters must know that the change
    /// is committed, because no other node could tell them (M-7, CCF#5919).
    fn leaves(&self, quorum_informed: bool) -> bool {
        quorum_informed
    }

    /// Whether to sign `block` in `term`, given the `last` signature. The block must be of that term, because a
    /// majority that stores an older block does not make it final (H-2). Signatures ascend in (term, height), and
    /// within a term the block must descend from the last one signed (P8, H-5).
    fn signs(&self, last: Option<(Term, BlockId)>, term: Term, block: BlockId, descends_from_last: bool) -> bool {
        let ascends = last.is_none_or(|(last_term, id)| match term.cmp(&last_term) {
            Ordering::Less => false,
            Ordering::Equal => block.height > id.height && descends_from_last,
            Ordering::Greater => true,
        });
        block.term == term && ascends
    }

    /// Whether to obey a `TimeoutNow`, which must come from the leader of the current term (V-12).
    fn obeys_order(&self, message_term: Term, own_term: Term, from_leader: bool) -> bool {
        message_term == own_term && from_leader
    }

    /// Whether to start a leadership transfer. A running transfer is not restarted, so that its timeout can expire
    /// (V-12).
    fn begins_transfer(&self, in_progress: bool) -> bool {
        !in_progress
    }

    /// Whether to abandon a transfer after its timeout. The leader accepts no proposals until it does (V-12).
    fn gives_up_transfer(&self, expired: bool) -> bool {
        expired
    }

    /// Whether to remember all failed transfer targets until each has been tried. Of three possible targets, two may be
    /// unable to receive `TimeoutNow` (V-12).
    fn remembers_targets(&self) -> bool {
        true
    }

    /// Whether a vote response belongs to the current campaign, comparing term, round and last block (V-5).
    fn answers_candidacy(&self, response: (Term, u64, BlockId), campaign: (Term, u64, BlockId)) -> bool {
        response == campaign
    }

    /// Whether the nodes for which `agree` is true form a quorum.
    fn quorum(&self, configuration: &Configuration, agree: &dyn Fn(Slot) -> bool) -> bool {
        quorum::is_quorum(configuration, agree)
    }

    /// The greatest height that a quorum has reached.
    fn quorum_height(&self, configuration: &Configuration, match_index: &dyn Fn(Slot) -> Height) -> Height {
        quorum::quorum_height(configuration, match_index)
    }

    /// The write that a message must wait for: the later of the vote record's (P1) and that of the blocks it
    /// acknowledges (P2).
    fn gate(&self, vote: Option<PersistSeq>, blocks: Option<PersistSeq>) -> Option<PersistSeq> {
        vote.max(blocks)
    }

    /// Whether a candidate may count its own vote, which must be durable first (P1).
    fn own_vote_counts(&self, durable: bool) -> bool {
        durable
    }

    /// The block that a completed or pending append still makes durable after the log is truncated to `new_tip`. It
    /// says nothing about replacement blocks at the same heights.
    fn proven_after_cut(&self, durable: BlockId, new_tip: BlockId) -> BlockId {
        if durable.height > new_tip.height { new_tip } else { durable }
    }

    /// Whether to halt after a failed write, which leaves the state of the disk unknown (D-1, P9).
    fn stops_at_failed_write(&self) -> bool {
        true
    }

    /// The commit height after a restart: the stored hint, not the tip (P4).
    fn restored_commit(&self, hint: Height, _tip: Height) -> Height {
        hint
    }

    /// The height up to which the leader counts itself towards the quorum: its durable height, not its tip (P3).
    fn own_height(&self, durable: Height, _tip: Height) -> Height {
        durable
    }

    /// Whether the leader of `own_term` may commit a block of `block_term` by counting replicas (R-1; figure 8 of the
    /// Raft paper).
    fn commits_by_counting(&self, block_term: Term, own_term: Term) -> bool {
        block_term == own_term
    }

    /// Whether `learned` replaces the commit height, which never decreases (I9).
    fn raises_commit(&self, learned: Height, commit: Height) -> bool {
        learned > commit
    }

    /// Whether a leader's message is from the current term or a later one.
    fn is_current(&self, message_term: Term, own_term: Term) -> bool {
        message_term >= own_term
    }

    /// Whether two different blocks at one height are a protocol violation: they have the same term, or the local one
    /// is committed. Any other local block may be truncated (H-1).
    fn contradicts(&self, local: BlockId, received: BlockId, commit: Height) -> bool {
        local.height <= commit || local.term == received.term
    }

    /// Whether two blocks are the same, comparing the hash as well as height and term.
    fn same_block(&self, local: BlockId, received: BlockId) -> bool {
        local == received
    }

    /// The block to acknowledge: the last block of the message, not the tip (CCF#6001).
    fn acknowledged(&self, last_of_message: BlockId, _tip: BlockId) -> BlockId {
        last_of_message
    }

    /// The height from which to truncate and append: that of the first differing block, or `None` if all match
    /// (CCF#5927).
    fn cut(&self, first_difference: Option<Height>, _previous: Height) -> Option<Height> {
        first_difference
    }

    /// The follower's new commit height: the leader's, but no higher than the message shows the logs to match.
    fn follower_commit(&self, leader_commit: Height, last_of_message: Height, _tip: Height) -> Height {
        leader_commit.min(last_of_message)
    }

    /// Whether a response belongs to the leader's current term.
    fn answers_leadership(&self, response_term: Term, own_term: Term) -> bool {
        response_term == own_term
    }

    /// The match index after a rejection, which never advances it (CCF#5325).
    fn matched_after_rejection(&self, matched: Height, _tip: Height) -> Height {
        matched
    }

    /// The next index after a rejection: the hinted height, but always above the match index.
    fn next_after_refusal(&self, hinted: Height, matched: Height) -> Height {
        hinted.max(matched.next())
    }

    /// Whether to move a probe forward if the rejection reports a later block of the leader's log. A follower
    /// skips the blocks that it already has, and responds for the last of them.
    fn heeds_what_is_shown(&self, reports_later_block: bool) -> bool {
        reports_later_block
    }

    /// Whether to treat the blocks in flight as lost, because none was acknowledged in time.
    fn seems_lost(&self, stuck: bool) -> bool {
        stuck
    }

    /// The height that a peer must acknowledge to show that it is not deferring blocks: the leader's tip.
    fn owed(&self, tip: Height) -> Height {
        tip
    }

    /// Whether a rejection that shows progress allows the next probe immediately, since the last one has arrived
    /// (D-10).
    fn heeds_news(&self) -> bool {
        true
    }

    /// The maximum bytes in flight to one peer (L4).
    fn window(&self, bytes: u64) -> u64 {
        bytes
    }

    /// Whether the leader stops accepting proposals, to bound the uncommitted bytes.
    fn is_full(&self, uncommitted_bytes: u64, limit: u64) -> bool {
        uncommitted_bytes >= limit
    }

    /// Whether the next block must be the opening block. A leader can commit nothing without a block of its own term
    ///
    fn must_open(&self, opened: bool) -> bool {
        !opened
    }

    /// Whether to send a heartbeat when one is due, so that the followers do not time out.
    fn contacts(&self, due: bool) -> bool {
        due
    }

    /// Whether a message arrived on the current session. An older session may deliver stale messages (H-9).
    fn is_live(&self, current: Option<SessionId>, arrived_on: SessionId) -> bool {
        current == Some(arrived_on)
    }

    /// Whether the leader may start a read round, which requires a committed block of its own term (C-1r).
    fn reads_at(&self, commit_term: Term, own_term: Term) -> bool {
        commit_term == own_term
    }

    /// Whether a read must be confirmed by a round of heartbeats (C-2r).
    fn read_needs_round(&self) -> bool {
        true
    }

    /// Whether a read may join a round that has already begun. It may not: peers may have responded before the read
    /// arrived, and elected another leader since (C-2r).
    fn joins_round(&self) -> bool {
        false
    }

    /// Whether an echoed token confirms a read round. It must be that round's token or a later one (C-2r).
    fn confirms(&self, echoed: u64, round: u64) -> bool {
        echoed >= round
    }

    /// The tip to report when rejecting a message that passed the consistency check: a block that the leader has too.
    /// If the follower reported a divergent tip that it has no space to replace, the leader would probe ever lower
    /// (D-8, D-10).
    fn shows(&self, common: BlockId, _tip: BlockId) -> BlockId {
        common
    }

    /// Whether a rejection echoes the read token. The request must be of the current term, or a re-elected leader could
    /// mistake an old token for one of its new term (C-2r). The node must also be active, because a recovering node may
    /// have voted for a later leader and lost that vote (D-10).
    fn echoes(&self, request_term: Term, own_term: Term, is_active: bool) -> bool {
        request_term == own_term && is_active
    }

    /// Whether to fail the pending reads when the leader steps down, so that no client waits forever (C-7r).
    fn tells_lost_reads(&self) -> bool {
        true
    }

    /// Whether a `Welcome` echoes this process's nonce, and not that of an earlier process (D-10).
    fn answers_start(&self, echoed_nonce: u64, own_nonce: u64) -> bool {
        echoed_nonce == own_nonce
    }

    /// Whether the start number reveals an old copy of the disk: it is no higher than one that a peer has recorded
    /// (D-10).
    fn is_old_start(&self, own_start: u64, recorded: u64) -> bool {
        own_start <= recorded
    }

    /// Whether the node has lost writes: its disk lacks a start, a vote or an acknowledged block that a peer recorded
    /// (D-10).
    fn has_forgotten(&self, lacks_start: bool, lacks_vote: bool, lacks_block: bool) -> bool {
        lacks_start || lacks_vote || lacks_block
    }

    /// The latest term in which the log is known to have been intact in its present form: the last block's term or the
    /// watermark's. A missing block that was acknowledged before that term was truncated legitimately (D-10).
    fn sound_in(&self, tip_term: Term, watermark_term: Term) -> Term {
        tip_term.max(watermark_term)
    }

    /// Whether the commit height makes a watermark's block unnecessary. If the block is not in the committed chain up
    /// to its height, it was never committed (D-10).
    fn settles(&self, committed: Height, watermark_height: Height) -> bool {
        committed >= watermark_height
    }

    /// Whether to record the start number before the handshake ends. If so, an old copy of a disk that crashes during
    /// the handshake would count past the number that its peers have recorded (D-10).
    fn claims_while_it_asks(&self) -> bool {
        false
    }

    /// Whether to write the recovery target to disk, which is needed unless it is already there. The next start might
    /// otherwise miss the lost writes (D-10).
    fn notes_recovery(&self, already_recorded: bool) -> bool {
        !already_recorded
    }

    /// Whether a starting node resumes the recovery recorded on its disk, which was interrupted or follows the
    /// truncation of a corrupt tail (D-4, D-10).
    fn goes_on_recovering(&self) -> bool {
        true
    }

    /// Whether the recorded watermarks can be taken as complete. They are only a lower bound, because a crash loses
    /// unsynced peer records and watermarks (D-4, D-10).
    fn remembers_all(&self) -> bool {
        false
    }

    /// Whether an acknowledgement up to `upto` shows that the peer still has the blocks up to `before`, which it
    /// acknowledged in an earlier term. A lower one does not, because another leader may have truncated them (D-10).
    fn still_holds(&self, upto: Height, before: Height) -> bool {
        upto >= before
    }

    /// Whether to fsync a write that contains only peer watermarks. No other write may follow for days (D-10).
    fn syncs_promises(&self) -> bool {
        true
    }

    /// Whether a recovering node may rely on a peer's reported log. The peer must be active, or it may have lost the
    /// same blocks (D-10).
    fn vouches(&self, is_active: bool) -> bool {
        is_active
    }

    /// Whether the startup handshake is complete: all voters have responded, or a quorum has and the wait has expired
    /// (D-10).
    fn ends_wait(&self, all_responded: bool, timed_out: bool, quorum_responded: bool) -> bool {
        all_responded || (timed_out && quorum_responded)
    }

    /// Whether a starting node resends `Hello` to a connected peer that has not responded. Voters are asked again. So
    /// are peers outside this node's membership, which may be stale and lack the current voters. In a joint
    /// configuration, a node can be both a voter and a learner (M-6).
    fn asks_again(&self, is_voter: bool, is_learner: bool) -> bool {
        is_voter || !is_learner
    }

    /// The vote record if a vote in `term` may have been lost. An unused vote is recorded as a vote for this node
    /// itself (D-10).
    fn spent(&self, record: VoteRecord, term: Term, own_slot: Slot) -> VoteRecord {
        if term == record.term && record.voted_for.is_none() { self.candidacy(term, own_slot) } else { record }
    }

    /// Whether a recovery is complete: a block of a sufficiently late term is committed, or all voters have responded
    /// and the node has every block that it needs (D-10).
    fn ends_recovery(&self, superseded: bool, all_responded: bool, restored: bool) -> bool {
        superseded || (all_responded && restored)
    }

    /// Whether the leader resets the progress of a restarted peer, whose disk may be an old copy (D-10).
    fn asks_again_after_restart(&self) -> bool {
        true
    }

    /// Whether a block from a peer is the one under repair. Only its height and hash matter, not the sender.
    fn is_wanted(&self, received: BlockId, height: Height, hash: Hash) -> bool {
        received.height == height && received.hash == hash
    }

    /// Whether the leader steps down because blocks have waited `stall_ms` to commit and no quorum is catching up.
    /// Heartbeats may get through even though blocks do not (P-6).
    fn gives_way(&self, waiting_ms: u64, stall_ms: u64, quorum_progressing: bool) -> bool {
        waiting_ms >= stall_ms && !quorum_progressing
    }

    /// Whether the leader's disk is too slow: the commit height was ahead of it for at least 90 % of `window_ms` (D-9).
    fn disk_is_too_slow(&self, behind_ms: u64, window_ms: u64) -> bool {
        behind_ms.saturating_mul(10) >= window_ms.saturating_mul(9)
    }

    /// Whether the node accepts new blocks, which requires free disk space (D-8).
    fn takes_blocks(&self, may_append: bool) -> bool {
        may_append
    }

    /// The delay in ms before the leader resends blocks after a response that showed no progress. It prevents a busy
    /// loop (D-8).
    fn sends_again_after(&self, retry_ms: u64) -> u64 {
        retry_ms
    }

    /// Whether the log has lost its tail, because it does not cover the node's own watermark (D-4).
    fn has_lost_its_end(&self, covers_watermark: bool) -> bool {
        !covers_watermark
    }

    /// Whether a node may vote and acknowledge blocks. It may not while it is waiting or recovering (D-10).
    fn takes_part(&self, waiting: bool, recovering: bool) -> bool {
        !waiting && !recovering
    }
}

/// The production rules, which use every default of [`Rules`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftRules;

impl Rules for RaftRules {}
