//! The `KEY@host:port` form in which users name a node.

use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use serde::{Deserialize, Serialize};

use crate::Endpoint;

/// A node's key and address from `contacts`, written as `KEY@host:port`. It is used only to reach that node and to ask
/// it for the current membership; listing it grants it no rights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SeedNode {
    key: PublicKey,
    address: String,
}

impl SeedNode {
    /// The endpoint that a client dials. Its slot is a placeholder, and its name is the address.
    #[must_use]
    pub fn endpoint(&self) -> Endpoint {
        Endpoint { slot: Slot::ZERO, name: self.address.clone(), address: self.address.clone(), key: self.key }
    }
}

impl TryFrom<String> for SeedNode {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let invalid = || {
            format!(
                "'{text}' is not a valid contact: expected KEY@host:port, with the key as shown by `quipu node list`"
            )
        };
        let (key, address) = text.split_once('@').ok_or_else(invalid)?;
        let key = key.parse().map_err(|_| invalid())?;
        let address = address.to_owned();
        Ok(Self { key, address })
    }
}

impl From<SeedNode> for String {
    fn from(contact: SeedNode) -> Self {
        format!("{}@{}", contact.key, contact.address)
    }
}
