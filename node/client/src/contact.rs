//! The `KEY@host:port` form in which users name a node.

use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use serde::{Deserialize, Serialize};

use crate::Endpoint;

/// A node as it is written down by hand. It is asked who takes part now; nothing else is believed of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Contact {
    key: PublicKey,
    address: String,
}

impl Contact {
    /// As clients reach it.
    #[must_use]
    pub fn endpoint(&self) -> Endpoint {
        Endpoint {
            slot: Slot::ZERO,
            name: self.address.clone(),
            address: self.address.clone(),
            key: self.key,
        }
    }
}

impl TryFrom<String> for Contact {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let wrong = || format!("'{text}' is no contact: write KEY@host:port, the key as `quipu node list` shows it");
        let (key, address) = text.split_once('@').ok_or_else(wrong)?;
        let key = key.parse().map_err(|_| wrong())?;
        let address = address.to_owned();
        Ok(Self { key, address })
    }
}

impl From<Contact> for String {
    fn from(contact: Contact) -> Self {
        format!("{}@{}", contact.key, contact.address)
    }
}
