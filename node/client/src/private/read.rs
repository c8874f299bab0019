//! Reading and disclosing a private value.

use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::governance::system_namespace;
use quipu_ledger::operation::Version;
use quipu_ledger::receipt::{Receipt, VerifyPolicy};
use quipu_ledger::result::Outcome;
use quipu_ledger::rule_list::RuleList;
use zeroize::Zeroizing;

use super::error::{PrivateError, Result};
use super::opening::{HASH_PREFIX, Opening};
use super::records::decode_hash;
use super::{Access, Identity, PrivateNamespace, Vault};
use crate::client::invalid_proof;
use crate::protocol::{RequestBody, ResponseBody};
use crate::{ReadError, Writer};

/// A decrypted version that matches the chain. `Debug` does not show the value.
#[derive(Clone, Debug)]
pub struct PrivateValue {
    /// What the chain holds: `sha256:` and the hash of the opening.
    pub hash: String,
    /// The height and position of the put.
    pub version: Version,
    /// The key's current owner and readers.
    pub access: Access,
    pub(super) opening: Opening,
}

impl PrivateValue {
    /// The plain value.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        self.opening.value()
    }

    /// The bytes that were hashed: a line with the salt and the key, and then the plain value.
    #[must_use]
    pub fn opening(&self) -> &[u8] {
        &self.opening.bytes
    }
}

impl AsRef<[u8]> for PrivateValue {
    fn as_ref(&self) -> &[u8] {
        self.value()
    }
}

/// What proves one version to an outsider, who runs `quipu receipt verify RECEIPT --genesis G --file OPENING`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Disclosure {
    /// The version, with its opening.
    pub value: PrivateValue,
    /// The id of the put.
    pub transaction: TransactionId,
    /// The encoded receipt of the put, verified from the genesis.
    pub receipt: Vec<u8>,
}

impl PrivateNamespace {
    /// Reads the current value, or the one after the block `at`. An erasure applies to every version. If the rules have
    /// been replaced, only versions from before that can be read, because any member could have written a later one.
    ///
    /// # Errors
    /// Mainly [`PrivateError::NotFound`], `Erased`, `NotAReader`, `NotInVault` and `Mismatch`.
    pub async fn get(&self, vault: &Vault, identity: &Identity, key: &str, at: Option<Height>) -> Result<PrivateValue> {
        let qualified = self.qualify(key)?;
        let Writer { client, timeout, .. } = &self.writer;
        // This fails early on a new chain, for which no state proof exists yet.
        let (rules, executed) =
            client.read_entry(&system_namespace(), &RuleList::key(&self.namespace), None, *timeout).await?;
        if rules.is_none() {
            self.check().await?;
        }
        if let Some(wanted) = at.filter(|wanted| *wanted > executed) {
            return Err(ReadError::NotExecuted { wanted, executed }.into());
        }
        let entry = self.entry(&self.namespace, key.as_bytes(), at).await?;
        match (self.check_rules(None).await, &entry) {
            (Err(PrivateError::NotPrivate(..)), Some(put)) => self.check_rules(put.version.height.previous()).await?,
            (checked, _) => checked?,
        }
        // The access record is read second, so that it explains a value that has just been erased.
        let (entry, access) = match (entry, self.access(key).await?) {
            (_, Some(access)) if access.erased => return Err(PrivateError::Erased(key.into())),
            (Some(entry), Some(access)) => (entry, access),
            _ => return Err(PrivateError::NotFound(key.into())),
        };
        if !access.readers.contains(&self.member.organisation) {
            return Err(PrivateError::NotAReader(key.into()));
        }
        let hash = decode_hash(key, &entry.value)?;
        let loaded = vault.load(&qualified, hash, self.organisation(), identity).await;
        if let Err(PrivateError::Mismatch(_)) = loaded
            && let Err(error @ PrivateError::WrongIdentity(_)) = self.check_identity(identity).await
        {
            return Err(error);
        }
        Ok(PrivateValue { hash: format!("{HASH_PREFIX}{hash}"), version: entry.version, access, opening: loaded?.0 })
    }

    /// Reads the value of the version with this `sha256:` hash from the vault alone. It does not show that the put was
    /// applied, or that the key is not erased.
    ///
    /// # Errors
    /// Mainly [`PrivateError::NotInVault`] and `Mismatch`.
    pub async fn open_version(
        &self,
        vault: &Vault,
        identity: &Identity,
        key: &str,
        hash: &str,
    ) -> Result<Zeroizing<Vec<u8>>> {
        let hash = decode_hash(key, hash.as_bytes())?;
        let key = self.qualify(key)?;
        let (opening, _) = vault.load(&key, hash, self.organisation(), identity).await?;
        Ok(opening.value().to_vec().into())
    }

    /// Like [`Self::get`], and also fetches the receipt of the put.
    ///
    /// # Errors
    /// As [`Self::get`]. Also if the network has no certificates, or the nodes have pruned the block of the put.
    pub async fn disclose(
        &self,
        vault: &Vault,
        identity: &Identity,
        key: &str,
        at: Option<Height>,
    ) -> Result<Disclosure> {
        let Writer { client, timeout, .. } = &self.writer;
        let network = client.verifier().await?;
        let value = self.get(vault, identity, key, at).await?;
        let block = client.read_block(value.version.height, *timeout).await?;
        let transaction = block.transactions().get(value.version.position as usize);
        let id = transaction.ok_or(ReadError::Mismatch)?.id();
        let put = self.put_operation("", key, value.hash.as_str());
        let verify = |response| {
            let ResponseBody::Proof { receipt } = response else {
                return Ok(None);
            };
            let decoded = Receipt::decode(&receipt).map_err(invalid_proof)?;
            let verified = decoded.verify(network.genesis(), &VerifyPolicy::default());
            let verified = verified.map_err(invalid_proof)?;
            let has_put = verified.transaction.id() == id && verified.transaction.body().operations.contains(&put);
            if !has_put || verified.outcome != Outcome::Applied || verified.version != value.version {
                return Err(invalid_proof("it is not the receipt of the put"));
            }
            Ok(Some(receipt.into_vec()))
        };
        let newest = false;
        let since = None;
        let transaction = id;
        let request = RequestBody::Prove { id, newest, since };
        let receipt = client.first_verified(request, *timeout, verify).await?;
        Ok(Disclosure { value, transaction, receipt })
    }
}
