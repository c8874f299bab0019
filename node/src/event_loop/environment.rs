//! What the event loop needs of the world around it. A node and the simulator each implement this.

use std::sync::Arc;

use bytes::Bytes;
use quipu_client::protocol::TransactionStatus;
use quipu_consensus::input::{Entropy, SessionId, Tick};
use quipu_consensus::output::StreamClass;
use quipu_crypto::id::{Slot, TimeMs, TransactionId};
use quipu_ledger::governance::Level;
use quipu_ledger::members::Members;
use quipu_ledger::membership::Membership;
use quipu_ledger::store::StoreError;

use super::misbehaviour::Incident;
use crate::membership::{MembershipAt, MembershipEffect};
use crate::protocol::responder::Responder;
use crate::replica::Replica;
use crate::storage::executor::{ExecuteRequest, FetchRequest};
use crate::storage::log_writer::LogJob;
use crate::validation::TipUpdate;
use crate::validation::quorums::ReachedQuorums;

/// An encoded message for a peer.
pub(crate) struct OutboundFrame {
    pub(crate) to: Slot,
    pub(crate) session: SessionId,
    pub(crate) class: StreamClass,
    pub(crate) frame: Bytes,
}

/// The clocks, the log, the executor and the peers of an event loop.
///
/// The methods that queue work do not wait for it. Its result comes back as an input of the loop. They return `false`
/// if the thread that does the work has exited.
pub(crate) trait Environment {
    /// The monotonic time.
    fn now(&self) -> Tick;

    /// The wall-clock time.
    fn wall(&self) -> TimeMs;

    /// When the request that `reply` belongs to arrived, in monotonic time.
    fn arrival_of(&self, reply: &Responder) -> Tick;

    fn entropy(&mut self) -> &mut dyn Entropy;

    /// Queues a write. Writes are performed in order.
    fn write_log(&mut self, job: LogJob) -> bool;

    /// Queues a read of old blocks.
    fn read_log(&mut self, request: FetchRequest) -> bool;

    /// Queues a block for execution.
    fn execute(&mut self, request: ExecuteRequest) -> bool;

    /// Looks up the result of a transaction that was executed earlier.
    fn find_result(&self, id: TransactionId) -> Result<Option<TransactionStatus>, StoreError>;

    /// Queues a frame. Returns `false` if it was dropped.
    fn send(&mut self, outbound: OutboundFrame) -> bool;

    /// The highest protocol level that `peer` has reported on `session`, unless that session has ended.
    fn peer_level(&self, peer: Slot, session: SessionId) -> Option<Level>;

    /// Disconnects the peers below `level`. Once this returns, no frame is sent to them.
    fn require_level(&mut self, level: Level);

    /// The peers whose links were newly found to be transmitting a backlog. The loop asks at every tick.
    fn busy_links(&mut self) -> Vec<Slot>;

    /// Tells the validator of the peers' messages about the local chain.
    fn update_validator(&mut self, update: TipUpdate);

    /// Where that validator learns which certificates are complete.
    fn reached_quorums(&self) -> &ReachedQuorums;

    /// Publishes the committed membership and the uncommitted one, if any. Returns what that means for this node.
    fn change_membership(&mut self, committed: MembershipAt, next: Option<Arc<Membership>>) -> MembershipEffect;

    /// Disconnects the keys that the committed membership has retired. Once this returns, no frame is sent to them.
    fn retire_keys(&mut self);

    /// The members by which admission now judges, if they may have changed since the last call.
    fn take_changed_members(&mut self) -> Option<Members>;

    /// Records a sign of misbehaviour. Returns the reason if the node must halt.
    fn report(&mut self, incident: Incident) -> Option<String>;

    /// Called at every tick, so that the environment can publish the replica's status and do its periodic work.
    fn on_tick(&mut self, replica: &Replica);
}
