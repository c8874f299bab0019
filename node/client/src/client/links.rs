//! Reads of what nodes report about their engines, the links between them, and their HTTP addresses.

use std::time::Duration;

use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;

use crate::protocol::{ExtendedRequestBody, ExtendedResponseBody, LinkTable, NodeLinks, OrderingEngine};
use crate::{Client, ClientError, ReadError};

impl Client {
    /// Reads what the node in `slot` knows about engines and links. This needs no leader. For a release that does not
    /// report them, the table has only that node, with the engine Raft and unknown links.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn node_links(&self, slot: Slot, timeout: Duration) -> Result<LinkTable, ReadError> {
        match self.read_extended(ExtendedRequestBody::Links, Some(slot), timeout).await {
            Ok(ExtendedResponseBody::Links(table)) => Ok(table),
            Ok(_) => Err(ReadError::Mismatch),
            Err(ReadError::Client(ClientError::Protocol { .. })) => {
                Ok(LinkTable::from_iter([&NodeLinks::unreported(slot, OrderingEngine::Raft)]))
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the node in `slot` says that it could not switch to `key`. A node of release 0.5 or earlier cannot tell.
    #[doc(hidden)] // For nodes and the command line.
    pub async fn lacks_next_key(&self, slot: Slot, key: PublicKey, timeout: Duration) -> bool {
        let response = self.read_extended(ExtendedRequestBody::NextKey, Some(slot), timeout).await;
        matches!(response, Ok(ExtendedResponseBody::NextKey(next)) if next != Some(key))
    }

    /// Whether the node in `slot` refuses the keys of hosted members. It does if it speaks `quipu-client/6`, which came
    /// with the same release. This needs no leader.
    ///
    /// # Errors
    /// [`ReadError`].
    #[doc(hidden)] // For the command line.
    pub async fn refuses_hosted_keys(&self, slot: Slot, timeout: Duration) -> Result<bool, ReadError> {
        match self.read_extended(ExtendedRequestBody::NextKey, Some(slot), timeout).await {
            Err(ReadError::Client(ClientError::Protocol { .. })) => Ok(false),
            Ok(_) | Err(ReadError::Unavailable(_)) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Reads the URL at which the node in `slot` serves the HTTP API and the explorer, if it does. This needs no leader.
    /// The host may be a loopback address, or an unspecified one such as `0.0.0.0`.
    ///
    /// # Errors
    /// [`ReadError`], with [`ClientError::Protocol`] for a node before version 0.4.
    pub async fn node_http_url(&self, slot: Slot, timeout: Duration) -> Result<Option<String>, ReadError> {
        match self.read_extended(ExtendedRequestBody::HttpUrl, Some(slot), timeout).await? {
            ExtendedResponseBody::HttpUrl(url) if url.as_deref().is_none_or(is_origin) => Ok(url),
            _ => Err(ReadError::Mismatch),
        }
    }
}

/// Whether `url` is only a web scheme, a host and a port, and so is safe to print.
fn is_origin(url: &str) -> bool {
    let authority = url.strip_prefix("http://").or(url.strip_prefix("https://"));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte);
    authority.is_some_and(|authority| authority.len() <= 260 && authority.bytes().all(is_allowed))
}

#[cfg(test)]
mod tests {
    proptest::proptest! {
        #[test]
        fn a_reported_url_has_only_a_host_and_a_port(more in ".*[\\x00-,/;@].*|a{260}") {
            assert!(super::is_origin("https://[::1]:7401"));
            assert!(!super::is_origin(&format!("https://[::1]:7401{more}")));
        }
    }
}
