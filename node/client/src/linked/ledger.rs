//! One ledger among several, and the reads of its system namespace.

use std::sync::Arc;
use std::time::Duration;

use quipu_crypto::id::{Height, NetworkId, TransactionId};
use quipu_crypto::key::SecretKey;
use quipu_crypto::random;
use quipu_crypto::signer::KeySigner;
use quipu_genesis::Genesis;
use quipu_ledger::codec::DecodeError;
use quipu_ledger::intent::{
    Decision, DecisionRecord, IntentId, OPEN_PREFIX, SignedIntent, StatusRecord, decode_lock, lock_key,
};
use quipu_ledger::link::{CONTACT_PREFIX, Contact, Link};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::shard::{Ring, ShardRecord};
use quipu_ledger::state::StateKey;
use quipu_ledger::system::{system_key, system_namespace};

use super::LinkedError;
use crate::protocol::{ChainGovernance, Entry, RequestBody, ResponseBody};
use crate::{Applied, Client, ProofError, ReadError, ReadOptions, Reader, Writer};

/// A connection to one ledger, with the member's key that signs for it. It is cheap to clone.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Ledger {
    /// What messages call the ledger.
    pub name: String,
    /// Its genesis.
    pub genesis: Arc<Genesis>,
    /// The client for its nodes.
    pub client: Client,
    /// The member's key with which the client connects. After [`Self::new_with`] it is a random key that is never
    /// used, so prefer [`Self::signer`].
    pub key: SecretKey,
    /// The timeout of each request.
    pub timeout: Duration,
    network: NetworkId,
    signer: Option<Arc<dyn KeySigner>>,
}

/// A record of the system namespace, with the height of the block that wrote it.
pub(super) type Dated<T> = (T, Height);

impl Ledger {
    /// A ledger that is named like its genesis. `client` must connect with `key`.
    #[must_use]
    pub fn new(genesis: Genesis, client: Client, key: SecretKey, timeout: Duration) -> Self {
        Self {
            name: genesis.name().to_owned(),
            network: genesis.network_id(),
            genesis: Arc::new(genesis),
            client,
            key,
            timeout,
            signer: None,
        }
    }

    /// Like [`Self::new`], with any signer. `client` may connect with another member's key.
    #[must_use]
    pub fn new_with(genesis: Genesis, client: Client, signer: Arc<dyn KeySigner>, timeout: Duration) -> Self {
        let unused = SecretKey::from_seed(random::bytes().unwrap_or_default());
        Self { signer: Some(signer), ..Self::new(genesis, client, unused, timeout) }
    }

    /// The member's key that signs for this ledger.
    #[must_use]
    pub fn signer(&self) -> Arc<dyn KeySigner> {
        self.signer.clone().unwrap_or_else(|| Arc::new(self.key.clone()))
    }

    /// The key for further connections to this ledger, and to those that are reached through it.
    #[must_use]
    pub fn connection_key(&self) -> Arc<dyn KeySigner> {
        match self.signer {
            Some(_) => self.client.connection_key(),
            None => self.signer(),
        }
    }

    /// The ledger's network id.
    #[must_use]
    pub const fn network(&self) -> NetworkId {
        self.network
    }

    /// A writer for the ledger.
    #[must_use]
    pub fn writer(&self) -> Writer {
        self.client.writer_with(self.signer(), self.network, self.timeout)
    }

    /// A reader for the ledger.
    #[must_use]
    pub fn reader(&self) -> Reader {
        self.client.reader(self.timeout)
    }

    /// The ledger's link to `network`.
    ///
    /// # Errors
    /// [`LinkedError::Read`], as for every read here. All of them are linearizable.
    pub async fn link(&self, network: NetworkId) -> Result<Option<Link>, LinkedError> {
        self.value(&Link::key(network), Link::decode).await
    }

    /// The ledgers that this one is linked to, with their contacts.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn contacts(&self) -> Result<Vec<(NetworkId, Contact)>, LinkedError> {
        let decode = |entry: &Entry| {
            let id = str::from_utf8(&entry.key).ok()?.strip_prefix(CONTACT_PREFIX)?.parse().ok()?;
            Some((NetworkId(id), Contact::decode(&entry.value).ok()?))
        };
        let entries = self.scan(CONTACT_PREFIX.as_bytes()).await?;
        Ok(entries.iter().filter_map(decode).collect())
    }

    /// The intents that are in doubt on this ledger, each with the height of the block that prepared it.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn open_intents(&self) -> Result<Vec<(SignedIntent, Height)>, LinkedError> {
        let decode = |entry: &Entry| Some((SignedIntent::decode(&entry.value).ok()?, entry.version.height));
        let entries = self.scan(OPEN_PREFIX.as_bytes()).await?;
        Ok(entries.iter().filter_map(decode).collect())
    }

    /// The intent that has locked a key, which is then in doubt. The key of a sharded namespace must be the stored one.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn lock_holder(&self, namespace: &Namespace, key: &[u8]) -> Result<Option<IntentId>, LinkedError> {
        let lock = lock_key(&StateKey::new(namespace, key));
        self.value(&lock, decode_lock).await
    }

    /// The status of an intent on this ledger.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn intent_status(&self, id: IntentId) -> Result<Option<StatusRecord>, LinkedError> {
        self.value(&StatusRecord::key(id), StatusRecord::decode).await
    }

    /// The decision on an intent whose home this ledger is.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn decision(&self, id: IntentId) -> Result<Option<DecisionRecord>, LinkedError> {
        self.value(&DecisionRecord::key(id), DecisionRecord::decode).await
    }

    /// Like [`Self::decision`], but waits for a state proof and verifies it. `at` is the height of the decision.
    ///
    /// # Errors
    /// [`ProofError`].
    pub async fn proven_decision(&self, id: IntentId, at: Height) -> Result<Decision, ProofError> {
        let key = system_key(&DecisionRecord::key(id));
        let record = DecisionRecord::decode(&self.client.proven_record(key, Some(at), self.timeout).await?);
        Ok(record.map_err(|error| ProofError::Invalid(error.to_string()))?.decision)
    }

    /// The transaction that recorded that decision. Its receipt is the receipt of the decision.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn deciding_transaction(&self, id: IntentId) -> Result<Option<TransactionId>, LinkedError> {
        let system = system_namespace();
        let key = DecisionRecord::key(id);
        let options = ReadOptions::default();
        let history = self.client.history(&system, &key, &options, self.timeout).await;
        Ok(history.map_err(|error| self.error(error))?.items.first().map(|version| version.id))
    }

    /// The ring that this ledger has approved for `namespace`. `None` if the namespace is not sharded.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn ring(&self, namespace: &Namespace) -> Result<Option<Ring>, LinkedError> {
        self.value(&Ring::key(namespace), Ring::decode).await
    }

    /// This ledger's part of a sharded namespace.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn shard_record(&self, namespace: &Namespace) -> Result<Option<ShardRecord>, LinkedError> {
        self.value(&ShardRecord::key(namespace), ShardRecord::decode).await
    }

    /// The ledger's level and policies.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn governance(&self) -> Result<ChainGovernance, LinkedError> {
        self.client.governance(self.timeout).await.map_err(|error| self.error(error))
    }

    pub(super) async fn value<T>(
        &self,
        key: &[u8],
        decode: fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, LinkedError> {
        Ok(self.record(key, decode).await?.map(|(value, _)| value))
    }

    pub(super) async fn record<T>(
        &self,
        key: &[u8],
        decode: fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<Option<Dated<T>>, LinkedError> {
        let read = self.reader().get(&system_namespace(), key).await;
        let entry = read.map_err(|error| self.error(error))?;
        let record = entry.map(|entry| decode(&entry.value).map(|value| (value, entry.version.height)));
        record.transpose().map_err(|_| self.error(ReadError::Mismatch))
    }

    /// Sends a request that has no typed read.
    pub(super) async fn call(&self, request: RequestBody) -> Result<ResponseBody, LinkedError> {
        self.reader().call(request).await.map_err(|error| self.error(error))
    }

    /// All records of the system namespace that have this prefix.
    pub(super) async fn scan(&self, prefix: &[u8]) -> Result<Vec<Entry>, LinkedError> {
        let system = system_namespace();
        let options = ReadOptions::default();
        let listing = self.client.scan(&system, prefix, &options, self.timeout).await;
        Ok(listing.map_err(|error| self.error(error))?.items)
    }

    /// Sends one transaction, and does not sign it again if a key is locked.
    pub(super) async fn submit(&self, operations: &[Operation]) -> Result<Applied, LinkedError> {
        let applied = self.writer().apply_once(operations).await;
        applied.map_err(|error| LinkedError::Write(self.name.clone(), error))
    }

    pub(super) fn error(&self, error: impl Into<ReadError>) -> LinkedError {
        LinkedError::Read(self.name.clone(), error.into())
    }
}
