//! Halts the node once a peer proves a forced recovery that has removed it, or has discarded blocks that it has executed.
//!
//! A removed node sees only that the survivor has no connection to it, and may continue the old chain with the other
//! removed nodes. A kept node sees a later term, but gets no block. So the watch asks for a proof in those two cases, and
//! sends nothing while all peers are connected and the node follows a leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::Sender;
use quipu_client::protocol::{MEMBERSHIP_PROOF, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, KnownNetwork, Reader};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot, Term};
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::{Block, Header};
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_RECEIPT_BYTES;
use quipu_ledger::membership::{Membership, NodeRole};
use quipu_ledger::receipt::{Certification, VerifiedCertification, VerifyPolicy, VoterSetTransition};
use quipu_ledger::recovery::{RECOVERY_TERM_JUMP, RecoverySummary};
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
/// The rise in the term that a node takes for a repeat of a recent recovery. An election adds one term. A second
/// recovery from the same copy exceeds the first one's term only by the milliseconds between the two.
const REPEATED_RECOVERY_JUMP: u64 = 256;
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Suspects {
    /// Also the contacts, because the leader may have joined after this node's last block.
    All,
    Unconnected,
}

/// The peers whose proof from a membership block is believed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Provers {
    /// The nodes of that membership, and the contacts.
    Any,
    /// Only its nodes that have the same key in this node's latest membership.
    CurrentNodes,
}

/// What one peer has proven about its chain.
#[derive(Clone, Copy)]
struct Proven {
    /// The term of its newest certified block. Of two chains with a recovery, the one with the later term is the network's.
    term: Term,
    abandoned: Option<Abandoned>,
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
            let Some(suspects) = suspects else { continue };
            // The second round starts from the membership as it is now. It asks all peers, because one may have a later
            // recovery that has kept this node. Without a leader the node commits nothing, so it can wait for slow ones.
            if let Some(abandoned) =
                self.ask(suspects, &|| true).and_then(|_| self.ask(Suspects::All, &|| self.has_leader()))
            {
                abandoned.save(&evidence::evidence_dir(&self.store));
                let _is_stopping = self.events.send(LoopEvent::Broken(abandoned.to_string()));
                return;
            }
            waited = Duration::ZERO;
            pause = pause.max(MIN_PAUSE).saturating_mul(2).min(MAX_PAUSE);
        }
    }

    fn is_connected(&self, slot: Slot) -> bool {
        self.status.peer_levels().iter().any(|(peer, _)| *peer == slot)
    }

    fn is_present(&self, slot: Slot) -> bool {
        slot == self.slot || self.is_connected(slot)
    }

    fn has_leader(&self) -> bool {
        self.status.get().leader.is_some_and(|leader| self.is_present(leader))
    }

    fn suspects(&self, membership: &Membership) -> Option<Suspects> {
        // A leader's first block has its term.
        if !self.has_leader() || self.status.get().term > self.store.tip().term {
            return Some(Suspects::All);
        }
        // A network can have many learners. They lose their leader when the voters halt.
        let is_voter = membership.node(self.slot).is_some_and(|node| node.role == NodeRole::Voter);
        (is_voter && !membership.nodes.iter().all(|node| self.is_present(node.slot))).then_some(Suspects::Unconnected)
    }

    /// The membership blocks from which a proof may start, newest first. The recovery may have discarded this node's last
    /// ones, and no proof starts from those.
    ///
    /// An earlier one with other nodes or administrators would give former keys the power to halt this node. So it counts
    /// only once a current peer has brought the node to a term that only a recovery reaches. Elections can reach the
    /// term of a repeated recovery too, so at that term only the current nodes are believed.
    fn proof_starts(&self, latest: &Block) -> Vec<(Block, Provers)> {
        let store = &self.store;
        let has_same_keys = |block: &Block| {
            let pair = block.membership().zip(latest.membership());
            pair.is_some_and(|(old, new)| old.nodes == new.nodes && old.organisations == new.organisations)
        };
        let earlier =
            |block: &Block| store.block(store.header(block.header().height.previous()?).ok()??.membership).ok()?;
        let blocks = Vec::from_iter(std::iter::successors(Some(latest.clone()), earlier).take(MAX_PROOF_STARTS));
        let has_jumped = |jump| self.status.get().term >= store.tip().term.plus(jump);
        let may_be_repeated =
            has_jumped(REPEATED_RECOVERY_JUMP) && blocks.iter().any(|block| block.recovery().is_some());
        let mut starts = Vec::new();
        let mut provers = Provers::Any;
        for block in blocks {
            if !has_same_keys(&block) && !has_jumped(RECOVERY_TERM_JUMP) {
                if !may_be_repeated {
                    break;
                }
                provers = Provers::CurrentNodes;
            }
            starts.push((block, provers));
        }
        starts
    }

    /// If `is_urgent`, a proof ends the wait for the peers that are not connected.
    fn ask(&self, suspects: Suspects, is_urgent: &dyn Fn() -> bool) -> Option<Abandoned> {
        let store = &self.store;
        let executed = store.header(store.view().ok()?.height()).ok()??;
        let latest = store.block(executed.membership).ok()??;
        let is_listed = latest.membership()?.in_slot(self.slot).any(|node| node.incarnation == self.query.incarnation);
        let own = OwnChain { store, executed, listed_in: is_listed.then_some(self.slot) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        let is_suspect =
            |slot: Option<Slot>| suspects == Suspects::All || slot.is_some_and(|it| !self.is_connected(it));
        let mut proofs = BTreeMap::new();
        let mut silent = Vec::new();
        for (start, provers) in self.proof_starts(&latest) {
            let nodes = start.membership()?;
            let endpoint = |slot: Option<Slot>| {
                let node = slot.and_then(|slot| nodes.node(slot));
                node.map(|node| (node.key, node.address.clone()))
            };
            let mut sources = self.query.sources(&start);
            if provers == Provers::CurrentNodes {
                let current = &latest.membership()?.nodes;
                let is_current = |key| current.iter().any(|node| node.key == key);
                sources.retain(|(slot, _)| endpoint(*slot).is_some_and(|(key, _)| is_current(key)));
            }
            // A peer that is silent is asked again only if an earlier membership has another key or address for it.
            sources.retain(|(slot, _)| {
                is_suspect(*slot) && !proofs.contains_key(slot) && !silent.contains(&endpoint(*slot))
            });
            let requests = sources.iter().flat_map(|(slot, network)| {
                let ask = |key| self.ask_peer(network.clone(), key, &start, &own);
                self.query.keys.iter().map(ask).map(|reply| async { Some((*slot, reply.await?)) })
            });
            let has_replied = |replies: &[(_, _)], slot: Option<Slot>| replies.iter().any(|(from, _)| *from == slot);
            let is_enough = |replies: &[(_, Option<Proven>)]| {
                let mut connected = sources.iter().filter_map(|(slot, _)| slot.filter(|it| self.is_connected(*it)));
                replies.iter().any(|(_, proven)| proven.is_some_and(|proven| proven.abandoned.is_some()))
                    && connected.all(|slot| has_replied(replies, Some(slot)))
                    && is_urgent()
            };
            let replies = runtime.block_on(gather(requests, is_enough));
            silent.extend(sources.iter().map(|(slot, _)| *slot).filter(|it| !has_replied(&replies, *it)).map(endpoint));
            proofs.extend(replies.into_iter().filter_map(|(slot, proven)| Some((slot, proven?))));
        }
        let newest = proofs.into_values().max_by_key(|proven| (proven.term, proven.abandoned.is_some()))?;
        // The tip may be a later recovery that this node has not executed yet.
        newest.abandoned.filter(|_| newest.term > store.tip().term)
    }

    /// Returns `None` if the peer does not respond, or refuses `key`, and `Some(None)` if it proves nothing from `start`.
    async fn ask_peer(
        &self,
        network: KnownNetwork,
        key: &SecretKey,
        start: &Block,
        own: &OwnChain<'_>,
    ) -> Option<Option<Proven>> {
        let client = Client::for_network(network, key, ClientSettings::default()).ok()?;
        let reader = client.reader(REQUEST_TIMEOUT);
        let trust = Some((start.header().height, start.hash())).filter(|(height, _)| *height > Height::ZERO);
        let request = RequestBody::Prove { id: MEMBERSHIP_PROOF, newest: true, since: trust.map(|(height, _)| height) };
        let verify = |response| {
            let ResponseBody::Proof { receipt } = response else { return None };
            let proof: Certification = codec::decode(&receipt, MAX_RECEIPT_BYTES).ok()?;
            let verified = proof.verify(&self.query.genesis, trust).ok()?;
            // A proof from the genesis would rely on keys that may have been replaced because they leaked.
            (proof.since.is_some() == trust.is_some()).then_some((proof, verified))
        };
        let reply = match client.call(request, REQUEST_TIMEOUT).await.map(verify) {
            Ok(Some((proof, verified))) => Some(Some(Proven {
                term: verified.block.term,
                abandoned: own.compare(&proof, &verified, &reader).await,
            })),
            Ok(None) => Some(None),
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
