//! The node's limits on queues, memory and time. The relations between them are checked at compile time.

use std::time::Duration;

use quipu_consensus::engine::EngineSettings;
use quipu_ledger::limits::{
    BLOCK_CUT_BYTES, MAX_BLOCK_BYTES, MAX_BLOCK_TRANSACTIONS, MAX_NODES, MAX_TRANSACTION_BYTES,
};

use crate::collections::fair::Capacity;
#[doc(hidden)]
pub use crate::compat::in_limits::*;
use crate::protocol::peer::MAX_PEER_FRAME_BYTES;

/// The interval between the replica's ticks, in milliseconds.
pub const TICK_MS: u64 = 10;
/// How often a node sends its clock reading to its peers, in milliseconds.
pub const CLOCK_INTERVAL_MS: u64 = 1_000;

/// The minimum interval between fsyncs of the watermark file, in milliseconds. A power cut may lose the writes since
/// the last one.
pub const WATERMARK_SYNC_MS: u64 = 10_000;

/// The number of transactions in the replica, in the mempool or awaiting a result, at which it stops accepting more.
///
/// Further transactions wait in the ingress queue, which rejects excess load before any signature is verified. The
/// limit is high enough to fill many blocks, and low enough that an admitted transaction gets its response soon.
pub const MAX_PENDING_TRANSACTIONS: usize = 4_096;
/// While the replica is at that limit, it still accepts one batch at this interval, in milliseconds.
pub const ADMIT_AGAIN_MS: u64 = 1_000;
/// The longest time a submission waits for its result before the node responds with *pending*.
pub const SUBMIT_WAIT: Duration = Duration::from_secs(30);
/// The capacity of the channel from admission to the event loop, in batches.
pub const ADMITTED_QUEUE: usize = 2;
/// The capacity of the leader's mempool. As with the other capacities, a single sender can use at most half.
pub const MEMPOOL_CAPACITY: Capacity = Capacity { items: 20_480, bytes: 64 * 1024 * 1024 };
/// The capacity for submissions from this node's clients that await their result.
pub const PENDING_CAPACITY: Capacity = Capacity { items: 20_480, bytes: 64 * 1024 * 1024 };
/// The initial timeout after which a pending transaction is forwarded to the leader again, in milliseconds.
pub const FORWARD_AGAIN_MS: u64 = 1_000;
/// The size at which a frame of forwarded transactions is full, in bytes. The last transaction may exceed it.
pub const FORWARD_FRAME_BYTES: usize = 512 * 1024;
/// The longest retry delay that a busy node suggests, in milliseconds. The delay is capped because the ingress queue
/// may drain faster than estimated.
pub const MAX_RETRY_AFTER_MS: u64 = 1_000;

/// The timeout of a linearizable read, in milliseconds. Twice the election timeout is used instead if that is longer.
/// On a BFT chain, it is the engine's stall timeout.
pub const READ_WAIT_MS: u64 = 2_000;
/// The maximum number of pending linearizable reads.
pub const MAX_PENDING_READS: usize = 65_536;

/// The maximum number of blocks dispatched to the executor and not yet executed.
pub const EXECUTION_QUEUE_BLOCKS: u64 = 64;
/// The maximum size of the appends that a follower defers until its execution catches up, in bytes.
pub const MAX_DEFERRED_BYTES: u64 = 32 * 1024 * 1024;
/// How long an idle leader waits after its last block before it proposes an empty block that carries the latest
/// execution commitment, in milliseconds.
pub const IDLE_COMMITMENT_DELAY_MS: u64 = 100;
/// The minimum interval between a leader's requests for commit signatures, in milliseconds. Each request costs every
/// node about 0.1 ms of CPU time.
pub const CERTIFY_INTERVAL_MS: u64 = 20;
/// How long a leader waits for a certificate before it requests signatures for a newer block, in milliseconds.
pub const CERTIFY_AGAIN_MS: u64 = 3_000;
/// How long a learner must stay caught up before it can be promoted to voter, in milliseconds.
pub const PROMOTION_MS: u64 = 2_000;

/// A learner also counts as caught up if the blocks that it lacks are at most this old, in milliseconds. On a busy chain, a
/// distant learner always lacks many blocks, although it keeps up.
pub(crate) const PROMOTION_LAG_MS: u64 = 1_000;
/// How long the leader keeps an upgrade while a node is not connected, in milliseconds. A node that has just started
/// connects within this time, and a client's request does not time out yet.
pub(crate) const UPGRADE_WAIT_MS: u64 = 600;
/// The maximum number of upgrades that the leader keeps meanwhile.
pub(crate) const MAX_HELD_UPGRADES: usize = 16;
/// How long the leader holds a membership request while it has no room for a block, in milliseconds. This is shorter
/// than the second after which a client sends its request again.
pub(crate) const CHANGE_WAIT_MS: u64 = 600;
/// The maximum number of membership requests that the leader holds meanwhile.
pub(crate) const MAX_HELD_CHANGES: usize = 16;
/// A block with fewer bytes of transactions than this waits until all earlier blocks are committed, or for
/// `SMALL_BLOCK_INTERVAL_MS` after the last one.
pub const SMALL_BLOCK_BYTES: usize = 32 * 1024;
/// A leader with this many committed but unexecuted blocks delays the next block, so that it grows larger.
pub const UNEXECUTED_BLOCKS: u64 = 3;
/// The limit on that delay, in milliseconds. Followers can respond to their clients without waiting for the leader's
/// execution.
pub const EXECUTION_WAIT_MS: u64 = 50;
/// A leader with this many uncommitted blocks proposes only full blocks, and others at intervals.
pub const UNCOMMITTED_BLOCKS: u64 = 4;
/// If a commit takes longer than this many milliseconds, the links are long, and the next block does not wait for it.
pub(crate) const SMALL_BLOCK_INTERVAL_MS: u64 = 10;
/// The limit on such uncommitted blocks. It suffices for commits that take 300 ms.
pub(crate) const UNCOMMITTED_SMALL_BLOCKS: u64 = 30;

/// The capacity of the ingress queue.
pub const INGRESS_CAPACITY: Capacity = Capacity { items: 8_192, bytes: 64 * 1024 * 1024 };
/// A submission whose estimated wait in the ingress queue exceeds this is rejected at once, in milliseconds.
///
/// Clients give up on a node that sends no response for a second, so a node must be able to finish what it accepts
/// within that time.
pub const ADMISSION_WAIT_MS: u64 = 250;
/// The maximum number of transactions in an admission batch.
pub const ADMISSION_BATCH: usize = 512;
/// An admission batch ends with the transaction that brings it to this size, in bytes. The limit is needed because a
/// batch that has left the ingress queue counts against no quota.
pub const ADMISSION_BATCH_BYTES: usize = 1024 * 1024;
/// The number of frames of the maximum size that all peers together can have queued for validation or the event loop.
pub const PEER_QUEUE: usize = 64;
/// The number of events that one peer can have queued for validation or the event loop. A large frame counts as several,
/// and one of the maximum size as all of them. A full quota applies backpressure to that peer's streams.
pub(crate) const PEER_QUOTA_EVENTS: usize = 32;
/// The capacity of the queue of candidates for the evidence thread.
pub const EVIDENCE_QUEUE: usize = 64;
/// The capacity of the event loop's event queue.
pub const EVENT_QUEUE: usize = 4_096;
/// The maximum number of events that the event loop takes in one iteration, before it advances the replica.
pub const MAX_EVENTS_PER_ITERATION: usize = 1_024;
/// The number of valid blocks that the message validator caches.
pub const CACHED_BLOCKS: usize = 2_048;
/// The number of transactions in each of the signature cache's two generations. It also bounds the replica's set of
/// recently executed ids.
pub const CACHED_TRANSACTIONS: usize = 65_536;

/// A node serves one request for blocks to each peer in this many milliseconds.
pub(crate) const BLOCK_REQUEST_INTERVAL_MS: u64 = 25;
/// The number of such requests that it serves at once after a pause.
pub(crate) const BLOCK_REQUEST_BURST: u64 = 64;

/// A transaction of a member without grants costs one unit for each started block of this many bytes.
pub(crate) const READER_UNIT_BYTES: usize = 4096;
/// The allowance of such a member, in units.
pub(crate) const READER_BURST_UNITS: u32 = 256;
/// The allowance regains one unit in this time.
pub(crate) const READER_UNIT_INTERVAL: Duration = Duration::from_secs(10);

/// The timeouts and size limits of the consensus engine.
pub const ENGINE_SETTINGS: EngineSettings = EngineSettings {
    election_min_ms: 300,
    election_max_ms: 600,
    heartbeat_ms: 50,
    stall_ms: 3_000,
    hello_wait_ms: 1_000,
    append_bytes: 1024 * 1024,
    window_bytes: 8 * 1024 * 1024,
    uncommitted_bytes: 16 * 1024 * 1024,
    // A cached block is held both decoded and encoded, and takes about five times its encoded size.
    cache_bytes: 8 * 1024 * 1024,
    near_blocks: 100,
};

// An append may exceed its size limit by one block, and must still fit in a frame.
const _: () = assert!(ENGINE_SETTINGS.append_bytes < (MAX_PEER_FRAME_BYTES - MAX_BLOCK_BYTES - 4096) as u64);
const _: () = assert!(FORWARD_FRAME_BYTES + MAX_TRANSACTION_BYTES + 4096 < MAX_PEER_FRAME_BYTES);
const _: () = assert!(ENGINE_SETTINGS.election_min_ms >= 4 * ENGINE_SETTINGS.heartbeat_ms);
// Blocks in flight to a follower can be resent without reading the disk.
const _: () = assert!(ENGINE_SETTINGS.cache_bytes >= ENGINE_SETTINGS.window_bytes);
const _: () = assert!(BLOCK_CUT_BYTES < MAX_BLOCK_BYTES);
// A voter whose signature was lost resends it after an election timeout. Moving on to a newer block too early would
// waste that.
const _: () = assert!(CERTIFY_AGAIN_MS >= 4 * ENGINE_SETTINGS.election_max_ms);

// Each capacity fits a transaction of the maximum size from many senders at once, although a sender gets only half of
// what is free.
const _: () = assert!(
    fits_many_senders(MEMPOOL_CAPACITY) && fits_many_senders(PENDING_CAPACITY) && fits_many_senders(INGRESS_CAPACITY)
);
// A single sender's quota exceeds a full block, so a leader can fill a block without other senders.
const _: () =
    assert!(MEMPOOL_CAPACITY.bytes / 2 > BLOCK_CUT_BYTES && MEMPOOL_CAPACITY.items / 2 > MAX_BLOCK_TRANSACTIONS);
// A single sender's quota fills at least one admission batch.
const _: () = assert!(INGRESS_CAPACITY.items / 2 >= ADMISSION_BATCH);
// A single sender does not reach its quota before the replica stops accepting transactions.
const _: () = assert!(MEMPOOL_CAPACITY.items / 2 > MAX_PENDING_TRANSACTIONS + ADMISSION_BATCH);
const _: () = assert!(PENDING_CAPACITY.items / 2 > MAX_PENDING_TRANSACTIONS + ADMISSION_BATCH);
// The signature cache can hold the whole mempool, so its transactions are not verified again when they arrive in a
// block.
const _: () = assert!(CACHED_TRANSACTIONS >= MEMPOOL_CAPACITY.items);
// A client that is told to retry does so before the node would forward the transaction again to an unresponsive leader.
const _: () = assert!(RETRY_AFTER_MS < MAX_RETRY_AFTER_MS && RETRY_AFTER_MS < FORWARD_AGAIN_MS);
const _: () = assert!(FORWARD_AGAIN_MS < READ_WAIT_MS);
const _: () = assert!(MAX_NODES <= PEER_QUEUE);
// All capacities together, plus the queued peer frames, stay well below the node's memory budget of 600 MiB.
const _: () = assert!(
    MEMPOOL_CAPACITY.bytes + PENDING_CAPACITY.bytes + INGRESS_CAPACITY.bytes + PEER_QUEUE * MAX_PEER_FRAME_BYTES
        < 512 * 1024 * 1024
);

const fn fits_many_senders(capacity: Capacity) -> bool {
    capacity.bytes >= 64 * MAX_TRANSACTION_BYTES && capacity.items >= 1024
}

/// The longest time that the node holds a long-polling request, one for which `RequestBody::waits` is true.
pub(crate) const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a QUIC client's request for a proof of the latest state waits for its certificate. By default, a client
/// fails over after one second without a response.
pub(crate) const STATE_PROOF_WAIT: Duration = Duration::from_millis(800);
/// The maximum number of requests that wait for the certificate of the latest state. Further ones get *not certified*.
pub(crate) const MAX_WAITING_PROOFS: usize = 1_024;
