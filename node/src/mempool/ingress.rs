//! Ingress queue for submitted transactions, with per-sender fairness and load shedding.
//!
//! Transactions wait here for admission, in one sub-queue per sender (see [`FairQueue`]). Signatures have not been
//! verified yet, so the sub-queue depends on how the transaction arrived:
//!
//! - A QUIC client is identified by the key of its connection, and an HTTP client by its IP address.
//! - A peer has already verified the transactions that it forwards, so it gets one sub-queue for each member, or
//!   administrator with a delegation, that they name as sender. These are separate from other peers' sub-queues, so a
//!   false claim does not hurt that sender elsewhere.
//! - After its first invalid signature, a peer gets only a single sub-queue, so it gains nothing by inventing senders.
//!
//! When the receiver is dropped, every queued or later submission from a client is answered with
//! `Unavailable::Stopping`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Instant;

use parking_lot::Mutex;
use quipu_client::protocol::{RETRY_AFTER_MS, Rejection, ResponseBody};
use quipu_consensus::input::SessionId;
use quipu_crypto::id::{Slot, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::transaction::SignedTransaction;

use super::readers::ReaderLimits;
use crate::collections::fair::{Capacity, FairQueue};
use crate::diagnostics::peer_names;
use crate::limits::{ADMISSION_BATCH, ADMISSION_BATCH_BYTES, ADMISSION_WAIT_MS, INGRESS_CAPACITY, MAX_RETRY_AFTER_MS};
use crate::membership::CurrentMembership;
use crate::membership::in_force::is_known_key;
use crate::protocol::peer::TransactionBytes;
use crate::protocol::responder::Responder;

/// Limits the submissions that wait for the node to catch up, because no sender's quota covers them. Further ones are
/// judged by what the node knows.
const MAX_CATCHING_UP: usize = 64;

/// The client or peer that submitted a transaction.
#[derive(Debug)]
pub enum Submitter {
    /// A client of this node.
    Client {
        /// The public key of the client's connection.
        key: PublicKey,
        /// The handle for responding to the client.
        reply: Responder,
    },
    /// A peer that forwarded the transaction for one of its own clients.
    Peer {
        /// The peer's slot.
        slot: Slot,
        /// The session on which the transaction arrived.
        session: SessionId,
    },
}

impl Submitter {
    /// Responds to a client, which may have disconnected. A peer gets no response: it has made the same checks itself,
    /// or will reject the transaction when it expires.
    pub fn reply(self, response: ResponseBody) {
        match self {
            Self::Client { reply, .. } => reply.respond(response),
            Self::Peer { .. } => {}
        }
    }
}

/// The key of a sub-queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SubQueueKey {
    Client(PublicKey),
    /// An HTTP client, by IP address.
    Http(IpAddr),
    /// One known sender's transactions, forwarded by one peer.
    Forwarded(Slot, PublicKey),
    /// A peer's forwarded transactions whose sender is not known, or all of them if the peer is untrusted.
    Peer(Slot),
}

/// An unverified transaction in the ingress queue.
#[derive(Debug)]
pub struct QueuedTransaction {
    /// The encoded transaction, as received.
    pub bytes: Vec<u8>,
    /// The client or peer that submitted it.
    pub bringer: Submitter,
    /// When it was queued.
    pub since: Instant,
}

#[derive(Debug)]
struct IngressState {
    waiting: FairQueue<SubQueueKey, QueuedTransaction>,
    drain_rate: DrainRate,
    /// Peers that have forwarded a transaction with an invalid signature.
    untrusted_peers: BTreeSet<Slot>,
    /// Whether the receiver still exists.
    has_receiver: bool,
}

/// Estimates how fast the queue drains. The estimate is used to reject submissions that would wait too long, and to
/// tell their clients when to retry.
#[derive(Debug)]
struct DrainRate {
    /// The time and size of the last batch, if it left transactions in the queue.
    last: Option<(Instant, usize)>,
    /// The moving average of the time per transaction, in nanoseconds.
    nanos: u64,
}

impl DrainRate {
    /// Records that a batch of `count` transactions was taken at `now`, leaving `remaining` in the queue.
    fn record_batch(&mut self, now: Instant, count: usize, remaining: usize) {
        // If the last batch emptied the queue, there is no backlog to measure and the sample is zero.
        let (since, served) = self.last.unwrap_or((now, 0));
        let elapsed_nanos = u64::try_from(now.duration_since(since).as_nanos()).unwrap_or(u64::MAX);
        let nanos_each = elapsed_nanos.checked_div(u64::try_from(served).unwrap_or(u64::MAX)).unwrap_or(0);
        self.nanos = (self.nanos / 8).saturating_mul(7).saturating_add(nanos_each / 8);
        self.last = (remaining > 0).then_some((now, count));
    }

    /// Estimates the time to drain `waiting` transactions, in milliseconds.
    fn wait_ms(&self, waiting: usize) -> u64 {
        let waiting = u64::try_from(waiting).unwrap_or(u64::MAX);
        self.nanos.saturating_mul(waiting) / 1_000_000
    }
}

/// The sending half of the ingress queue. Cheap to clone.
#[derive(Clone, Debug)]
pub struct IngressSender {
    /// Only known senders get their own sub-queue of forwarded transactions, which bounds the number of sub-queues.
    members: CurrentMembership,
    queue: Arc<Mutex<IngressState>>,
    wakeup: SyncSender<()>,
    /// Has a permit for each submission that may wait for the node to catch up.
    pub(crate) catching_up: Arc<tokio::sync::Semaphore>,
}

/// Reports the size of the ingress queue. Unlike a sender, it does not keep the queue open.
#[derive(Clone, Debug)]
pub struct IngressGauge(Arc<Mutex<IngressState>>);

impl IngressGauge {
    /// Returns the number of transactions and bytes currently queued.
    #[must_use]
    pub fn now(&self) -> Capacity {
        self.0.lock().waiting.held()
    }
}

/// The receiving half of the ingress queue, held by the admission thread.
#[derive(Debug)]
pub struct IngressReceiver {
    queue: Arc<Mutex<IngressState>>,
    wakeup: Receiver<()>,
    /// State of the admission thread. It is here because outside code builds `Admitter`, which so cannot gain fields.
    pub(super) readers: Mutex<ReaderLimits>,
}

impl IngressSender {
    /// Creates an empty queue and returns its two halves.
    #[must_use]
    pub fn new(members: CurrentMembership) -> (Self, IngressReceiver) {
        let queue = Arc::new(Mutex::new(IngressState {
            waiting: FairQueue::new(INGRESS_CAPACITY),
            drain_rate: DrainRate { last: None, nanos: 0 },
            untrusted_peers: BTreeSet::new(),
            has_receiver: true,
        }));
        let (wakeup_sender, wakeup_receiver) = mpsc::sync_channel(1);
        let receiver =
            IngressReceiver { queue: Arc::clone(&queue), wakeup: wakeup_receiver, readers: Mutex::default() };
        let catching_up = Arc::new(tokio::sync::Semaphore::new(MAX_CATCHING_UP));
        let sender = Self { members, queue, wakeup: wakeup_sender, catching_up };
        (sender, receiver)
    }

    /// Returns a handle for monitoring the size of the queue.
    #[must_use]
    pub fn load(&self) -> IngressGauge {
        IngressGauge(Arc::clone(&self.queue))
    }

    /// Queues a client's transaction for admission. Responds with `Rejection::Busy` if the client's quota is used up or
    /// the wait would be too long.
    pub fn offer(&self, key: PublicKey, bytes: Vec<u8>, reply: Responder) {
        self.push(SubQueueKey::Client(key), key, bytes, reply);
    }

    /// Like [`Self::offer`], for an HTTP client at `address`. `key` is the node's own key, because the node submits on
    /// the client's behalf.
    pub fn offer_from(&self, address: IpAddr, key: PublicKey, bytes: Vec<u8>, reply: Responder) {
        self.push(SubQueueKey::Http(address), key, bytes, reply);
    }

    fn push(&self, sub_queue: SubQueueKey, key: PublicKey, bytes: Vec<u8>, reply: Responder) {
        let length = bytes.len();
        let since = Instant::now();
        let submitter = Submitter::Client { key, reply };
        let queued = QueuedTransaction { bytes, bringer: submitter, since };
        let mut queue = self.queue.lock();
        if !queue.has_receiver {
            return; // dropping the responder tells the client that the node is stopping
        }
        let in_time = queue.drain_rate.wait_ms(queue.waiting.ahead(&sub_queue)) <= ADMISSION_WAIT_MS;
        let pushed = if in_time { queue.waiting.push(sub_queue, queued, length) } else { Err(queued) };
        let Err(rejected) = pushed else {
            drop(queue);
            return self.notify();
        };
        let wait = queue.drain_rate.wait_ms(queue.waiting.held().items);
        drop(queue);
        let busy = Rejection::Busy { retry_after_ms: wait.clamp(RETRY_AFTER_MS, MAX_RETRY_AFTER_MS) };
        rejected.bringer.reply(ResponseBody::Rejected(busy));
    }

    /// Queues transactions forwarded by a peer. Returns the ids of those that did not fit.
    pub fn offer_forwarded(
        &self,
        slot: Slot,
        session: SessionId,
        transactions: Vec<TransactionBytes>,
    ) -> Vec<TransactionId> {
        let since = Instant::now();
        let members = self.members.in_force();
        let mut dropped = Vec::new();
        let mut queue = self.queue.lock();
        if !queue.has_receiver {
            // The node is stopping. The peer will notice when the session ends.
            return dropped;
        }
        let is_trusted = !queue.untrusted_peers.contains(&slot);
        for bytes in transactions.into_iter().map(TransactionBytes::into_vec) {
            let sender = SignedTransaction::claimed_sender(&bytes).filter(|_| is_trusted);
            let known = sender.filter(|sender| is_known_key(sender, &members));
            let sub_queue = known.map_or(SubQueueKey::Peer(slot), |sender| SubQueueKey::Forwarded(slot, sender));
            let length = bytes.len();
            let submitter = Submitter::Peer { slot, session };
            let pushed = queue.waiting.push(sub_queue, QueuedTransaction { bytes, bringer: submitter, since }, length);
            dropped.extend(pushed.err().and_then(|dropped| SignedTransaction::id_of(&dropped.bytes)));
        }
        drop(queue);
        self.notify();
        dropped
    }

    fn notify(&self) {
        // This fails only if a notification is already pending, or if the receiver was dropped and has responded to all
        // submissions.
        let _sent = self.wakeup.try_send(());
    }
}

impl IngressReceiver {
    /// Blocks until transactions are queued, and returns at most one batch of them. Returns `None` once the queue is
    /// empty and every sender is dropped.
    pub fn next_batch(&self) -> Option<Vec<QueuedTransaction>> {
        loop {
            if let Some(batch) = self.take_batch(0).filter(|batch| !batch.is_empty()) {
                return Some(batch);
            }
            self.wakeup.recv().ok()?;
        }
    }

    /// Returns at most one batch without waiting, unless there are fewer than `min_count` transactions and they do not
    /// fill one.
    pub(super) fn take_batch(&self, min_count: usize) -> Option<Vec<QueuedTransaction>> {
        let mut queue = self.queue.lock();
        let held = queue.waiting.held();
        if held.items < min_count && held.bytes < ADMISSION_BATCH_BYTES {
            return None;
        }
        let mut batch = Vec::with_capacity(held.items.min(ADMISSION_BATCH));
        let mut bytes = 0_usize;
        while batch.len() < ADMISSION_BATCH
            && bytes < ADMISSION_BATCH_BYTES
            && let Some((queued, length)) = queue.waiting.pop()
        {
            batch.push(queued);
            bytes = bytes.saturating_add(length);
        }
        let remaining = queue.waiting.held().items;
        queue.drain_rate.record_batch(Instant::now(), batch.len(), remaining);
        Some(batch)
    }

    /// Marks a peer that forwarded a transaction with an invalid signature. From now on, everything it forwards shares
    /// one sub-queue.
    pub fn mark_untrusted(&self, slot: Slot) {
        if self.queue.lock().untrusted_peers.insert(slot) {
            tracing::error!(from = %slot, peer_name = peer_names::get(slot),
                "peer forwarded a transaction with an invalid signature; all its transactions now share one quota");
        }
    }
}

impl Drop for IngressReceiver {
    /// Drops the queued submissions, so that their clients learn at once that the node is stopping and do not wait for
    /// a timeout.
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.has_receiver = false;
        let abandoned = std::mem::replace(&mut queue.waiting, FairQueue::new(INGRESS_CAPACITY));
        drop(queue);
        drop(abandoned);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quipu_client::protocol::Unavailable;
    use quipu_crypto::id::{NetworkId, TimeMs};
    use quipu_fixtures::fixture;
    use quipu_ledger::membership::Member;
    use tokio::sync::oneshot;

    use super::*;

    const FLOOD: usize = INGRESS_CAPACITY.items;

    fn key(seed: u8) -> PublicKey {
        fixture::key(seed).public()
    }

    /// Returns an ingress queue for a network with ten members.
    fn opened() -> (IngressSender, IngressReceiver) {
        let mut members: Vec<_> = (1..=10)
            .map(|seed| Member {
                key: key(seed),
                name: seed.to_string(),
                organisation: String::new(),
                roles: Vec::new(),
            })
            .collect();
        members.sort_unstable_by_key(|member| member.key);
        let mut membership = fixture::membership(1);
        membership.members = members;
        IngressSender::new(CurrentMembership::fixed(Arc::new(membership)))
    }

    fn offer(door: &IngressSender, key: PublicKey, bytes: Vec<u8>) -> oneshot::Receiver<ResponseBody> {
        let (answer, answered) = oneshot::channel();
        let reply = Responder::new(|with| drop(answer.send(with)));
        door.offer(key, bytes, reply);
        answered
    }

    const fn stopping() -> ResponseBody {
        ResponseBody::Unavailable(Unavailable::Stopping)
    }

    fn signed(seed: u8) -> SignedTransaction {
        let key = fixture::key(seed);
        let body = fixture::body_of(&key, NetworkId::default(), TimeMs(1), vec![fixture::delete("default", "k")]);
        SignedTransaction::sign(body, &key).unwrap()
    }

    /// Forwards `count` copies of a member's transaction from `peer`, and returns the ids of those that did not fit.
    fn forward(door: &IngressSender, peer: u32, seed: u8, count: usize) -> Vec<TransactionId> {
        let bytes = signed(seed).bytes().to_vec();
        let transactions = vec![TransactionBytes::from(bytes); count];
        door.offer_forwarded(Slot(peer), SessionId(1), transactions)
    }

    fn names(admission: &QueuedTransaction, seed: u8) -> bool {
        SignedTransaction::claimed_sender(&admission.bytes) == Some(key(seed))
    }

    #[test]
    fn a_flooding_sender_is_refused_and_other_senders_are_still_queued() {
        let (door, inside) = opened();
        let flooding = key(1);
        let modest = key(2);
        let _waiting: Vec<_> = (0..FLOOD).map(|_| offer(&door, flooding, vec![1; 100])).collect();
        let mut refused = offer(&door, flooding, vec![1; 100]);
        assert!(matches!(
            refused.try_recv(),
            Ok(ResponseBody::Rejected(Rejection::Busy { retry_after_ms })) if retry_after_ms > 0
        ));
        let mut waiting = offer(&door, modest, vec![2; 100]);
        assert!(waiting.try_recv().is_err(), "there is room for others");
        let first = inside.next_batch().unwrap();
        assert_eq!(first.len(), ADMISSION_BATCH);
        assert!(first.iter().any(|admission| admission.bytes == [2; 100]), "its turn comes soon");
    }

    #[test]
    fn a_long_expected_wait_refuses_senders_until_the_queue_drains_faster() {
        let (door, inside) = opened();
        door.queue.lock().drain_rate.nanos = 10_000_000;
        let let_in = |seed| {
            let mut offers = std::iter::repeat_with(|| offer(&door, key(seed), vec![seed; 100]));
            offers.position(|mut answered| answered.try_recv().is_ok()).unwrap()
        };
        assert_eq!(let_in(1), 26, "so many go in a quarter of a second, at 10 ms each");
        assert!(let_in(2) > 10, "who comes new waits for its own share of those before it");
        let mut last = 0;
        for _ in 0..20 {
            while inside.next_batch().is_some_and(|batch| batch.len() == ADMISSION_BATCH) {}
            last = let_in(1);
        }
        assert!(last > 100, "{last}");
    }

    #[test]
    fn the_last_one_of_a_burst_is_not_charged_with_the_time_of_all_before_it() {
        let wait_after = |last_batch| {
            let mut flow = DrainRate { last: None, nanos: 0 };
            let begun = Instant::now();
            flow.record_batch(begun, ADMISSION_BATCH, last_batch);
            flow.record_batch(begun + Duration::from_millis(16), last_batch, 0);
            flow.wait_ms(FLOOD)
        };
        assert_eq!(wait_after(1), wait_after(ADMISSION_BATCH));
        assert!((1..ADMISSION_WAIT_MS).contains(&wait_after(1)));
    }

    #[test]
    fn large_transactions_leave_the_door_a_few_at_a_time() {
        let (door, inside) = opened();
        let large = || offer(&door, key(1), vec![1; ADMISSION_BATCH_BYTES / 8]);
        let _waiting: Vec<_> = std::iter::repeat_with(large).take(20).collect();
        drop(door);
        let batches: Vec<_> = std::iter::from_fn(|| Some(inside.next_batch()?.len())).collect();
        assert_eq!(batches, [8, 8, 4]);
    }

    #[test]
    fn an_http_flood_blocks_neither_members_nor_other_addresses() {
        let (door, _inside) = opened();
        let from = |address: [u8; 4]| {
            let (answer, answered) = oneshot::channel();
            let reply = Responder::new(|with| drop(answer.send(with)));
            door.offer_from(address.into(), key(9), vec![1; 100], reply);
            answered
        };
        let _waiting: Vec<_> = (0..FLOOD).map(|_| from([10, 0, 0, 1])).collect();
        assert!(matches!(from([10, 0, 0, 1]).try_recv(), Ok(ResponseBody::Rejected(Rejection::Busy { .. }))));
        assert!(from([10, 0, 0, 2]).try_recv().is_err(), "it waits");
        assert!(offer(&door, key(9), vec![1; 100]).try_recv().is_err());
    }

    #[test]
    fn a_busy_member_does_not_block_others_behind_the_same_peer_and_the_peer_learns_what_was_refused() {
        let (door, inside) = opened();
        let refused = forward(&door, 1, 1, FLOOD);
        assert_eq!(refused.len(), FLOOD / 2, "half of the room is for others");
        assert!(refused.iter().all(|id| *id == signed(1).id()));
        assert!(forward(&door, 1, 2, 10).is_empty());
        assert!(forward(&door, 2, 1, 10).is_empty());
        let first = inside.next_batch().unwrap();
        assert_eq!(first.iter().filter(|admission| names(admission, 2)).count(), 10);
        let of_two =
            |admission: &&QueuedTransaction| matches!(admission.bringer, Submitter::Peer { slot: Slot(2), .. });
        assert_eq!(first.iter().filter(of_two).count(), 10, "whichever peer forwards it");
    }

    #[test]
    fn a_peer_that_makes_up_senders_takes_nothing_from_them_elsewhere_and_is_found_out() {
        let (door, inside) = opened();
        forward(&door, 1, 1, FLOOD);
        assert!(forward(&door, 2, 1, 10).is_empty(), "its lane behind an honest peer is another");
        assert!(offer(&door, key(1), vec![1; 100]).try_recv().is_err(), "and so is its own");
        inside.mark_untrusted(Slot(1));
        forward(&door, 1, 2, FLOOD);
        let refused: usize = (3..=10).map(|seed| forward(&door, 1, seed, 10).len()).sum();
        assert_eq!(refused, 80, "all that it forwards has one share");
        assert!(forward(&door, 2, 3, 10).is_empty());
    }

    #[test]
    fn strangers_behind_a_peer_share_a_lane() {
        let (door, _inside) = opened();
        forward(&door, 1, 100, FLOOD);
        let refused: usize = (101..=110).map(|seed| forward(&door, 1, seed, 10).len()).sum();
        assert_eq!(refused, 100);
        assert!(forward(&door, 1, 1, 10).is_empty(), "members do not suffer from them");
    }

    #[test]
    fn queued_transactions_are_delivered_after_all_senders_are_dropped() {
        let (door, inside) = opened();
        forward(&door, 1, 1, 1);
        drop(door);
        assert_eq!(inside.next_batch().map(|batch| batch.len()), Some(1));
        assert!(inside.next_batch().is_none());
    }

    #[test]
    fn queued_and_later_submissions_are_refused_once_the_receiver_is_dropped() {
        let (door, inside) = opened();
        let mut waiting = offer(&door, key(1), vec![1; 100]);
        drop(inside);
        assert_eq!(waiting.try_recv(), Ok(stopping()));
        assert_eq!(offer(&door, key(2), vec![2; 100]).try_recv(), Ok(stopping()));
    }
}
