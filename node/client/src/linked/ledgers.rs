//! The ledgers that a client works with, and how it finds further ones.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quipu_crypto::id::NetworkId;
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::signer::KeySigner;
use quipu_genesis::GenesisDocument;
use quipu_ledger::link::Contact;

use super::{Ledger, LinkedError};
use crate::{Client, ClientSettings, KnownNetwork, SeedNode};

/// A set of ledgers. One that was not given is reached through the link of one that was, with that ledger's key.
/// Clones share the ledgers and their connections.
#[derive(Clone, Debug)]
pub struct Ledgers {
    first: Ledger,
    known: Arc<Mutex<Vec<Ledger>>>,
    /// By the name of a link, the key to use for its ledger.
    keys: BTreeMap<String, Arc<dyn KeySigner>>,
    cache: Option<PathBuf>,
    /// The clients of the ledgers that were found through links, with the key that each connects with.
    clients: Arc<Mutex<BTreeMap<(NetworkId, PublicKey), Client>>>,
}

impl Ledgers {
    /// Starts with one ledger.
    #[must_use]
    pub fn new(first: Ledger) -> Self {
        Self {
            known: Arc::new(Mutex::new(vec![first.clone()])),
            first,
            keys: BTreeMap::new(),
            cache: None,
            clients: Arc::default(),
        }
    }

    /// Uses `key` for the ledger that is found through a link with this name.
    #[must_use]
    pub fn with_key(self, name: &str, key: SecretKey) -> Self {
        self.with_signer(name, Arc::new(key))
    }

    /// Like [`Self::with_key`], with any signer.
    #[must_use]
    pub fn with_signer(mut self, name: &str, key: Arc<dyn KeySigner>) -> Self {
        self.keys.insert(name.to_owned(), key);
        self
    }

    /// Remembers the node keys of the ledgers that are found; see [`KnownNetwork::cached_in`].
    #[must_use]
    pub fn cached_in(mut self, dir: &Path) -> Self {
        self.cache = Some(dir.to_owned());
        self
    }

    /// Reaches linked ledgers over the same connections as `other`, if both connect with the same key. Use it for many
    /// signers, because a node limits the connections of one key.
    #[must_use]
    pub fn sharing_connections_with(self, other: &Self) -> Self {
        Self { clients: Arc::clone(&other.clients), ..self }
    }

    /// Adds a ledger, unless its network is known already. Returns the one that is in the set.
    pub fn add(&self, ledger: Ledger) -> Ledger {
        let mut known = self.known.lock();
        if let Some(earlier) = known.iter().find(|other| other.network() == ledger.network()) {
            return earlier.clone();
        }
        known.push(ledger.clone());
        ledger
    }

    /// The ledger with which the set started.
    #[must_use]
    pub const fn first(&self) -> &Ledger {
        &self.first
    }

    /// The ledgers that were given or have been found so far.
    #[must_use]
    pub fn known(&self) -> Vec<Ledger> {
        self.known.lock().clone()
    }

    /// The name of a known ledger, and otherwise its network id.
    #[must_use]
    pub fn name(&self, network: NetworkId) -> String {
        self.find(network).map_or_else(|| network.to_string(), |ledger| ledger.name)
    }

    pub(super) fn find(&self, network: NetworkId) -> Option<Ledger> {
        self.known.lock().iter().find(|ledger| ledger.network() == network).cloned()
    }

    /// The ledger with this network id.
    ///
    /// # Errors
    /// [`LinkedError::UnknownLedger`], or the error of a known ledger that might have had the link.
    pub async fn get(&self, network: NetworkId) -> Result<Ledger, LinkedError> {
        if let Some(ledger) = self.find(network) {
            return Ok(ledger);
        }
        let known = self.known();
        let key = Contact::key(network);
        let mut lookups = FuturesUnordered::new();
        for ledger in &known {
            let key = &key;
            lookups.push(async move { (ledger, ledger.value(key, Contact::decode).await) });
        }
        let mut failure = LinkedError::UnknownLedger(network);
        while let Some((via, found)) = lookups.next().await {
            match found.map(|contact| self.connect(network, &contact?, via)) {
                Ok(Some(ledger)) => return Ok(ledger),
                Ok(None) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Adds the ledgers that `via` is linked to.
    ///
    /// # Errors
    /// If its links cannot be read.
    pub async fn add_linked(&self, via: &Ledger) -> Result<(), LinkedError> {
        for (network, contact) in via.contacts().await? {
            self.connect(network, &contact, via);
        }
        Ok(())
    }

    /// `None` unless the contact has the genesis of `network`.
    fn connect(&self, network: NetworkId, contact: &Contact, via: &Ledger) -> Option<Ledger> {
        if let Some(ledger) = self.find(network) {
            return Some(ledger);
        }
        let genesis = GenesisDocument::parse(&contact.genesis).ok()?.validate().ok();
        let genesis = genesis.filter(|genesis| genesis.network_id() == network)?;
        let seed = |(key, address): &(_, String)| SeedNode::try_from(format!("{key}@{address}")).ok();
        let seeds: Vec<SeedNode> = contact.nodes.iter().filter_map(seed).collect();
        // The link has the nodes of the time of its approval, so the user's contacts may be the only way.
        let mut nodes =
            KnownNetwork::new(genesis.block()).with_contacts(&seeds).with_last_resorts(via.client.contacts());
        if let Some(dir) = &self.cache {
            nodes = nodes.cached_in(dir);
        }
        let (signer, connection_key) = match self.keys.get(contact.name.as_str()) {
            Some(key) => (Arc::clone(key), Arc::clone(key)),
            None => (via.signer(), via.connection_key()),
        };
        let is_one_key = signer.public() == connection_key.public();
        let client = match self.clients.lock().entry((network, connection_key.public())) {
            Entry::Occupied(shared) => shared.get().clone(),
            Entry::Vacant(place) => {
                let client = Client::for_network_with(nodes, connection_key, ClientSettings::default()).ok()?;
                if let Some(budget) = via.client.read_budget() {
                    client.set_read_budget(budget.separate());
                }
                place.insert(client).clone()
            }
        };
        let mut ledger = match signer.as_secret_key() {
            // A caller that has given a secret key may read it back from `Ledger::key`.
            Some(key) if is_one_key => Ledger::new(genesis, client, key.clone(), via.timeout),
            _ => Ledger::new_with(genesis, client, signer, via.timeout),
        };
        ledger.name = contact.name.to_string();
        Some(self.add(ledger))
    }

    /// Closes all connections.
    pub async fn close(&self) {
        join_all(self.known().iter().map(|ledger| ledger.client.close())).await;
    }
}
