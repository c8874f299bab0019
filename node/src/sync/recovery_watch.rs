//! Halts the node once a peer proves a forced recovery that has removed it, or has discarded blocks that it has executed.
//!
//! A removed node sees only that the survivor has no connection to it, and may continue the old chain with the other
//! removed nodes. A kept node sees a later term, but gets no block. So the watch asks for a proof in those two cases, and
//! sends nothing while all peers are connected and the node follows a leader.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::Sender;
use quipu_client::protocol::{MEMBERSHIP_PROOF, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, KnownNetwork, Reader};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::{Block, Header};
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_RECEIPT_BYTES;
use quipu_ledger::membership::{Membership, NodeRole};
use quipu_ledger::receipt::{Certification, VerifiedCertification, VerifyPolicy, VoterSetTransition};
use quipu_ledger::recovery::RecoverySummary;
use quipu_ledger::store::Store;

use super::abandoned::Abandoned;
use super::answers::gather;
use super::membership_query::{MembershipQuery, REQUEST_TIMEOUT};
use crate::evidence;
use crate::inbox::LoopEvent;
use crate::membership::CurrentMembership;
use crate::telemetry::status::SharedStatus;

/// The pause before the first check, and between checks that send nothing. It is about as long as an election, so that
/// old nodes which start together commit little before they halt.
const MIN_PAUSE: Duration = Duration::from_millis(200);
/// The longest pause between two requests to a peer that stays away.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// From how many of its last memberships a node asks for the proof. A change makes two.
const MAX_PROOF_STARTS: usize = 7;
/// How many uncertified blocks of the survivor a node fetches to compare the chains.
const MAX_UNCERTIFIED_BLOCKS: usize = 256;

pub(crate) struct RecoveryWatch {
    pub(crate) query: MembershipQuery,
    pub(crate) store: Store,
    pub(crate) members: CurrentMembership,
    pub(crate) slot: Slot,
    pub(crate) status: Arc<SharedStatus>,
    pub(crate) events: Sender<LoopEvent>,
}

/// The peers that may know of a recovery.
#[derive(Debug, PartialEq, Eq)]
enum Suspects {
    /// Also the contacts, because the leader may have joined after this node's last block.
    All,
    /// Every listed peer except these.
    Unconnected(Vec<Slot>),
}

/// What one peer has answered.
enum Reply {
    Proves(Abandoned),
    /// Its chain has the block from which the proof was to start, and no recovery that matters.
    Nothing,
    /// Its chain may lack that block.
    NoProof,
}

impl RecoveryWatch {
    /// Runs until the process exits, or the node has been told to halt.
    pub(crate) fn run(&self) {
        let mut pause = Duration::ZERO;
        let mut waited = Duration::ZERO;
        let mut asked = None;
        loop {
            thread::sleep(MIN_PAUSE);
            waited = waited.saturating_add(MIN_PAUSE);
            let suspects = self.suspects(&self.members.now());
            // A new sign is followed up at once, even while another peer stays away.
            let is_new = suspects == Some(Suspects::All) && asked != suspects;
            if suspects.is_none() {
                pause = Duration::ZERO;
            } else if !is_new && waited < pause {
                continue;
            }
            asked = suspects;
            let Some(suspects) = &asked else { continue };
            if let Some(abandoned) = self.ask(suspects) {
                abandoned.save(&evidence::evidence_dir(&self.store));
                let _is_stopping = self.events.send(LoopEvent::Broken(abandoned.to_string()));
                return;
            }
            waited = Duration::ZERO;
            pause = pause.max(MIN_PAUSE).saturating_mul(2).min(MAX_PAUSE);
        }
    }

    fn suspects(&self, membership: &Membership) -> Option<Suspects> {
        let status = self.status.get();
        let connected = Vec::from_iter(self.status.peer_levels().into_iter().map(|(slot, _)| slot).chain([self.slot]));
        let has_leader = status.leader.is_some_and(|leader| connected.contains(&leader));
        // A leader's first block has its term.
        if !has_leader || status.term > self.store.tip().term {
            return Some(Suspects::All);
        }
        // A network can have many learners. They lose their leader when the voters halt.
        let is_voter = membership.node(self.slot).is_some_and(|node| node.role == NodeRole::Voter);
        let lacks_peer = membership.nodes.iter().any(|node| !connected.contains(&node.slot));
        (lacks_peer && is_voter).then_some(Suspects::Unconnected(connected))
    }

    fn ask(&self, suspects: &Suspects) -> Option<Abandoned> {
        let store = &self.store;
        let executed = store.header(store.view().ok()?.height()).ok()??;
        let latest = store.block(executed.membership).ok()??;
        let is_listed = latest.membership()?.in_slot(self.slot).any(|node| node.incarnation == self.query.incarnation);
        let own = OwnChain { store, executed, listed_in: is_listed.then_some(self.slot) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        // The recovery may have discarded this node's last memberships too, and no proof starts from those.
        let earlier =
            |block: &Block| store.block(store.header(block.header().height.previous()?).ok()??.membership).ok()?;
        let mut answered = match suspects {
            Suspects::All => Vec::new(),
            Suspects::Unconnected(connected) => Vec::from_iter(connected.iter().copied().map(Some).chain([None])),
        };
        let mut silent = Vec::new();
        for start in std::iter::successors(Some(latest), earlier).take(MAX_PROOF_STARTS) {
            let nodes = start.membership()?;
            let endpoint = |slot: Option<Slot>| {
                let node = slot.and_then(|slot| nodes.node(slot));
                node.map(|node| (node.key, node.address.clone()))
            };
            let mut sources = self.query.sources(&start);
            // A peer that is silent is asked again only if an earlier membership has another key or address for it.
            sources.retain(|(slot, _)| !answered.contains(slot) && !silent.contains(&endpoint(*slot)));
            let requests = sources.iter().flat_map(|(slot, network)| {
                let ask = |key| self.ask_peer(network.clone(), key, &start, &own);
                self.query.keys.iter().map(ask).map(|reply| async { Some((*slot, reply.await?)) })
            });
            let proven = |(_, reply): &(_, Reply)| match reply {
                Reply::Proves(abandoned) => Some(*abandoned),
                Reply::Nothing | Reply::NoProof => None,
            };
            let replies = runtime.block_on(gather(requests, |replies| replies.iter().any(|it| proven(it).is_some())));
            if let Some(abandoned) = replies.iter().find_map(proven) {
                return Some(abandoned);
            }
            let is_silent = |slot: &Option<Slot>| replies.iter().all(|(from, _)| from != slot);
            silent.extend(sources.iter().map(|(slot, _)| *slot).filter(is_silent).map(endpoint));
            answered.extend(replies.iter().filter(|(_, reply)| matches!(reply, Reply::Nothing)).map(|(slot, _)| *slot));
        }
        None
    }

    /// Returns `None` if the peer does not respond, or refuses `key`.
    async fn ask_peer(
        &self,
        network: KnownNetwork,
        key: &SecretKey,
        start: &Block,
        own: &OwnChain<'_>,
    ) -> Option<Reply> {
        let client = Client::for_network(network, key, ClientSettings::default()).ok()?;
        let reader = client.reader(REQUEST_TIMEOUT);
        let trust = Some((start.header().height, start.hash())).filter(|(height, _)| *height > Height::ZERO);
        let request = RequestBody::Prove { id: MEMBERSHIP_PROOF, newest: true, since: trust.map(|(height, _)| height) };
        let verify = |response| {
            let ResponseBody::Proof { receipt } = response else { return None };
            let proof: Certification = codec::decode(&receipt, MAX_RECEIPT_BYTES).ok()?;
            // A proof from the genesis would rely on keys that may have been replaced because they leaked.
            let verified = proof.verify(&self.query.genesis, trust).ok()?;
            (proof.since.is_some() == trust.is_some()).then_some((proof, verified))
        };
        let reply = match client.call(request, REQUEST_TIMEOUT).await.map(verify) {
            Ok(Some((proof, verified))) => {
                Some(own.compare(&proof, &verified, &reader).await.map_or(Reply::Nothing, Reply::Proves))
            }
            Ok(None) => Some(Reply::NoProof),
            Err(_) => None,
        };
        client.close().await;
        reply
    }
}

/// The asking node's chain.
struct OwnChain<'s> {
    store: &'s Store,
    executed: Header,
    /// The node's slot, if the membership at `executed` lists the node. One that has joined later was not removed.
    listed_in: Option<Slot>,
}

impl OwnChain<'_> {
    /// What the recoveries in `proof`, which `peer` has sent, mean for this node.
    async fn compare(
        &self,
        proof: &Certification,
        verified: &VerifiedCertification,
        peer: &Reader,
    ) -> Option<Abandoned> {
        // Of two chains that both had a recovery, the one with the later term is the network's.
        if verified.block.term <= self.executed.term {
            return None;
        }
        let is_proven = |height, hash: Hash| {
            verified.check_policy(&VerifyPolicy { trust: Some((height, hash)), not_before: None }).is_ok()
        };
        for recovery in &verified.recoveries {
            let height = recovery.height;
            let is_passed = height <= self.executed.height;
            if is_passed && is_proven(height, self.store.header(height).ok()??.hash()) {
                continue;
            }
            if self.listed_in.is_some_and(|slot| is_removed(proof, height, slot)) {
                return Some(Abandoned::Removed(height));
            }
            if is_passed || self.is_replaced_before(recovery, is_proven, peer).await? {
                return Some(Abandoned::Discarded(height));
            }
        }
        None
    }

    /// Whether the survivor had blocks that were never committed, in place of this node's last ones.
    async fn is_replaced_before(
        &self,
        recovery: &RecoverySummary,
        is_proven: impl Fn(Height, Hash) -> bool,
        peer: &Reader,
    ) -> Option<bool> {
        if recovery.certified >= self.executed.height {
            return Some(false);
        }
        let next = self.executed.height.next();
        let mut link = None;
        for height in (next.0..=recovery.height.0).rev().take(MAX_UNCERTIFIED_BLOCKS).map(Height) {
            let recorded = peer.block(height).await.ok()?;
            let hash = recorded.block().hash();
            if !link.map_or_else(|| is_proven(height, hash), |(_, parent)| parent == hash) {
                return None;
            }
            link = Some((height, recorded.block().header().previous));
        }
        Some(link.is_some_and(|(height, parent)| height == next && parent != self.executed.hash()))
    }
}

/// Whether the recovery block at `height` in the verified `proof` lacks the node in `slot`.
fn is_removed(proof: &Certification, height: Height, slot: Slot) -> bool {
    let mut blocks = proof.steps.iter().filter_map(|step| match step {
        VoterSetTransition::Ruled(step) => Block::decode(&step.block).ok(),
        VoterSetTransition::Signed(_) => None,
    });
    let recovery = blocks.find(|block| block.header().height == height);
    recovery.is_some_and(|block| block.recovery().is_some_and(|(kept, _)| kept.node(slot).is_none()))
}
