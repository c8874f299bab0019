//! Fetches a proven membership from the peers, for a node whose own chain is too old to reach them.
//!
//! The node asks as a client does, so it follows the rotation of their keys. It uses the result only to make connections
//! and to choose its own key. The voter set always comes from its chain.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Client, ClientSettings, KnownNetwork, ProofError, SeedNode};
use quipu_crypto::id::{Height, Incarnation, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::Block;
use quipu_ledger::membership::Node;
use quipu_ledger::quorum::QuorumRule;

use crate::membership::MembershipAt;
use crate::membership::deny::DenyList;
use crate::sync::answers::gather;

/// Timeout of each request to a peer.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// What a node needs to ask its peers.
pub(crate) struct MembershipQuery {
    pub(crate) genesis: Block,
    pub(crate) contacts: Vec<SeedNode>,
    pub(crate) deny: DenyList,
    pub(crate) incarnation: Incarnation,
    /// The node's current and next key. It cannot know which of them the peers accept.
    pub(crate) keys: Vec<SecretKey>,
}

/// How many answers a query waits for. A proof may be out of date, so one answer is not always enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Those of more voters than may be dishonest, so that a dead peer causes no delay.
    SomeVoters,
    /// Those of all peers, because the fastest ones may be as far behind as this node.
    AllPeers,
}

impl MembershipQuery {
    /// Asks the contacts, and each node of the committed membership block `trusted`. Returns the newest membership that
    /// one of them proves.
    pub(crate) async fn fetch(&self, trusted: &Block, patience: Patience) -> Option<MembershipAt> {
        let known = trusted.membership()?;
        let sources = self.sources(trusted);
        let mut requests = Vec::new();
        for (slot, source) in &sources {
            for key in &self.keys {
                requests.push(async move { Some((*slot, ask(source.clone(), key, trusted).await?)) });
            }
        }
        let is_enough = |answers: &[(Option<Slot>, MembershipAt)]| {
            let has_answered = |voter: &&Node| answers.iter().any(|(slot, _)| *slot == Some(voter.slot));
            match (patience, QuorumRule::of(self.genesis.header().version)) {
                (Patience::AllPeers, _) => false,
                (Patience::SomeVoters, rule @ QuorumRule::Byzantine) => {
                    known.voters().filter(has_answered).count() > rule.tolerated(known.voters().count())
                }
                (Patience::SomeVoters, _) => !answers.is_empty(),
            }
        };
        gather(requests, is_enough).await.into_iter().map(|(_, proven)| proven).max_by_key(|proven| proven.height)
    }

    /// Each peer in the membership block `trusted`, with its slot. The last entry tries the contacts, and then all peers.
    pub(super) fn sources(&self, trusted: &Block) -> Vec<(Option<Slot>, KnownNetwork)> {
        let network = KnownNetwork::new(self.genesis.clone())
            .with_trusted_membership(trusted.clone())
            .with_contacts(&self.contacts)
            .denying(&self.deny.keys());
        let nodes = trusted.membership().into_iter().flat_map(|known| &known.nodes);
        let peers = nodes.filter(|node| node.incarnation != self.incarnation);
        let mut sources = Vec::from_iter(peers.map(|peer| (Some(peer.slot), network.clone().only(&peer.name))));
        sources.push((None, network.without(self.incarnation)));
        sources
    }
}

/// Asks the first node of `network` that responds for the membership at its newest certified block. Its block is
/// downloaded only if it is not `trusted`.
async fn ask(network: KnownNetwork, key: &SecretKey, trusted: &Block) -> Option<MembershipAt> {
    let client = Client::for_network(network, key, ClientSettings::default()).ok()?;
    let fetch = async {
        let reader = client.reader(REQUEST_TIMEOUT);
        // This fails at once if the nodes refuse the key, whereas a proof is awaited for the whole timeout.
        reader.status().await.ok()?;
        let certification = match client.certification(Height::ZERO, REQUEST_TIMEOUT).await {
            Ok(certification) => certification,
            // The peer may be of release 0.1. Under load its latest state is never certified yet, but the proof of an
            // earlier state has the newest certification too.
            Err(ProofError::TimedOut) => {
                let at = reader.last_block().await.ok()?.block().header().executed.height;
                Box::pin(client.certification_of_state(at, REQUEST_TIMEOUT)).await.ok()?
            }
            Err(_) => return None,
        };
        let proven = certification.in_force;
        let block = if proven == trusted.id() {
            trusted.clone()
        } else {
            let recorded = reader.block(proven.height).await.ok()?;
            recorded.block().clone()
        };
        let membership = block.membership().filter(|_| block.id() == proven)?;
        Some(MembershipAt { height: proven.height, membership: Arc::new(membership.clone()) })
    };
    let proven = fetch.await;
    client.close().await;
    proven
}
