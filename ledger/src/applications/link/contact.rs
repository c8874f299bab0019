//! How clients reach a linked ledger. Execution stores this, and never reads it.

use quipu_crypto::id::NetworkId;
use quipu_crypto::key::PublicKey;
use serde::{Deserialize, Serialize};

use super::CONTACT_PREFIX;
use crate::applications::policy::Name;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_NODES, MAX_TRANSACTION_BYTES};

/// The name and the addresses of a linked ledger, as the administrators approved them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// What commands call the ledger.
    pub name: Name,
    /// The text of its genesis file. Empty if that is too large for a transaction.
    pub genesis: String,
    /// The key and the address of each of its nodes when it was linked.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_NODES>")]
    pub nodes: Vec<(PublicKey, String)>,
    /// The base URLs of its HTTP API.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_NODES>")]
    pub urls: Vec<String>,
}

impl Contact {
    /// The key in the system namespace of the contact of `network`.
    #[must_use]
    pub fn key(network: NetworkId) -> Vec<u8> {
        format!("{CONTACT_PREFIX}{network}").into_bytes()
    }

    /// Decodes the value of a contact's record.
    ///
    /// # Errors
    /// If the bytes are not the canonical encoding of a contact.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_TRANSACTION_BYTES)
    }
}
