//! Reads of assets, accounts, holds and statements, and what an instruction needs to know about its asset.

use std::time::Duration;

use quipu_crypto::id::Height;
use quipu_ledger::asset::{
    self, Account, AssetAction, AssetDefinition, Balance, Instruction, InstructionId, OpenHold, Posting, RecordKey,
};
use quipu_ledger::codec;
use quipu_ledger::operation::{Namespace, Operation, Version};
use quipu_ledger::policy::{Name, Owner, Policy};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::protocol::{ExtendedRequestBody, ExtendedResponseBody, Unavailable};
use crate::{Client, Listing, ReadError, ReadOptions};

/// Reads of one namespace with [`Policy::Assets`]. Reads of one record are linearizable.
#[derive(Clone, Debug)]
pub struct Assets {
    client: Client,
    namespace: Namespace,
    balances: Namespace,
    /// The height of the block that set the policy. Entries written up to there are ordinary data.
    since: Height,
    timeout: Duration,
}

/// An asset with the definition that its instructions rely on. See [`Writer::instruct`](crate::Writer::instruct).
///
/// Convert amounts with the decimal places of [`Self::definition`]. The guards make a transaction fail if the chain has
/// another definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asset {
    namespace: Namespace,
    name: Name,
    definition: AssetDefinition,
    guards: [Operation; 2],
}

impl Asset {
    /// Describes an asset that is about to be defined, or whose definition is known. [`Assets::asset`] reads one from
    /// the chain. `None` if `namespace` is too long to have a policy.
    #[must_use]
    pub fn new(namespace: Namespace, name: Name, definition: AssetDefinition) -> Option<Self> {
        Some(Self {
            guards: asset::guards(&namespace, &name, &definition)?,
            namespace,
            name,
            definition,
        })
    }

    /// The namespace that holds the instructions.
    #[must_use]
    pub const fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// The asset's name.
    #[must_use]
    pub const fn name(&self) -> &Name {
        &self.name
    }

    /// The issuer, the decimal places and the cap.
    #[must_use]
    pub const fn definition(&self) -> &AssetDefinition {
        &self.definition
    }

    /// An instruction on this asset. [`Instruction::to_put`] turns it into an operation.
    #[must_use]
    pub fn instruction(&self, action: AssetAction) -> Instruction {
        let asset = self.name.clone();
        Instruction { asset, action }
    }

    /// The operations that go once into a transaction, after all its instructions on this asset.
    #[must_use]
    pub const fn guards(&self) -> &[Operation] {
        &self.guards
    }
}

/// A record as it was after the block at `height`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Found<T> {
    /// The content of the record.
    pub value: T,
    /// The position of the transaction that last wrote it.
    pub version: Version,
    /// The height of the state that was read.
    pub height: Height,
}

impl Client {
    /// Returns the reads of an assets namespace, or `None` if `namespace` does not have that policy. `timeout` applies
    /// to each request.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn assets(&self, namespace: &Namespace, timeout: Duration) -> Result<Option<Assets>, ReadError> {
        let Some((Policy::Assets, since)) = self.policy_record(namespace, timeout).await? else {
            return Ok(None);
        };
        Ok(Policy::Assets.companion(namespace).map(|balances| Assets {
            client: self.clone(),
            namespace: namespace.clone(),
            balances,
            since,
            timeout,
        }))
    }
}

impl Assets {
    /// The namespace that holds the instructions.
    #[must_use]
    pub const fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// The companion namespace that holds the records, for proofs of them.
    #[must_use]
    pub const fn balances(&self) -> &Namespace {
        &self.balances
    }

    /// Reads an asset's definition, which never changes.
    pub async fn definition(&self, asset: &Name) -> Result<Option<AssetDefinition>, ReadError> {
        let key = RecordKey::Asset(asset.clone());
        Ok(self.read(&self.balances, &key, None).await?.map(|found| found.value))
    }

    /// Reads an asset, to give instructions on it. `None` if it is not defined.
    pub async fn asset(&self, name: &Name) -> Result<Option<Asset>, ReadError> {
        let definition = self.definition(name).await?;
        Ok(definition.and_then(|definition| Asset::new(self.namespace.clone(), name.clone(), definition)))
    }

    /// Reads an account's balance, now or after the block `at`. `None` if the account is not open.
    pub async fn balance(
        &self,
        account: &Account,
        asset: &Name,
        at: Option<Height>,
    ) -> Result<Option<Found<Balance>>, ReadError> {
        let key = RecordKey::Account(account.clone(), asset.clone());
        self.read(&self.balances, &key, at).await
    }

    /// Reads the instruction that has used `id`. After the refusal `id_used`, a payment has been made if, and only if,
    /// this equals the instruction that was sent.
    pub async fn instruction(&self, id: &InstructionId) -> Result<Option<Found<Instruction>>, ReadError> {
        self.read(&self.namespace, id, None).await
    }

    /// Lists the instructions that have used the ids of `owner`, by the length of the id and then by id.
    pub async fn instructions(
        &self,
        owner: &Owner,
        options: &ReadOptions<Vec<u8>>,
    ) -> Result<Listing<(InstructionId, Instruction), Vec<u8>>, ReadError> {
        let prefix = owner.encode();
        let Listing { items, next, height } = self
            .client
            .scan(&self.namespace, &prefix, options, self.timeout)
            .await?;
        let items = items.iter().filter(|entry| entry.version.height > self.since);
        let items = items.map(|entry| Ok((decode(&entry.key)?, decode(&entry.value)?)));
        let items = items.collect::<Result<_, ReadError>>()?;
        Ok(Listing { items, next, height })
    }

    /// Lists the assets. The order is that of their keys: by the length of the name, and then by name.
    pub async fn definitions(
        &self,
        options: &ReadOptions<Vec<u8>>,
    ) -> Result<Listing<(Name, AssetDefinition), Vec<u8>>, ReadError> {
        self.list(RecordKey::ASSETS, options, |key, value| match key {
            RecordKey::Asset(name) => Some((name, value)),
            _ => None,
        })
        .await
    }

    /// Lists every account with its asset and its balance, at one height, grouped by owner.
    pub async fn accounts(
        &self,
        options: &ReadOptions<Vec<u8>>,
    ) -> Result<Listing<(Account, Name, Balance), Vec<u8>>, ReadError> {
        self.list(RecordKey::ACCOUNTS, options, |key, value| match key {
            RecordKey::Account(account, asset) => Some((account, asset, value)),
            _ => None,
        })
        .await
    }

    /// Lists the open holds, grouped by the payer's owner.
    pub async fn holds(
        &self,
        options: &ReadOptions<Vec<u8>>,
    ) -> Result<Listing<(InstructionId, OpenHold), Vec<u8>>, ReadError> {
        self.list(RecordKey::HOLDS, options, |key, value| match key {
            RecordKey::Hold(id) => Some((id, value)),
            _ => None,
        })
        .await
    }

    /// Lists an account's postings up to one height, oldest first. `None` if the account is not open.
    ///
    /// The postings of one transaction are never split, so the list can be longer than `options.limit`.
    pub async fn statement(
        &self,
        account: &Account,
        asset: &Name,
        options: &ReadOptions<Version>,
    ) -> Result<Option<Listing<Posting, Version>>, ReadError> {
        let (mut items, mut after, mut pinned) = (Vec::new(), options.after, options.at);
        loop {
            let request = ExtendedRequestBody::Statement {
                namespace: self.namespace.clone(),
                account: account.clone(),
                asset: asset.clone(),
                after,
                limit: options.page_size(items.len()),
                consistency: options.consistency,
            };
            let response = self.client.read_extended(request, None, self.timeout).await?;
            let ExtendedResponseBody::Statement(page) = response else {
                return Err(ReadError::Mismatch);
            };
            let Some(mut page) = page else {
                // An account is never closed, so only a node that lags can lack it on a later page.
                return if after == options.after {
                    Ok(None)
                } else {
                    Err(Unavailable::NoLeader.into())
                };
            };
            let (height, executed) = (*pinned.get_or_insert(page.height), page.height);
            if executed < height {
                return Err(ReadError::NotExecuted {
                    wanted: height,
                    executed,
                });
            }
            if page.next.is_some() && page.next <= after {
                return Err(ReadError::Mismatch);
            }
            page.postings.retain(|posting| posting.version.height <= height);
            items.extend(page.postings);
            let next = page.next.filter(|next| next.height <= height);
            if next.is_none() || items.len() >= options.limit {
                return Ok(Some(Listing { items, next, height }));
            }
            after = next;
        }
    }

    async fn read<T: Serialize + DeserializeOwned>(
        &self,
        namespace: &Namespace,
        key: &impl Serialize,
        at: Option<Height>,
    ) -> Result<Option<Found<T>>, ReadError> {
        let key = codec::encode(key);
        let (entry, height) = self.client.read_entry(namespace, &key, at, self.timeout).await?;
        let Some(entry) = entry.filter(|entry| entry.version.height > self.since) else {
            return Ok(None);
        };
        Ok(Some(Found {
            value: decode(&entry.value)?,
            version: entry.version,
            height,
        }))
    }

    async fn list<V: Serialize + DeserializeOwned, T>(
        &self,
        prefix: &[u8],
        options: &ReadOptions<Vec<u8>>,
        join: impl Fn(RecordKey, V) -> Option<T>,
    ) -> Result<Listing<T, Vec<u8>>, ReadError> {
        let Listing { items, next, height } = self.client.scan(&self.balances, prefix, options, self.timeout).await?;
        let items = items
            .iter()
            .filter(|entry| entry.version.height > self.since)
            .map(|entry| join(decode(&entry.key)?, decode(&entry.value)?).ok_or(ReadError::Mismatch));
        let items = items.collect::<Result<_, _>>()?;
        Ok(Listing { items, next, height })
    }
}

fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, ReadError> {
    asset::decode(bytes).map_err(|_| ReadError::Mismatch)
}
