//! Reads of assets, accounts and holds, and what an instruction needs to know about its asset.

mod statement;

use std::time::Duration;

use quipu_crypto::id::Height;
use quipu_ledger::asset::{
    self, Account, AccountStatus, Allowance, Amount, AssetAction, AssetDefinition, Balance, Instruction, InstructionId,
    OpenHold, RecordKey,
};
use quipu_ledger::codec;
use quipu_ledger::operation::{Namespace, Operation, Version};
use quipu_ledger::policy::{Name, Owner, Policy};
use quipu_ledger::system::{controls_key, system_namespace};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::protocol::Unavailable;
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
    later_issuer: Option<Account>,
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
            later_issuer: None,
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

    /// The issuer when the asset was read.
    #[must_use]
    pub fn issuer(&self) -> &Account {
        self.later_issuer.as_ref().unwrap_or(&self.definition.issuer)
    }

    /// The [third guard](asset::issuer_guard), if the asset has been taken over.
    #[must_use]
    pub fn issuer_guard(&self) -> Option<Operation> {
        asset::issuer_guard(&self.namespace, &self.name, self.later_issuer.as_ref()?)
    }

    /// The same asset with its current issuer.
    pub(super) async fn refreshed(&self, client: &Client, timeout: Duration) -> Result<Self, ReadError> {
        let later_issuer = match client.assets(&self.namespace, timeout).await? {
            Some(assets) => assets.later_issuer(&self.name, None).await?,
            None => None,
        };
        Ok(Self { later_issuer, ..self.clone() })
    }

    /// The first issuer, the decimal places and the cap.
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

/// The accounts that have taken an asset over, newest first.
pub(crate) struct LaterIssuers {
    pub(crate) accounts: Vec<Account>,
    /// Whether a node has the state from before the last of them. One that joined from a snapshot may not.
    pub(crate) is_complete: bool,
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
        self.value(&RecordKey::Asset(asset.clone()), None).await
    }

    /// Reads an asset, to give instructions on it. `None` if it is not defined.
    pub async fn asset(&self, name: &Name) -> Result<Option<Asset>, ReadError> {
        let (definition, later_issuer) = tokio::try_join!(self.definition(name), self.later_issuer(name, None))?;
        let asset = definition.and_then(|definition| Asset::new(self.namespace.clone(), name.clone(), definition));
        Ok(asset.map(|asset| Asset { later_issuer, ..asset }))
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
        let Listing { items, next, height } = self.client.scan(&self.namespace, &prefix, options, self.timeout).await?;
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

    /// Reads an account's status, now or after the block `at`. `None` if it is active, or was never opened.
    pub async fn status(
        &self,
        account: &Account,
        asset: &Name,
        at: Option<Height>,
    ) -> Result<Option<AccountStatus>, ReadError> {
        self.value(&RecordKey::Status(account.clone(), asset.clone()), at).await
    }

    /// Lists the accounts that are frozen or closed, with their assets, in the order of [`Self::accounts`].
    pub async fn statuses(
        &self,
        options: &ReadOptions<Vec<u8>>,
    ) -> Result<Listing<(Account, Name, AccountStatus), Vec<u8>>, ReadError> {
        self.list(RecordKey::STATUSES, options, |key, value| match key {
            RecordKey::Status(account, asset) => Some((account, asset, value)),
            _ => None,
        })
        .await
    }

    /// Reads the issuer who has taken the asset over, now or after the block `at`. `None` if it has its first issuer.
    pub async fn later_issuer(&self, asset: &Name, at: Option<Height>) -> Result<Option<Account>, ReadError> {
        self.value(&RecordKey::Issuer(asset.clone()), at).await
    }

    /// Reads who has taken the asset over. Unlike a history, these reads need no pruned block.
    pub(crate) async fn later_issuers(&self, asset: &Name) -> Result<LaterIssuers, ReadError> {
        let key = RecordKey::Issuer(asset.clone());
        let mut accounts = Vec::new();
        let mut at = None;
        loop {
            let found = match self.read::<Account>(&self.balances, &key, at).await {
                Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => {
                    return Ok(LaterIssuers { accounts, is_complete: false });
                }
                found => found?,
            };
            // Heights must decrease, so that a faulty node cannot cause an endless loop.
            let Some(found) = found.filter(|it| at.is_none_or(|at| it.version.height <= at)) else {
                return Ok(LaterIssuers { accounts, is_complete: true });
            };
            accounts.push(found.value);
            at = Some(found.version.height.previous().unwrap_or(Height::ZERO));
        }
    }

    /// Reads the account that may take the asset over.
    pub async fn nominee(&self, asset: &Name) -> Result<Option<Account>, ReadError> {
        self.value(&RecordKey::Nominee(asset.clone()), None).await
    }

    /// Reads the sum of the refunds of a payment. `None` if it has none.
    pub async fn refunded(&self, payment: &InstructionId) -> Result<Option<Amount>, ReadError> {
        self.value(&RecordKey::Refunded(payment.clone()), None).await
    }

    /// Reads the allowance of `spender` on an account, now or after the block `at`. It may be used up or expired.
    pub async fn allowance(
        &self,
        account: &Account,
        asset: &Name,
        spender: &Owner,
        at: Option<Height>,
    ) -> Result<Option<Allowance>, ReadError> {
        let key = RecordKey::Allowance(account.clone(), asset.clone(), spender.clone());
        self.value(&key, at).await
    }

    /// Lists the allowances on an account with their spenders, including those that are used up or expired.
    pub async fn allowances(
        &self,
        account: &Account,
        asset: &Name,
        options: &ReadOptions<Vec<u8>>,
    ) -> Result<Listing<(Owner, Allowance), Vec<u8>>, ReadError> {
        let prefix = [RecordKey::ALLOWANCES, &codec::encode(&(account, asset))].concat();
        self.list(&prefix, options, |key, value| match key {
            RecordKey::Allowance(_, _, spender) => Some((spender, value)),
            _ => None,
        })
        .await
    }

    /// Lists the allowances on all accounts, each with its account, its asset and its spender.
    #[doc(hidden)] // For the command line.
    pub async fn all_allowances(
        &self,
        options: &ReadOptions<Vec<u8>>,
    ) -> Result<Listing<((Account, Name, Owner), Allowance), Vec<u8>>, ReadError> {
        self.list(RecordKey::ALLOWANCES, options, |key, value| match key {
            RecordKey::Allowance(account, asset, spender) => Some(((account, asset, spender), value)),
            _ => None,
        })
        .await
    }

    /// The first of `candidates` that has an allowance on the account.
    pub(crate) async fn first_spender(
        &self,
        account: &Account,
        asset: &Name,
        candidates: Vec<Owner>,
    ) -> Result<Option<Owner>, ReadError> {
        for spender in candidates {
            if self.allowance(account, asset, &spender, None).await?.is_some() {
                return Ok(Some(spender));
            }
        }
        Ok(None)
    }

    /// Whether issuers may freeze accounts and order transfers in this namespace.
    pub async fn has_controls(&self) -> Result<bool, ReadError> {
        let system = system_namespace();
        let key = controls_key(&self.namespace);
        Ok(self.client.read_entry(&system, key.key(), None, self.timeout).await?.0.is_some())
    }

    /// Reads the issuer's balance, and returns the action with which the nominee `to` takes it on. `None` if the asset
    /// is not defined. Any payment from or to the issuer outdates it: call this again after `issuer_mismatch`.
    pub async fn take_over(&self, asset: &Name, to: Account) -> Result<Option<AssetAction>, ReadError> {
        let Some(found) = self.asset(asset).await? else {
            return Ok(None);
        };
        let from = found.issuer().clone();
        let limit = found.definition.cap.unwrap_or(Amount::MAX);
        let balance = self.balance(&from, asset, None).await?.ok_or(ReadError::Mismatch)?;
        let issued = Amount::new(balance.value.available.unsigned_abs()).ok();
        Ok(Some(AssetAction::TakeOver { from, to, issued, limit }))
    }

    async fn value<T: Serialize + DeserializeOwned>(
        &self,
        key: &RecordKey,
        at: Option<Height>,
    ) -> Result<Option<T>, ReadError> {
        Ok(self.read(&self.balances, key, at).await?.map(|found| found.value))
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
        Ok(Some(Found { value: decode(&entry.value)?, version: entry.version, height }))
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
