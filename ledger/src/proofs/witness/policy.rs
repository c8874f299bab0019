//! A verifier's choice of witnesses, and of how many must cosign. `quipu-genesis` reads and writes its TOML file.

use quipu_crypto::id::NetworkId;
use quipu_crypto::key::{KeyError, PublicKey};

use super::CosignatureError;
use crate::encoding::display::escape_inline;
use crate::encoding::limits::{MAX_NAME_BYTES, MAX_WITNESSES};

/// One witness of a [`WitnessPolicy`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// The verifier's name for the witness. It is not signed.
    pub name: String,
    /// The key of the witness's cosignatures and of its TLS handshakes.
    pub key: PublicKey,
    /// The witness's `host:port`. Verification does not need it.
    pub address: Option<String>,
}

/// A valid policy: distinct witnesses whose names are safe to print, and a threshold of more than half of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessPolicy {
    network: NetworkId,
    threshold: usize,
    witnesses: Vec<Witness>,
}

/// Why a policy is invalid. Witnesses are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WitnessPolicyError {
    /// The policy has this many witnesses: none, or too many.
    #[error("a policy needs 1 to {MAX_WITNESSES} witnesses, but this one lists {0}")]
    Count(usize),
    /// The threshold is not a majority, or cannot be reached.
    #[error(
        "the threshold is {threshold}, but must be more than half of the {witnesses} witnesses and at most all of them"
    )]
    Threshold {
        /// The invalid threshold.
        threshold: usize,
        /// The number of witnesses.
        witnesses: usize,
    },
    /// The name of this witness is empty, too long or not safe to print.
    #[error("the name of witness {0} must have 1 to {MAX_NAME_BYTES} bytes and no control characters")]
    Name(usize),
    /// The key of this witness fails [`PublicKey::check_enrolment`].
    #[error("the key of witness {0}: {1}")]
    Key(usize, KeyError),
    /// These two witnesses have one key.
    #[error("witnesses {0} and {1} have the same key; remove the duplicate")]
    DuplicateKey(usize, usize),
    /// These two witnesses have one name.
    #[error("witnesses {0} and {1} have the same name; rename one")]
    DuplicateName(usize, usize),
}

impl WitnessPolicy {
    /// Creates a policy that requires `threshold` of `witnesses` for the blocks of `network`.
    ///
    /// # Errors
    /// The first rule that the arguments break.
    pub fn new(network: NetworkId, threshold: usize, witnesses: Vec<Witness>) -> Result<Self, WitnessPolicyError> {
        if !(1..=MAX_WITNESSES).contains(&witnesses.len()) {
            return Err(WitnessPolicyError::Count(witnesses.len()));
        }
        for (number, Witness { name, key, .. }) in (1..).zip(&witnesses) {
            if !(1..=MAX_NAME_BYTES).contains(&name.len()) || escape_inline(name.as_bytes()) != *name {
                return Err(WitnessPolicyError::Name(number));
            }
            key.check_enrolment().map_err(|error| WitnessPolicyError::Key(number, error))?;
            for (earlier, other) in (1..number).zip(&witnesses) {
                if other.key == *key {
                    return Err(WitnessPolicyError::DuplicateKey(earlier, number));
                }
                if other.name == *name {
                    return Err(WitnessPolicyError::DuplicateName(earlier, number));
                }
            }
        }
        if threshold <= witnesses.len() / 2 || threshold > witnesses.len() {
            let witnesses = witnesses.len();
            return Err(WitnessPolicyError::Threshold { threshold, witnesses });
        }
        Ok(Self { network, threshold, witnesses })
    }

    /// The network that the witnesses follow.
    #[must_use]
    pub const fn network(&self) -> NetworkId {
        self.network
    }

    /// The number of witnesses that must cosign a block.
    #[must_use]
    pub const fn threshold(&self) -> usize {
        self.threshold
    }

    /// The witnesses, in the order in which they were given.
    #[must_use]
    pub fn witnesses(&self) -> &[Witness] {
        &self.witnesses
    }

    /// Checks that this is a policy for the network `expected`.
    ///
    /// # Errors
    /// [`CosignatureError::PolicyNetwork`] if it is not.
    pub fn check_network(&self, expected: NetworkId) -> Result<(), CosignatureError> {
        let found = self.network;
        if found != expected {
            return Err(CosignatureError::PolicyNetwork { found, expected });
        }
        Ok(())
    }
}
