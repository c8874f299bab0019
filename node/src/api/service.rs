//! Keeps the answers to clients' calls: submissions go to admission, reads to the store, once they are confirmed.
//!
//! Invariant: a linearizable read is served from a state that was confirmed after the call came in. Nothing here
//! writes. Leaves scans to `scans`, and what is proven to outsiders to `proofs`.

mod proofs;
mod scans;

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::Sender;
use quipu_client::protocol::metrics::Usage;
use quipu_client::protocol::{
    Answer, Call, ChangeRefusal, Consistency, Entry, ExtendedCall, MAX_PAGE_ENTRIES, MAX_REQUEST_BYTES,
    MAX_RESPONSE_BYTES, MEASURES_VERSION, Measures, Supply, SupplyCall, Unavailable, VersionEntry,
};
use quipu_crypto::id::{Height, Slot, TimeMs, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::limits::RUN_BYTES;
use quipu_ledger::membership::SignedRequest;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::prover::Reach;
use quipu_ledger::range::KeyRange;
use quipu_ledger::result::Outcome;
use quipu_ledger::store::{ReadView, Store, StoreError};
use tokio::sync::oneshot;

use crate::backup::Backups;
use crate::clock;
use crate::inbox::RunEvent;
use crate::limits::AWAIT_WAIT;
use crate::membership::Members;
use crate::mempool::admission;
use crate::mempool::ingress::Door;
use crate::network::CallHandler;
use crate::protocol::responder::Reply;
use crate::replica::Event;
use crate::storage::corruption::Damages;
use crate::sync::snapshot_server::Images;
use crate::telemetry::latency::Stages;
use crate::telemetry::status::SharedStatus;

/// Most bytes of values in one page.
const MAX_PAGE_BYTES: usize = MAX_RESPONSE_BYTES / 2;

/// Serves the calls of clients.
pub struct ClientService {
    /// The executed state.
    pub store: Store,
    /// To admission.
    pub door: Door,
    /// To the run loop.
    pub events: Sender<RunEvent>,
    /// Who takes part.
    pub members: Members,
    /// What is known of the replica.
    pub status: Arc<SharedStatus>,
    /// Whom damaged blocks are told to.
    pub damages: Damages,
    /// Where times are counted.
    pub stages: Arc<Stages>,
    /// Who makes backups.
    pub backups: Backups,
    /// Who offers state images.
    pub images: Images,
}

impl CallHandler for ClientService {
    fn submit(&self, caller: PublicKey, transaction: Vec<u8>, reply: Reply) {
        match self.takes_none() {
            Some(unavailable) => reply.give(Answer::Unavailable(unavailable)),
            None => self.door.offer(caller, transaction, reply),
        }
    }

    fn call(&self, caller: PublicKey, call: Call) -> Pin<Box<dyn Future<Output = Answer> + Send + '_>> {
        match call {
            Call::Transfer { to } => {
                let answer = self.transfer(caller, to);
                Box::pin(std::future::ready(answer))
            }
            Call::Backup { id } => Box::pin(self.backups.answer(caller, id)),
            Call::Supply(wanted) => Box::pin(self.supply(caller, wanted)),
            call => Box::pin(self.answer(call)),
        }
    }

    fn call_extended(&self, _: PublicKey, call: ExtendedCall) -> Pin<Box<dyn Future<Output = Answer> + Send + '_>> {
        Box::pin(self.answer_extended(call))
    }
}

impl ClientService {
    /// Takes a transaction that came over HTTP: whoever brings it has shown no key, so its address stands for it.
    pub(crate) fn submit_from(&self, address: IpAddr, transaction: Vec<u8>, reply: Reply) {
        match (self.takes_none(), self.own_key()) {
            (None, Some(own)) => self.door.offer_from(address, own, transaction, reply),
            (unavailable, _) => {
                reply.give(Answer::Unavailable(unavailable.unwrap_or(Unavailable::NotAMember)));
            }
        }
    }

    /// Why this node takes no transactions.
    fn takes_none(&self) -> Option<Unavailable> {
        // What is ordered elsewhere this node would not see, so it could not answer.
        let full = self.status.disk_full().map(|node| Unavailable::DiskFull { node });
        full.or_else(|| self.no_member())
    }

    /// Answers a call for which it does not matter who asks.
    pub(crate) async fn answer(&self, call: Call) -> Answer {
        if !matches!(call, Call::Status | Call::Measures)
            && let Some(unavailable) = self.no_member()
        {
            return Answer::Unavailable(unavailable);
        }
        match call {
            Call::Submit { .. } | Call::Backup { .. } | Call::Transfer { .. } | Call::Supply(_) => {
                Answer::Unavailable(Unavailable::Invalid("it is taken elsewhere".to_owned()))
            }
            Call::Lookup { id, expires_at } => self.find(|| self.lookup(id, expires_at)).await,
            Call::Prove { id, newest, since } => self.find(|| self.prove(id, Reach { newest, since })).await,
            Call::ProveState {
                question,
                at,
                since,
                limit,
                consistency,
            } => {
                self.read(consistency, || self.prove_state(question, at, since, limit))
                    .await
            }
            Call::Get {
                namespace,
                key,
                at,
                consistency,
            } => self.confirmed(consistency, || self.get(&namespace, &key, at)).await,
            Call::Scan {
                namespace,
                prefix,
                after,
                at,
                limit,
                consistency,
            } => {
                let range = KeyRange::new(namespace, prefix);
                self.read(consistency, || self.scan(&range, after.as_ref(), at, limit))
                    .await
            }
            Call::History {
                namespace,
                key,
                after,
                limit,
                consistency,
            } => {
                self.read(consistency, || self.history(&namespace, &key, after, limit))
                    .await
            }
            Call::Block { height } => self.served(|| self.block(height)),
            Call::Await { after } => {
                let mut executed = self.status.watch_executed();
                let _ = tokio::time::timeout(AWAIT_WAIT, executed.wait_for(|height| *height > after)).await;
                self.served(|| self.block(None))
            }
            Call::AwaitCertified { height } => {
                let mut certified = self.status.watch_certified();
                let _ = tokio::time::timeout(AWAIT_WAIT, certified.wait_for(|newest| *newest >= height)).await;
                let height = *certified.borrow();
                Answer::Certified { height }
            }
            Call::Membership => self.read(Consistency::Linearizable, || self.membership()).await,
            Call::Change { request } => self.change(request).await,
            Call::Status => Answer::Status(Box::new(self.status.get())),
            Call::Measures => Answer::Measures(Box::new(self.measures())),
        }
    }

    /// What a node wants that did not see the whole chain. It costs much, so nobody else gets it; but for headers, by
    /// which whoever may read can see what this network has decided.
    async fn supply(&self, caller: PublicKey, wanted: SupplyCall) -> Answer {
        let membership = self.members.now();
        let mut nodes = membership.nodes.iter().chain(&membership.outgoing);
        if !matches!(wanted, SupplyCall::Headers { .. }) && !nodes.any(|node| node.key == caller) {
            return Answer::Unavailable(Unavailable::NotANode);
        }
        match wanted {
            SupplyCall::Image => self.images.answer(None).await,
            SupplyCall::Chunk { hash } => self.images.answer(Some(hash)).await,
            SupplyCall::Headers { first } => self.served(|| {
                let run = self.store.header_run(first)?;
                Ok(Answer::Supply(Supply::Headers(run.map(Box::new))))
            }),
            SupplyCall::Blocks { first, last } => self.served(|| {
                let past = self.store.past(first, last, RUN_BYTES)?;
                Ok(Answer::Supply(Supply::Blocks(past)))
            }),
        }
    }

    /// Whoever may connect may bring a request: what counts are the signatures in it.
    async fn change(&self, request: Vec<u8>) -> Answer {
        if !self.status.leads() {
            return Answer::Unavailable(Unavailable::NotLeader);
        }
        let request: SignedRequest = match codec::decode(&request, MAX_REQUEST_BYTES) {
            Ok(request) => request,
            Err(error) => return Answer::Refused(ChangeRefusal::Invalid(format!("not a request: {error}"))),
        };
        let (answer, answered) = oneshot::channel();
        let change = RunEvent::Change {
            request: Box::new(request),
            reply: Reply::new(|with| drop(answer.send(with))),
        };
        if self.events.try_send(change).is_err() {
            return Answer::Unavailable(Unavailable::Busy);
        }
        match answered.await {
            Ok(Answer::Refused(ChangeRefusal::NotLeader)) => Answer::Unavailable(Unavailable::NotLeader),
            Ok(answer) => answer,
            Err(_) => Answer::Unavailable(Unavailable::Stopping),
        }
    }

    fn transfer(&self, caller: PublicKey, to: Option<Slot>) -> Answer {
        let membership = self.members.now();
        let administers = membership.organisations.iter().any(|listed| listed.key == caller);
        let refused = if !administers {
            Unavailable::NotAllowed
        } else if !self.status.leads() {
            Unavailable::NotLeader
        } else if let Some(slot) = to.filter(|slot| !membership.voters().any(|voter| voter.slot == *slot)) {
            Unavailable::Invalid(format!("slot {slot} has no vote"))
        } else if self.events.try_send(RunEvent::Replica(Event::Transfer { to })).is_err() {
            Unavailable::Busy
        } else {
            return Answer::Transferring;
        };
        Answer::Unavailable(refused)
    }

    /// The key by which the chain names this node, if it does.
    fn own_key(&self) -> Option<PublicKey> {
        let (slot, membership) = (self.status.slot(), self.members.now());
        membership.in_slot(slot).next().map(|node| node.key)
    }

    /// Why a node that the chain does not name answers nobody: it hears of nothing new.
    fn no_member(&self) -> Option<Unavailable> {
        self.own_key().is_none().then_some(Unavailable::NotAMember)
    }

    fn measures(&self) -> Measures {
        Measures {
            version: MEASURES_VERSION,
            slot: self.status.slot(),
            now: clock::wall(),
            usage: Usage::now(),
            stages: self.stages.read(),
        }
    }

    /// What is found, or can never come, is certain here and now. That it is not there is said only of a state that has
    /// everything that was committed when the call came in: a node that restarts has yet to execute again.
    async fn find(&self, look: impl Fn() -> Result<Answer, StoreError>) -> Answer {
        match self.served(&look) {
            Answer::Possible { .. } | Answer::NotFound { .. } => self.read(Consistency::Linearizable, look).await,
            certain => certain,
        }
    }

    /// Serves a read from a state that is as fresh as it must be.
    async fn read(&self, consistency: Consistency, read: impl FnOnce() -> Result<Answer, StoreError>) -> Answer {
        self.confirmed(consistency, || self.served(read)).await
    }

    async fn confirmed(&self, consistency: Consistency, serve: impl FnOnce() -> Answer) -> Answer {
        let begun = Instant::now();
        match self.confirm(consistency).await {
            Ok(()) => {
                let confirmed = Instant::now();
                let waited = confirmed.saturating_duration_since(begun);
                self.stages.read.queue.record(waited, 1);
                let answer = serve();
                self.stages.read.service.record(confirmed.elapsed(), 1);
                answer
            }
            Err(unavailable) => Answer::Unavailable(unavailable),
        }
    }

    /// Waits until this node has executed everything that was committed when the call came in.
    pub(crate) async fn confirm(&self, consistency: Consistency) -> Result<(), Unavailable> {
        if consistency == Consistency::Local {
            return Ok(());
        }
        // A follower that takes no blocks does not get to see what was committed since.
        if let Some(node) = self.status.disk_full().filter(|_| !self.status.leads()) {
            return Err(Unavailable::DiskFull { node });
        }
        let (answer, answered) = oneshot::channel();
        self.events
            .try_send(RunEvent::Read(answer))
            .map_err(|_| Unavailable::Busy)?;
        match answered.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Unavailable::NoLeader),
            Err(_) => Err(Unavailable::Stopping),
        }
    }

    fn served(&self, read: impl FnOnce() -> Result<Answer, StoreError>) -> Answer {
        self.look(read).unwrap_or_else(Answer::Unavailable)
    }

    /// Reads from the store, as it is. What is found damaged is told of.
    pub(crate) fn look<T>(&self, read: impl FnOnce() -> Result<T, StoreError>) -> Result<T, Unavailable> {
        // A read may wait for the disk; in place, so that the connections of this worker go on elsewhere meanwhile.
        tokio::task::block_in_place(read).map_err(|error| {
            if let StoreError::NotHere { from, .. } = error {
                return Unavailable::NotKnownHere { from };
            }
            tracing::error!(%error, "a read failed");
            self.damages.tell(&error);
            Unavailable::Store(error.to_string())
        })
    }

    /// A block and what came of its transactions; none where it is not executed here yet.
    pub(crate) fn executed_block(&self, height: Height) -> Result<Option<(Block, Vec<Outcome>)>, Unavailable> {
        if let Some(recent) = self.status.recent(height) {
            return Ok(Some(recent));
        }
        self.look(|| {
            let view = self.store.view()?;
            if height > view.height() {
                return Ok(None);
            }
            let block = self.store.block(height)?;
            block.map(|block| Ok((block, outcomes(&view, height)?))).transpose()
        })
    }

    fn lookup(&self, id: TransactionId, expires_at: Option<TimeMs>) -> Result<Answer, StoreError> {
        let view = self.store.view()?;
        let height = view.height();
        if let Some(receipt) = admission::find(&self.store, id)? {
            return Ok(Answer::Executed(receipt));
        }
        let Some(expires_at) = expires_at else {
            self.store.check_known(Height::ZERO, Height(u64::MAX))?;
            return Ok(Answer::NotFound { height });
        };
        // The view is older than the look into the index: whatever it has outlived can no longer come.
        let time = self.store.header(height)?.map_or(TimeMs::ZERO, |header| header.time);
        if time >= expires_at {
            // It may have come before this node did.
            self.store.check_known(Height::ZERO, Height(u64::MAX))?;
            return Ok(Answer::Never { height });
        }
        if self.status.time() >= expires_at {
            let _busy = self
                .events
                .try_send(RunEvent::Replica(Event::Expire { time: expires_at }));
        }
        Ok(Answer::Possible { time, height })
    }

    fn get(&self, namespace: &Namespace, key: &[u8], at: Option<Height>) -> Answer {
        let read = |view: &ReadView<'_>| value(view, namespace, key, at);
        // Most values of now are in memory: then no other thread must stand in for this one.
        let at_hand = if at.is_none() {
            self.store.at_hand(read)
        } else {
            Ok(None)
        };
        match at_hand {
            Ok(Some(answer)) => answer,
            _ => self.served(|| read(&self.store.view()?)),
        }
    }

    fn history(
        &self,
        namespace: &Namespace,
        key: &[u8],
        after: Option<Version>,
        limit: u32,
    ) -> Result<Answer, StoreError> {
        let view = self.store.view()?;
        let page = view.history(namespace, key, after, page_entries(limit), MAX_PAGE_BYTES)?;
        let versions = page
            .items
            .into_iter()
            .map(|item| VersionEntry {
                version: item.version,
                id: item.id,
                value: item.value.map(serde_bytes::ByteBuf::from),
            })
            .collect();
        Ok(Answer::Versions {
            versions,
            next: page.next,
            height: view.height(),
        })
    }

    fn membership(&self) -> Result<Answer, StoreError> {
        let executed = self.store.view()?.height();
        let last = self.store.header(executed)?;
        self.block(Some(last.map_or(Height::ZERO, |header| header.membership)))
    }

    fn block(&self, height: Option<Height>) -> Result<Answer, StoreError> {
        let view = self.store.view()?;
        let executed = view.height();
        let wanted = height.unwrap_or(executed);
        if wanted > executed {
            return Ok(Answer::Block {
                block: None,
                outcomes: Vec::new(),
                height: executed,
            });
        }
        let block = self
            .store
            .block(wanted)?
            .map(|block| serde_bytes::ByteBuf::from(block.encode()));
        let outcomes = outcomes(&view, wanted)?;
        Ok(Answer::Block {
            block,
            outcomes,
            height: executed,
        })
    }
}

fn value(view: &ReadView<'_>, namespace: &Namespace, key: &[u8], at: Option<Height>) -> Result<Answer, StoreError> {
    let height = view.height();
    let found = match at {
        Some(at) if at > height => {
            let text = format!("height {at} is not executed here yet, the last one is {height}");
            return Ok(Answer::Unavailable(Unavailable::Invalid(text)));
        }
        Some(at) => view.get_at(namespace, key, at)?,
        None => view.get(namespace, key)?,
    };
    Ok(Answer::Value {
        entry: found.map(Entry::from),
        height: at.unwrap_or(height),
    })
}

fn outcomes(view: &ReadView<'_>, height: Height) -> Result<Vec<Outcome>, StoreError> {
    Ok(view.results(height)?.map_or_else(Vec::new, |record| record.outcomes))
}

fn page_entries(limit: u32) -> usize {
    usize::try_from(limit.clamp(1, MAX_PAGE_ENTRIES)).unwrap_or(1)
}
