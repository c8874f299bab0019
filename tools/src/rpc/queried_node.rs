//! Requests to one particular node, for commands that read that node's chain.

use std::path::Path;
use std::time::Duration;

use quipu_client::protocol::{NodeStatus, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, Endpoint, SeedNode};
use quipu_crypto::id::Slot;
use quipu_ledger::block::Block;

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::session::keys::{SharedKey, load_signer};
use crate::session::{READ_TIMEOUT, known_network, unexpected_response};

/// The key, request timeout and seed nodes used to query running nodes.
pub(crate) struct RemoteAccess {
    key: SharedKey,
    timeout: Duration,
    contacts: Vec<SeedNode>,
}

impl RemoteAccess {
    /// Loads the key of `--connect-key` or else `key`, and takes the rest from the global options.
    pub(crate) fn new(key: &Path, global: &GlobalArgs) -> Result<Self, CliError> {
        Ok(Self {
            key: load_signer(global, global.connect_key.as_deref().unwrap_or(key))?,
            contacts: global.contacts(),
            timeout: global.timeout.unwrap_or(READ_TIMEOUT),
        })
    }
}

/// A client for the node whose chain is read.
#[derive(Clone)]
pub(crate) struct QueriedNode {
    client: Client,
    endpoint: Endpoint,
    /// The time limit of one request.
    pub(crate) timeout: Duration,
}

impl QueriedNode {
    /// Creates the client. It connects with the first request.
    pub(crate) fn new(endpoint: Endpoint, genesis: Option<&Block>, access: &RemoteAccess) -> Result<Self, CliError> {
        // A node given as KEY@HOST:PORT has no slot and must present that key. A node from the genesis may have rotated
        // its key.
        let client = match genesis.filter(|_| endpoint.slot != Slot::ZERO) {
            Some(genesis) => {
                let network = known_network(genesis.clone(), &access.contacts).only(&endpoint.name);
                Client::for_network_with(network, access.key.clone(), ClientSettings::default())?
            }
            None => Client::new_with(vec![endpoint.clone()], access.key.clone(), ClientSettings::default())?,
        };
        Ok(Self {
            client,
            endpoint,
            timeout: access.timeout,
        })
    }

    /// Sends a request. An "unavailable" response becomes an error.
    pub(crate) async fn call(&self, request: RequestBody) -> Result<ResponseBody, CliError> {
        match self.client.call_node(self.endpoint.slot, request, self.timeout).await? {
            ResponseBody::Unavailable(unavailable) => Err(unavailable.into()),
            response => Ok(response),
        }
    }

    pub(crate) async fn status(&self) -> Result<NodeStatus, CliError> {
        match self.call(RequestBody::Status).await? {
            ResponseBody::Status(status) => Ok(*status),
            other => Err(unexpected_response(&other)),
        }
    }

    pub(crate) async fn close(&self) {
        self.client.close().await;
    }
}
