//! Keeps every bound of the node in one place: queues, memory, times. Relations are checked at compile time.

use std::time::Duration;

use quipu_client::protocol::RETRY_AFTER_MS;
use quipu_consensus::engine::Settings;
use quipu_ledger::limits::{BLOCK_CUT_BYTES, MAX_BLOCK_BYTES, MAX_BLOCK_TRANSACTIONS, MAX_TRANSACTION_BYTES};

use crate::protocol::peer::MAX_PEER_FRAME_BYTES;
use crate::queue::fair::Room;

/// How often the replica is told the time, ms.
pub const TICK_MS: u64 = 10;
/// How often peers tell each other their clocks, ms.
pub const CLOCK_INTERVAL_MS: u64 = 1_000;

/// The watermark file is brought to the disk after this long, ms; between, a power cut may take writings back.
pub const WATERMARK_SYNC_MS: u64 = 10_000;

/// While so many transactions wait in a replica, for a block or for their result, no more come in.
///
/// The others wait at the door, each sender's in a lane of its own, and are refused there before their signatures cost
/// anything. Enough to fill many blocks; few enough that whoever was let in has its answer soon.
pub const ENOUGH_TRANSACTIONS: usize = 4_096;
/// Where the replica keeps enough of them for so long, a batch comes in all the same, ms.
pub const ADMIT_AGAIN_MS: u64 = 1_000;
/// Longest that a submission waits at a node before it is answered *pending*.
pub const SUBMIT_WAIT: Duration = Duration::from_secs(30);
/// Admitted batches that wait for the replica.
pub const ADMITTED_QUEUE: usize = 2;
/// What waits at a leader for a block. Of each room one sender alone gets half, see `fair`.
pub const POOL_ROOM: Room = Room {
    items: 20_480,
    bytes: 64 * 1024 * 1024,
};
/// Submissions of own clients that wait for their result.
pub const WAITING_ROOM: Room = Room {
    items: 20_480,
    bytes: 64 * 1024 * 1024,
};
/// A transaction that waits for so long is sent to the leader again, ms.
pub const FORWARD_AGAIN_MS: u64 = 1_000;
/// Most bytes of transactions in one forwarded frame.
pub const FORWARD_FRAME_BYTES: usize = 512 * 1024;
/// And at the latest, ms: what waits before the door may go faster than it did.
pub const RETRY_AFTER_MOST_MS: u64 = 1_000;

/// Longest that a linearizable read waits for a leader, ms.
pub const READ_WAIT_MS: u64 = 2_000;
/// Most reads that wait.
pub const WAITING_READS: usize = 65_536;

/// Most blocks handed to the executor and not yet executed.
pub const EXECUTION_QUEUE_BLOCKS: u64 = 64;
/// Most bytes of appends that wait until this node has executed what they name.
pub const HELD_BYTES: u64 = 32 * 1024 * 1024;
/// An idle leader names what was executed after this long without a block, ms.
pub const IDLE_NAMING_MS: u64 = 100;
/// A leader asks for signatures for a certificate so often at most, ms: each time costs every node some 0.1 ms of its
/// processor.
pub const CERTIFY_INTERVAL_MS: u64 = 20;
/// Where no certificate comes of it for so long, it asks for another block, ms.
pub const CERTIFY_AGAIN_MS: u64 = 3_000;
/// A learner that has kept up for so long can be made a voter, ms.
pub const PROMOTION_MS: u64 = 2_000;
/// A block with fewer bytes of transactions is made only when no other waits for its commit.
pub const SMALL_BLOCK_BYTES: usize = 32 * 1024;
/// While a leader has yet to execute so many committed blocks, it lets the next one grow.
pub const UNEXECUTED_BLOCKS: u64 = 3;
/// But no longer than this, ms: followers answer their clients without the leader's execution.
pub const EXECUTION_WAIT_MS: u64 = 50;
/// A leader with this many uncommitted blocks waits for a full one.
pub const UNCOMMITTED_BLOCKS: u64 = 4;

/// Transactions that wait for the verifier.
pub const ADMISSION_ROOM: Room = Room {
    items: 8_192,
    bytes: 64 * 1024 * 1024,
};
/// Whoever would wait longer than this for the verifier is refused at once, ms.
///
/// Clients leave a node that answers nothing for a second: whatever a node takes, it must be able to finish by then.
pub const ADMISSION_WAIT_MS: u64 = 250;
/// Most transactions verified in one batch.
pub const ADMISSION_BATCH: usize = 512;
/// A batch ends with the transaction that brings it to so many bytes: what has left the door counts in no room.
pub const ADMISSION_BATCH_BYTES: usize = 1024 * 1024;
/// Frames of peers that wait for the inspector.
///
/// Each may hold a whole frame, so few may wait: a full queue holds the peers' streams back.
pub const PEER_QUEUE: usize = 64;
/// Suspicions that wait for whoever keeps evidence.
pub const SUSPICION_QUEUE: usize = 64;
/// Events that wait for the replica.
pub const EVENT_QUEUE: usize = 4_096;
/// Most events that the loop takes before it lets things flow.
pub const EVENTS_AT_ONCE: usize = 1_024;
/// Checked blocks that the inspector remembers.
pub const REMEMBERED_BLOCKS: usize = 2_048;
/// Verified transactions that a node remembers, in each of two generations.
pub const REMEMBERED_TRANSACTIONS: usize = 65_536;

/// Times and sizes of the ordering engine.
pub const ENGINE_SETTINGS: Settings = Settings {
    election_min_ms: 300,
    election_max_ms: 600,
    heartbeat_ms: 50,
    stall_ms: 3_000,
    hello_wait_ms: 1_000,
    append_bytes: 1024 * 1024,
    window_bytes: 8 * 1024 * 1024,
    uncommitted_bytes: 16 * 1024 * 1024,
    // Decoded and encoded, a block takes some five times its bytes.
    cache_bytes: 8 * 1024 * 1024,
    near_blocks: 100,
};

// A message of the engine may be one block over its size; its frame must hold it.
const _: () = assert!(ENGINE_SETTINGS.append_bytes < (MAX_PEER_FRAME_BYTES - MAX_BLOCK_BYTES - 4096) as u64);
const _: () = assert!(FORWARD_FRAME_BYTES + MAX_TRANSACTION_BYTES + 4096 < MAX_PEER_FRAME_BYTES);
const _: () = assert!(ENGINE_SETTINGS.election_min_ms >= 4 * ENGINE_SETTINGS.heartbeat_ms);
// What is on its way to a follower can be sent again without the disk.
const _: () = assert!(ENGINE_SETTINGS.cache_bytes >= ENGINE_SETTINGS.window_bytes);
const _: () = assert!(BLOCK_CUT_BYTES < MAX_BLOCK_BYTES);
// A voter that was not heard says its signature again after an election timeout; another block would make that useless.
const _: () = assert!(CERTIFY_AGAIN_MS >= 4 * ENGINE_SETTINGS.election_max_ms);

// Each room holds the largest transaction of many senders at a time: of what is free, a sender gets half.
const _: () = assert!(is_shared(POOL_ROOM) && is_shared(WAITING_ROOM) && is_shared(ADMISSION_ROOM));
// One sender alone has room for more than a full block, so a leader need not wait for others to fill it.
const _: () = assert!(POOL_ROOM.bytes / 2 > BLOCK_CUT_BYTES && POOL_ROOM.items / 2 > MAX_BLOCK_TRANSACTIONS);
// The admitter never finds less than a batch where one sender has filled its share.
const _: () = assert!(ADMISSION_ROOM.items / 2 >= ADMISSION_BATCH);
// Of what the replica takes before it has enough, one sender alone is refused nothing.
const _: () = assert!(POOL_ROOM.items / 2 > ENOUGH_TRANSACTIONS + ADMISSION_BATCH);
const _: () = assert!(WAITING_ROOM.items / 2 > ENOUGH_TRANSACTIONS + ADMISSION_BATCH);
// Whatever waits at a leader is still known as verified when it comes in a block.
const _: () = assert!(REMEMBERED_TRANSACTIONS >= POOL_ROOM.items);
// A client that is told to come again does so before a transaction is sent again to a silent leader.
const _: () = assert!(RETRY_AFTER_MS < RETRY_AFTER_MOST_MS && RETRY_AFTER_MS < FORWARD_AGAIN_MS);
const _: () = assert!(FORWARD_AGAIN_MS < READ_WAIT_MS);
// All rooms together, and the frames before them, stay well below what a node may take of its machine: 600 MiB.
const _: () = assert!(
    POOL_ROOM.bytes + WAITING_ROOM.bytes + ADMISSION_ROOM.bytes + PEER_QUEUE * MAX_PEER_FRAME_BYTES < 512 * 1024 * 1024
);

const fn is_shared(room: Room) -> bool {
    room.bytes >= 64 * MAX_TRANSACTION_BYTES && room.items >= 1024
}

/// Longest that a call which [waits](Call::waits) does so.
pub(crate) const AWAIT_WAIT: Duration = Duration::from_secs(5);
