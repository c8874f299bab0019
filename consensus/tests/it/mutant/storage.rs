//! Mutants of durability: what may be sent or counted before it is synced.

use quipu_consensus::input::PersistSeq;
use quipu_consensus::raft::Rules;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};

use super::{Mutant, Planted};

mutants! {
    /// P1, P2: no message waits for its write to be synced.
    SendsBeforeSync, Ordinary 1, "I20", "v02_a_grant_leaves_after_its_record": {
        fn gate(&self, _vote: Option<PersistSeq>, _blocks: Option<PersistSeq>) -> Option<PersistSeq> { None }
    }
    /// V-2, P1: a vote leaves before its record is on disk.
    VotesBeforeSync, Ordinary 1, "I20", "v02_a_grant_leaves_after_its_record": {
        fn gate(&self, _vote: Option<PersistSeq>, blocks: Option<PersistSeq>) -> Option<PersistSeq> { blocks }
    }
    /// P2: an acknowledgement leaves before the blocks are on disk.
    AcknowledgesBeforeSync, Ordinary 1, "I20", "r03_an_answer_covers_the_message_only": {
        fn gate(&self, vote: Option<PersistSeq>, _blocks: Option<PersistSeq>) -> Option<PersistSeq> { vote }
    }
    /// P3: the leader counts itself before its own sync.
    CountsItselfUnsynced, Ordinary 1, "I6", "r10_the_leader_counts_itself_only_when_synced": {
        fn own_height(&self, _durable: Height, tip: Height) -> Height { tip }
    }
    /// A leader never counts its own copy.
    NeverCountsItself, Ordinary 1, "L3", "r09_alone_a_leader_waits_for_its_own_sync": {
        fn own_height(&self, _durable: Height, _tip: Height) -> Height { Height::ZERO }
    }
    /// the late completion of an overwritten append marks the replacing block as durable.
    OverwrittenWritesCount, Ordinary 2, "I9", "r05_what_matches_after_an_overlap_is_kept": {
        fn proven_after_cut(&self, durable: BlockId, _below: BlockId) -> BlockId { durable }
    }
    /// P4: at startup, treats every stored block as committed.
    TakesItsTipForCommitted, Ordinary 1, "I7", "d05_a_cut_then_a_crash_then_an_append_leave_an_exact_chain": {
        fn restored_commit(&self, _hint: Height, tip: Height) -> Height { tip }
    }
    /// D-1: goes on after a failed write.
    GoesOnAfterAFailedWrite, Ordinary 3, "P9", "d01_a_failed_write_stops_the_process": {
        fn stops_at_failed_write(&self) -> bool { false }
    }
    /// D-8: accepts blocks although its disk is full.
    TakesBlocksWithoutRoom, Ordinary 3, "D-8", "d08_a_candidate_whose_disk_fills_up_stands_no_longer": {
        fn takes_blocks(&self, _may_append: bool) -> bool { true }
    }
    /// D-4: does not compare its log with its own watermark.
    OverlooksItsLostEnd, Ordinary 178, "I3", "d04_an_end_that_was_noted_is_missed_without_any_peer": {
        fn has_lost_its_end(&self, _noted_is_held: bool) -> bool { false }
    }
    /// D-8: resends blocks after every response that shows no progress, even to a follower with a full disk.
    SendsForEveryAnswer, Ordinary 30, "L4", "d08_without_room_a_leader_hands_over_and_follows": {
        fn sends_again_after(&self, _patience_ms: u64) -> u64 { 0 }
    }
    /// Never resends lost blocks to a node that cannot acknowledge.
    SendsOnlyOnce, Ordinary 367, "L2", "d10_a_recovery_goes_on_after_a_lost_message": {
        fn sends_again_after(&self, _patience_ms: u64) -> u64 { u64::MAX }
    }
    /// repairs a corrupt block with any block of the same height.
    TakesAnyBlockForTheDamagedOne, Lying 3, "R-18", "r18_a_damaged_block_is_repaired_while_commits_go_on": {
        fn is_wanted(&self, found: BlockId, height: Height, _hash: Hash) -> bool { found.height == height }
    }
}
