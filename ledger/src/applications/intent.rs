//! Intents: operations on several ledgers, or of several signers, that take effect everywhere or nowhere.
//!
//! An intent ends by three-phase commit. Each of its ledgers *prepares* it, which locks its keys, or refuses it. Its
//! *home* ledger *decides* once. Each ledger then *finishes* it against a proof of that decision. A ledger never
//! finishes because time has passed, so no partition can make two ledgers end an intent differently.
//!
//! Any member can send the [`step`](crate::step)s. They keep these records in the system namespace:
//!
//! | Key | Value | Exists |
//! | --- | --- | --- |
//! | `intent/ID` | [`StatusRecord`] | On each ledger that has prepared or refused the intent, for ever |
//! | `decision/ID` | [`DecisionRecord`] | On the home ledger, for ever |
//! | `open/HOME/ID` | [`SignedIntent`] | While the intent is prepared |
//! | `lock/NAMESPACE/PREFIX/HASH` | [`IntentId`] | While the intent is prepared, for each key that it locks |

mod audit;
mod locks;
mod progress;
mod records;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::signature::{self, Signature};
use quipu_crypto::signer::{KeySigner, SignerError, sign_verified};
use serde::{Deserialize, Serialize};

pub use self::audit::{IntentAudit, IntentRecords, OpenIntent};
pub use self::locks::{LOCK_PREFIX, PolicyLookup, decode_lock, keys_to_lock, lock_key, lock_prefix};
pub use self::progress::{IntentProgress, Task};
pub(crate) use self::records::open_prefix;
pub use self::records::{
    DECISION_PREFIX, Decision, DecisionRecord, IntentStatus, OPEN_PREFIX, STATUS_PREFIX, StatusRecord,
};
use crate::chain::operation::{Condition, Operation};
use crate::chain::system::{POLICY_PREFIX, SYSTEM_NAMESPACE};
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_INTENT_BYTES, MAX_INTENT_OPERATIONS, MAX_LEGS};

/// The id of an intent: the hash of all its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct IntentId(pub Hash);

/// What the parties agree on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// Random bytes, so that two intents with the same legs differ.
    pub nonce: [u8; 16],
    /// The intent can be committed only before this time, and aborted by anyone from then on.
    pub deadline: TimeMs,
    /// The ledger that decides. It need not have a leg.
    pub home: NetworkId,
    /// The parts of the intent. Those on one ledger run in this order.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_LEGS>")]
    pub legs: Vec<Leg>,
}

/// The operations of one signer on one ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leg {
    /// The ledger on which the operations run.
    pub network: NetworkId,
    /// The member for whom they run.
    pub signer: PublicKey,
    /// The operations. A leg without any only adds its signer's consent, for example as the payee of another leg.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_INTENT_OPERATIONS>")]
    pub operations: Vec<Operation>,
}

/// An intent with the signatures that have been collected so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedIntent {
    /// What was signed.
    pub intent: Intent,
    /// Each signer's key and signature, sorted by key.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_LEGS>")]
    pub signatures: Vec<(PublicKey, Signature)>,
}

/// Why no ledger would accept an intent, whatever its state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IntentError {
    /// It has too few or too many legs.
    #[error("an intent has 1 to {MAX_LEGS} legs, but this one has {0}")]
    Legs(usize),
    /// It has too few or too many operations.
    #[error("an intent has 1 to {MAX_INTENT_OPERATIONS} operations, but this one has {0}")]
    Operations(usize),
    /// Its encoding is too long.
    #[error("an intent has at most {MAX_INTENT_BYTES} bytes, but this one has {0}")]
    TooLarge(usize),
    /// A key is empty or too long.
    #[error("a key has 1 to 1024 bytes")]
    Key,
    /// An operation names the system namespace, and is not the guard of a policy.
    #[error("a leg cannot use the namespace {SYSTEM_NAMESPACE}")]
    SystemNamespace,
}

impl Intent {
    /// The intent's id.
    #[must_use]
    pub fn id(&self) -> IntentId {
        IntentId(Hash::of(Context::Intent, &[&codec::encode(self)]))
    }

    /// Checks the limits.
    ///
    /// # Errors
    /// The first limit that the intent exceeds.
    pub fn check(&self) -> Result<(), IntentError> {
        let operations = || self.legs.iter().flat_map(|leg| &leg.operations);
        let count = operations().count();
        let bytes = codec::encode(self).len();
        if !(1..=MAX_LEGS).contains(&self.legs.len()) {
            Err(IntentError::Legs(self.legs.len()))
        } else if !(1..=MAX_INTENT_OPERATIONS).contains(&count) {
            Err(IntentError::Operations(count))
        } else if bytes > MAX_INTENT_BYTES {
            Err(IntentError::TooLarge(bytes))
        } else if operations().any(|operation| operation.check_bounds().is_err()) {
            Err(IntentError::Key)
        } else if operations().any(|operation| is_system(operation) && !is_policy_guard(operation)) {
            Err(IntentError::SystemNamespace)
        } else {
            Ok(())
        }
    }

    /// The ledgers that have a leg.
    #[must_use]
    pub fn ledgers(&self) -> BTreeSet<NetworkId> {
        self.legs.iter().map(|leg| leg.network).collect()
    }

    /// The keys that must sign.
    #[must_use]
    pub fn signers(&self) -> BTreeSet<PublicKey> {
        self.legs.iter().map(|leg| leg.signer).collect()
    }

    /// Whether all legs are on the home ledger. One transaction then executes the intent, without locks or links.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.legs.iter().all(|leg| leg.network == self.home)
    }

    /// The legs on one ledger, in order.
    pub fn legs_on(&self, network: NetworkId) -> impl Iterator<Item = &Leg> {
        self.legs.iter().filter(move |leg| leg.network == network)
    }

    /// The operations on one ledger, in order.
    pub fn operations_on(&self, network: NetworkId) -> impl Iterator<Item = &Operation> {
        self.legs_on(network).flat_map(|leg| &leg.operations)
    }
}

fn is_system(operation: &Operation) -> bool {
    operation.namespace().as_str() == SYSTEM_NAMESPACE
}

/// Whether an operation in the system namespace only requires a namespace's policy, which never changes.
fn is_policy_guard(operation: &Operation) -> bool {
    matches!(operation, Operation::Require { key, condition: Condition::Value(_), .. }
        if key.starts_with(POLICY_PREFIX.as_bytes()))
}

impl SignedIntent {
    /// An intent without signatures.
    #[must_use]
    pub const fn new(intent: Intent) -> Self {
        let signatures = Vec::new();
        Self { intent, signatures }
    }

    /// Decodes a signed intent. Checks neither its limits nor its signatures.
    ///
    /// # Errors
    /// If the bytes are not the canonical encoding of a signed intent.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_INTENT_BYTES + 1024)
    }

    /// Adds the signature of `key`. Returns false, and adds nothing, if no leg has that signer.
    pub fn sign(&mut self, key: &SecretKey) -> bool {
        self.sign_with(key) == Ok(true)
    }

    /// Like [`Self::sign`], with any signer. Blocks until the signer answers.
    ///
    /// # Errors
    /// If the signer gives no valid signature. The intent is then unchanged.
    pub fn sign_with(&mut self, key: &dyn KeySigner) -> Result<bool, SignerError> {
        let signer = key.public();
        if !self.intent.signers().contains(&signer) {
            return Ok(false);
        }
        let signature = sign_verified(key, &self.intent.id().signed_hash())?;
        self.signatures.retain(|(other, _)| *other != signer);
        self.signatures.push((signer, signature));
        self.signatures.sort_by_key(|(signer, _)| *signer);
        Ok(true)
    }

    /// The signers whose signature is absent or invalid.
    #[must_use]
    pub fn missing_signers(&self) -> Vec<PublicKey> {
        let hash = self.intent.id().signed_hash();
        let has_signed = |signer: &PublicKey| {
            let found = self.signatures.iter().find(|(key, _)| key == signer);
            found.is_some_and(|(key, signature)| signature::verify(key, &hash, signature))
        };
        self.intent.signers().into_iter().filter(|key| !has_signed(key)).collect()
    }

    /// Whether there is exactly one valid signature of each signer, in order.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let keys = self.signatures.iter().map(|(key, _)| *key);
        keys.eq(self.intent.signers()) && self.missing_signers().is_empty()
    }
}

impl IntentId {
    /// What the signers sign. Its context keeps it from being the id of a transaction or a request.
    #[must_use]
    pub fn signed_hash(&self) -> Hash {
        Hash::of(Context::IntentSignature, &[self.0.as_bytes()])
    }
}

impl fmt::Display for IntentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for IntentId {
    type Err = <Hash as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}
