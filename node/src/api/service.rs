//! Request handling for QUIC clients and the HTTP API. Submissions go to the ingress queue, and reads go to the store.
//!
//! Invariant: a linearizable read is served from a state that a quorum confirmed after the request arrived. This
//! service never writes to the store.

mod changes;
mod extended;
mod link_records;
mod proofs;
mod scans;
mod shards;
mod shortcuts;
mod submissions;
mod sync;
mod values;

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::Sender;
use quipu_client::protocol::metrics::ProcessUsage;
use quipu_client::protocol::{
    Consistency, Entry, ExtendedRequestBody, ExtendedResponseBody, MAX_PAGE_ENTRIES, MAX_RESPONSE_BYTES,
    NODE_METRICS_VERSION, NodeMetrics, OrderingEngine, RequestBody, ResponseBody, Unavailable, VersionEntry,
};
use quipu_consensus::bft;
use quipu_crypto::id::{Height, Slot, TimeMs, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::block::Block;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::prover::ReceiptOptions;
use quipu_ledger::range::KeyRange;
use quipu_ledger::result::Outcome;
use quipu_ledger::store::{ReadView, Store, StoreError};
use quipu_ledger::transaction::SignedTransaction;
use tokio::sync::oneshot;

pub(crate) use self::link_records::LinkRecords;
pub(crate) use self::shards::check_served;
pub(crate) use self::values::value_before;
use crate::backup::BackupService;
use crate::clock;
use crate::inbox::LoopEvent;
use crate::limits::{LONG_POLL_TIMEOUT, STATE_PROOF_WAIT};
use crate::membership::CurrentMembership;
use crate::mempool::admission;
use crate::mempool::ingress::IngressSender;
use crate::network::RequestHandler;
use crate::protocol::block::to_configuration;
use crate::protocol::responder::Responder;
use crate::replica::Event;
use crate::storage::corruption::CorruptionReporter;
use crate::sync::snapshot_server::SnapshotServer;
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::status::SharedStatus;

/// Maximum bytes of values in one page.
const MAX_PAGE_BYTES: usize = MAX_RESPONSE_BYTES / 2;

/// Serves client requests.
pub struct ClientService {
    /// The store that reads are served from. If the node has an archive, this handle also reads pruned blocks.
    pub store: Store,
    /// The ingress queue for submitted transactions.
    pub door: IngressSender,
    /// The channel to the event loop.
    pub events: Sender<LoopEvent>,
    /// The current membership.
    pub members: CurrentMembership,
    /// The status that the event loop publishes.
    pub status: Arc<SharedStatus>,
    /// Receives reports of corrupt blocks.
    pub damages: CorruptionReporter,
    /// Latency histograms of the pipeline stages.
    pub stages: Arc<PipelineLatencies>,
    /// Serves backup requests.
    pub backups: BackupService,
    /// Serves state snapshots.
    pub images: SnapshotServer,
}

impl RequestHandler for ClientService {
    fn submit(&self, caller: PublicKey, transaction: Vec<u8>, reply: Responder) {
        match self.unavailable_reason(&transaction) {
            Some(unavailable) => reply.respond(ResponseBody::Unavailable(unavailable)),
            None => self.offer_when_current(transaction, reply, move |ingress, transaction, reply| {
                ingress.offer(caller, transaction, reply);
            }),
        }
    }

    fn call(&self, caller: PublicKey, request: RequestBody) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        match request {
            RequestBody::Transfer { to } => {
                let response = self.on_transfer_request(caller, to);
                Box::pin(std::future::ready(response))
            }
            RequestBody::Backup { id } => Box::pin(self.backups.answer(caller, id)),
            RequestBody::Supply(sync_request) => Box::pin(self.on_sync_request(caller, Level::INITIAL, sync_request)),
            request => Box::pin(self.handle_request(request)),
        }
    }

    fn can_judge(&self, key: PublicKey) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        // No later block makes these valid.
        let is_ended = self.members.in_force().records().is_replaced(&key) || self.members.deny().keys().contains(&key);
        Box::pin(async move { is_ended || self.confirm_read(Consistency::Linearizable).await.is_ok() })
    }

    fn removing_recovery(&self, key: PublicKey) -> Option<Height> {
        self.members.removed.lock().height(&self.store, &key).filter(|_| !self.members.deny().keys().contains(&key))
    }

    fn call_extended(
        &self,
        caller: PublicKey,
        request: ExtendedRequestBody,
    ) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        match request {
            ExtendedRequestBody::Supply { level, request } => Box::pin(self.on_sync_request(caller, level, request)),
            ExtendedRequestBody::UseReserve => Box::pin(std::future::ready(self.on_reserve_request(caller))),
            request => Box::pin(self.handle_extended_request(request)),
        }
    }
}

impl ClientService {
    /// Submits a transaction that arrived over HTTP. An HTTP client has no key, so its IP address identifies it for
    /// quotas.
    pub(crate) fn submit_from(&self, address: IpAddr, transaction: Vec<u8>, reply: Responder) {
        match (self.unavailable_reason(&transaction), self.own_key()) {
            (None, Some(own_key)) => self.offer_when_current(transaction, reply, move |ingress, transaction, reply| {
                ingress.offer_from(address, own_key, transaction, reply);
            }),
            (unavailable, _) => {
                reply.respond(ResponseBody::Unavailable(unavailable.unwrap_or(Unavailable::NotAMember)));
            }
        }
    }

    /// Why this node cannot accept the transaction now, if it cannot.
    fn unavailable_reason(&self, transaction: &[u8]) -> Option<Unavailable> {
        let may_use_reserve = || {
            let sender = SignedTransaction::claimed_sender(transaction);
            self.status.reserve.is_open() && sender.is_some_and(|sender| self.is_administrator(sender))
        };
        // With a full disk, this node would not receive the block with the transaction, so it could not respond.
        let full = self.status.disk_full().filter(|_| !may_use_reserve());
        full.map(|node| Unavailable::DiskFull { node }).or_else(|| self.not_a_member_error())
    }

    fn is_administrator(&self, key: PublicKey) -> bool {
        self.members.now().organisations.iter().any(|listed| listed.key == key)
    }

    fn on_reserve_request(&self, caller: PublicKey) -> ResponseBody {
        if !self.is_administrator(caller) {
            return ResponseBody::Unavailable(Unavailable::NotAllowed);
        }
        let is_full = self.status.disk_full().is_some();
        if is_full {
            self.status.reserve.open();
        }
        ExtendedResponseBody::UseReserve(is_full).to_response()
    }

    /// Serves a request that does not depend on the caller's identity.
    pub(crate) async fn handle_request(&self, body: RequestBody) -> ResponseBody {
        if !matches!(body, RequestBody::Status | RequestBody::Measures)
            && let Some(unavailable) = self.not_a_member_error()
        {
            return ResponseBody::Unavailable(unavailable);
        }
        match body {
            RequestBody::Submit { .. }
            | RequestBody::Backup { .. }
            | RequestBody::Transfer { .. }
            | RequestBody::Supply(_) => invalid("this request type is not supported on this path"),
            RequestBody::Lookup { id, expires_at } => self.serve_lookup(|| self.lookup(id, expires_at)).await,
            RequestBody::Prove { id, newest, since } => {
                self.serve_lookup(|| self.prove(id, ReceiptOptions { newest, since })).await
            }
            RequestBody::ProveState { question, at: Some(at), since, limit, consistency } => {
                self.serve_read(consistency, || self.prove_state_at(question, at, since, limit)).await
            }
            RequestBody::ProveState { question, at: None, since, limit, consistency } => {
                // Boxed, so that other requests do not pay for this future's size.
                Box::pin(self.prove_latest_state(question, since, limit, consistency, STATE_PROOF_WAIT)).await
            }
            RequestBody::Get { namespace, key, at, consistency } => {
                self.confirm_and_serve(consistency, || self.get(&namespace, &key, at)).await
            }
            RequestBody::Scan { namespace, prefix, after, at, limit, consistency } => {
                let range = KeyRange::new(namespace, prefix);
                self.serve_read(consistency, || self.scan(&range, after.as_ref(), at, limit)).await
            }
            RequestBody::History { namespace, key, after, limit, consistency } => {
                self.serve_read(consistency, || self.history(&namespace, &key, after, false, limit)).await
            }
            RequestBody::Block { height } => self.serve_from_store(|| self.block(height)),
            RequestBody::Await { after } => {
                let mut executed = self.status.watch_executed();
                let _ = tokio::time::timeout(LONG_POLL_TIMEOUT, executed.wait_for(|height| *height > after)).await;
                self.serve_from_store(|| self.block(None))
            }
            RequestBody::AwaitCertified { height } => {
                let mut certified = self.status.watch_certified();
                let _ = tokio::time::timeout(LONG_POLL_TIMEOUT, certified.wait_for(|newest| *newest >= height)).await;
                let height = *certified.borrow();
                ResponseBody::Certified { height }
            }
            RequestBody::Membership => self.serve_read(Consistency::Linearizable, || self.membership()).await,
            RequestBody::Change { request } => self.on_change_request(request).await,
            RequestBody::Status => ResponseBody::Status(Box::new(self.status.get())),
            RequestBody::Measures => ResponseBody::Measures(Box::new(self.node_metrics())),
        }
    }

    fn on_transfer_request(&self, caller: PublicKey, to: Option<Slot>) -> ResponseBody {
        let membership = self.members.now();
        let error = if !self.is_administrator(caller) {
            Unavailable::NotAllowed
        } else if !self.status.leads() {
            Unavailable::NotLeader
        } else if let Some(slot) = to.filter(|slot| !membership.voters().any(|voter| voter.slot == *slot)) {
            Unavailable::Invalid(format!("slot {slot} is not a voter"))
        } else if let Some(next) = self.next_in_turn(&membership).filter(|next| to.is_some_and(|to| to != *next)) {
            Unavailable::Invalid(format!("the voters of a BFT chain lead in turn, and slot {next} is next"))
        } else if self.events.try_send(LoopEvent::Replica(Event::Transfer { to })).is_err() {
            Unavailable::Busy
        } else {
            return ResponseBody::Transferring;
        };
        ResponseBody::Unavailable(error)
    }

    /// On a BFT chain, the candidate of the next term. A leader cannot choose another successor.
    fn next_in_turn(&self, membership: &Membership) -> Option<Slot> {
        let next = bft::candidate(&to_configuration(membership), self.status.get().term.next());
        next.filter(|_| self.status.engine() == OrderingEngine::Bft)
    }

    /// This node's key in the current membership, or `None` if it is not a member.
    fn own_key(&self) -> Option<PublicKey> {
        let slot = self.status.slot();
        let membership = self.members.now();
        membership.in_slot(slot).next().map(|node| node.key)
    }

    /// The error to return if this node is not in the membership. Such a node receives no new blocks, so its data is
    /// stale.
    fn not_a_member_error(&self) -> Option<Unavailable> {
        self.own_key().is_none().then_some(Unavailable::NotAMember)
    }

    fn node_metrics(&self) -> NodeMetrics {
        NodeMetrics {
            version: NODE_METRICS_VERSION,
            slot: self.status.slot(),
            now: clock::wall(),
            usage: ProcessUsage::now(),
            stages: self.stages.read(),
        }
    }

    /// Runs a transaction lookup. A definite result (executed, or expired) is returned at once. Otherwise the lookup is
    /// repeated as a linearizable read, because this node may lag, for example while it re-executes blocks after a
    /// restart.
    async fn serve_lookup(&self, lookup: impl Fn() -> Result<ResponseBody, StoreError>) -> ResponseBody {
        match self.serve_from_store(&lookup) {
            ResponseBody::Possible { .. } | ResponseBody::NotFound { .. } => {
                self.serve_read(Consistency::Linearizable, lookup).await
            }
            definite => definite,
        }
    }

    /// Serves a store read at the given consistency level.
    async fn serve_read(
        &self,
        consistency: Consistency,
        read: impl FnOnce() -> Result<ResponseBody, StoreError>,
    ) -> ResponseBody {
        self.confirm_and_serve(consistency, || self.serve_from_store(read)).await
    }

    async fn confirm_and_serve(&self, consistency: Consistency, serve: impl FnOnce() -> ResponseBody) -> ResponseBody {
        let started = Instant::now();
        match self.confirm_read(consistency).await {
            Ok(()) => {
                let confirmed = Instant::now();
                let waited = confirmed.saturating_duration_since(started);
                self.stages.read.queue.record(waited, 1);
                let response = serve();
                self.stages.read.service.record(confirmed.elapsed(), 1);
                response
            }
            Err(unavailable) => ResponseBody::Unavailable(unavailable),
        }
    }

    /// For a linearizable read, waits until this node has executed everything that was committed when the request
    /// arrived.
    pub(crate) async fn confirm_read(&self, consistency: Consistency) -> Result<(), Unavailable> {
        if consistency == Consistency::Local {
            return Ok(());
        }
        // A follower with a full disk accepts no blocks, so it cannot catch up.
        if let Some(node) = self.status.disk_full().filter(|_| !self.status.leads() && !self.status.reserve.is_open()) {
            return Err(Unavailable::DiskFull { node });
        }
        let (sender, receiver) = oneshot::channel();
        self.events.try_send(LoopEvent::Read(sender)).map_err(|_| Unavailable::Busy)?;
        let trace = self.status.slow_writes.as_ref().map(|log| log.trace_read());
        let confirmation = receiver.await;
        if let Some(mut trace) = trace {
            trace.is_confirmed = confirmation.clone().ok();
        }
        match confirmation {
            Ok(true) => Ok(()),
            Ok(false) => Err(Unavailable::NoLeader),
            Err(_) => Err(Unavailable::Stopping),
        }
    }

    fn serve_from_store(&self, read: impl FnOnce() -> Result<ResponseBody, StoreError>) -> ResponseBody {
        self.read_store(read).unwrap_or_else(ResponseBody::Unavailable)
    }

    /// Reads from the local store without confirming freshness, and reports any corruption for repair.
    pub(crate) fn read_store<T>(&self, read: impl FnOnce() -> Result<T, StoreError>) -> Result<T, Unavailable> {
        let gated_read = || {
            let result = read();
            self.members.edit_gate().pass();
            result
        };
        // The read may block on the disk, so let another thread take over this worker's other tasks.
        tokio::task::block_in_place(gated_read).map_err(|error| {
            if let StoreError::NotHere { from, .. } = error {
                return Unavailable::NotKnownHere { from };
            }
            // The archive's reader logs its own failures, at a limited rate.
            if !error.is_archive_failure() {
                tracing::error!(%error, "store read failed");
                self.damages.report(&error);
            }
            Unavailable::Store(error.to_string())
        })
    }

    /// Returns a block and the outcomes of its transactions, or `None` if this node has not executed it yet.
    pub(crate) fn executed_block(&self, height: Height) -> Result<Option<(Block, Vec<Outcome>)>, Unavailable> {
        if let Some(recent) = self.status.recent(height) {
            return Ok(Some(recent));
        }
        self.read_store(|| {
            let view = self.store.view()?;
            if height > view.height() {
                return Ok(None);
            }
            let block = self.store.block(height)?;
            block.map(|block| Ok((block, outcomes(&view, height)?))).transpose()
        })
    }

    fn lookup(&self, id: TransactionId, expires_at: Option<TimeMs>) -> Result<ResponseBody, StoreError> {
        let view = self.store.view()?;
        let height = view.height();
        if let Some(receipt) = admission::find_transaction_status(&self.store, id)? {
            return Ok(ResponseBody::Executed(receipt));
        }
        let Some(expires_at) = expires_at else {
            self.store.check_known(Height::ZERO, Height(u64::MAX))?;
            return Ok(ResponseBody::NotFound { height });
        };
        // The view was taken before the index lookup. So if the transaction had expired at the view's height, it can no
        // longer be executed.
        let time = self.store.header(height)?.map_or(TimeMs::ZERO, |header| header.time);
        if time >= expires_at {
            // The transaction may be in a block that this node does not have.
            self.store.check_known(Height::ZERO, Height(u64::MAX))?;
            return Ok(ResponseBody::Never { height });
        }
        if self.status.time() >= expires_at {
            let _busy = self.events.try_send(LoopEvent::Replica(Event::Expire { time: expires_at }));
        }
        Ok(ResponseBody::Possible { time, height })
    }

    fn get(&self, namespace: &Namespace, key: &[u8], at: Option<Height>) -> ResponseBody {
        let read = |view: &ReadView<'_>| read_value(view, namespace, key, at);
        match at {
            None => self.serve_current(read),
            Some(_) => self.serve_from_store(|| read(&self.store.view()?)),
        }
    }

    /// Most current values are cached in memory. Reading them cannot block, which avoids `block_in_place`.
    fn serve_current(&self, mut read: impl FnMut(&ReadView<'_>) -> Result<ResponseBody, StoreError>) -> ResponseBody {
        match self.store.try_read_cached(&mut read) {
            Ok(Some(response)) if self.members.edit_gate().is_open() => response,
            _ => self.serve_from_store(|| read(&self.store.view()?)),
        }
    }

    /// Like [`Self::handle_request`] for a key's history. With `reverse`, it lists the newest version first.
    pub(crate) async fn serve_history(
        &self,
        namespace: &Namespace,
        key: &[u8],
        after: Option<Version>,
        reverse: bool,
        limit: u32,
        consistency: Consistency,
    ) -> ResponseBody {
        match self.not_a_member_error() {
            Some(unavailable) => ResponseBody::Unavailable(unavailable),
            None => self.serve_read(consistency, || self.history(namespace, key, after, reverse, limit)).await,
        }
    }

    fn history(
        &self,
        namespace: &Namespace,
        key: &[u8],
        after: Option<Version>,
        reverse: bool,
        limit: u32,
    ) -> Result<ResponseBody, StoreError> {
        let view = self.store.view()?;
        let page = if reverse {
            view.reverse_history(namespace, key, after, clamp_page_size(limit), MAX_PAGE_BYTES)?
        } else {
            view.history(namespace, key, after, clamp_page_size(limit), MAX_PAGE_BYTES)?
        };
        let is_unknown = page.items.is_empty() && after.is_none();
        if is_unknown && !shards::can_be_stored(key) && view.shard_record(namespace, None)?.is_some() {
            return Ok(ResponseBody::Unavailable(shards::not_routed()));
        }
        let versions = page
            .items
            .into_iter()
            .map(|item| VersionEntry {
                version: item.version,
                id: item.id,
                value: item.value.map(serde_bytes::ByteBuf::from),
            })
            .collect();
        Ok(ResponseBody::Versions { versions, next: page.next, height: view.height() })
    }

    fn membership(&self) -> Result<ResponseBody, StoreError> {
        let executed = self.store.view()?.height();
        let last = self.store.header(executed)?;
        self.block(Some(last.map_or(Height::ZERO, |header| header.membership)))
    }

    fn block(&self, height: Option<Height>) -> Result<ResponseBody, StoreError> {
        let view = self.store.view()?;
        let executed = view.height();
        let requested = height.unwrap_or(executed);
        let (block, outcomes) = if requested > executed {
            (None, Vec::new())
        } else {
            let encoded = self.store.block(requested)?.map(|block| block.encode().into());
            (encoded, outcomes(&view, requested)?)
        };
        Ok(ResponseBody::Block { block, outcomes, height: executed })
    }
}

fn read_value(
    view: &ReadView<'_>,
    namespace: &Namespace,
    key: &[u8],
    at: Option<Height>,
) -> Result<ResponseBody, StoreError> {
    let height = view.height();
    let found = match at {
        Some(at) if at > height => {
            let text = format!("this node has not executed height {at} yet; its last executed block is {height}");
            return Ok(invalid(text));
        }
        _ if let Some(refusal) = check_served(view, namespace, key, at)? => {
            return Ok(ResponseBody::Unavailable(refusal));
        }
        Some(at) => view.get_at(namespace, key, at)?,
        None => view.get(namespace, key)?,
    };
    Ok(ResponseBody::Value { entry: found.map(Entry::from), height: at.unwrap_or(height) })
}

fn invalid(reason: impl Into<String>) -> ResponseBody {
    ResponseBody::Unavailable(Unavailable::Invalid(reason.into()))
}

fn outcomes(view: &ReadView<'_>, height: Height) -> Result<Vec<Outcome>, StoreError> {
    Ok(view.results(height)?.map_or_else(Vec::new, |record| record.outcomes))
}

fn clamp_page_size(limit: u32) -> usize {
    usize::try_from(limit.clamp(1, MAX_PAGE_ENTRIES)).unwrap_or(1)
}
