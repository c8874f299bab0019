//! Fixture: a genesis for in-process replicas, with the same keys in every run.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Incarnation, Slot, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::Signature;
use quipu_genesis::{Genesis, GenesisDocument, NodeFile, ceremony, development};
use quipu_ledger::block::BFT_HEADER_VERSION;
use quipu_ledger::membership::NodeRole;

/// The time of the genesis.
pub(crate) const BEGIN_MS: u64 = 1_800_000_000_000;

/// The seed of the administrator's key.
const ADMINISTRATOR: [u8; 32] = [201; 32];

/// A genesis and its secret keys.
pub(crate) struct Founding {
    pub(crate) genesis: Genesis,
    /// The nodes' keys, in the order of their names.
    pub(crate) keys: Vec<SecretKey>,
    /// The key of the member that may write.
    pub(crate) client: SecretKey,
}

impl Founding {
    /// Creates a genesis with `count` voters.
    pub(crate) fn new(count: u8) -> Self {
        Self::with(count, true)
    }

    /// Like [`Self::new`], with certificates enabled or disabled.
    pub(crate) fn with(count: u8, certificates: bool) -> Self {
        Self::edited(count, |document| {
            document.membership.parameters.certificates = certificates;
        })
    }

    /// Creates a genesis with `voters` voters, and a learner as the last node.
    pub(crate) fn with_learner(voters: u8) -> Self {
        Self::edited(voters + 1, |document| {
            document.membership.nodes[usize::from(voters)].role = NodeRole::Learner;
        })
    }

    /// Creates the genesis of a BFT chain. The learners are the last nodes.
    pub(crate) fn bft(voters: u8, learners: u8) -> Self {
        Self::edited(voters + learners, |document| {
            document.format = BFT_HEADER_VERSION;
            for node in &mut document.membership.nodes[voters.into()..] {
                node.role = NodeRole::Learner;
            }
        })
    }

    fn edited(count: u8, edit: impl FnOnce(&mut GenesisDocument)) -> Self {
        let client = SecretKey::from_seed([200; 32]);
        let keys: Vec<SecretKey> = (1..=count).map(|n| SecretKey::from_seed([n; 32])).collect();
        let nodes: Vec<NodeFile> = (1..=count)
            .zip(&keys)
            .map(|(n, key)| NodeFile {
                name: format!("node{n}"),
                key: key.public(),
                incarnation: Incarnation([n; 16]),
                address: format!("127.0.0.1:{}", 7000 + u16::from(n)),
            })
            .collect();
        let administrator = SecretKey::from_seed(ADMINISTRATOR);
        let mut document =
            development::genesis("test", TimeMs(BEGIN_MS), &nodes, &administrator, client.public()).unwrap();
        edit(&mut document);
        document.approvals.clear();
        ceremony::sign(&mut document, development::ORGANISATION, &administrator).unwrap();
        let genesis = ceremony::require_complete(&document).unwrap();
        Self { genesis, keys, client }
    }
}

/// The slot of a key.
pub(crate) fn slot_of(genesis: &Genesis, key: &SecretKey) -> Slot {
    genesis.membership().node_by_key(&key.public()).unwrap().slot
}

/// The approval of a request by the only administrator.
pub(crate) fn approvals(request: &Hash) -> Vec<(String, Signature)> {
    vec![(development::ORGANISATION.to_owned(), SecretKey::from_seed(ADMINISTRATOR).sign(request))]
}
