//! Access to one particular node, for commands that read that node's chain.

use std::path::PathBuf;
use std::time::Duration;

use quipu_client::{Client, ClientSettings, Endpoint, ReadBudget, Reader, SeedNode};
use quipu_crypto::id::Slot;
use quipu_ledger::block::Block;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::session::keys::{SharedKey, load_signer};
use crate::session::{known_network, missing_key_error, read_budget};

/// The key, request timeout and seed nodes used to query running nodes.
pub(crate) struct RemoteAccess {
    key: SharedKey,
    timeout: Duration,
    budget: Option<ReadBudget>,
    contacts: Vec<SeedNode>,
}

impl RemoteAccess {
    /// Connects with the key of `--connect-key`, that of `--key`, or the first of `default_keys` that exists.
    pub(crate) fn new(
        identity: &IdentityArgs,
        default_keys: impl IntoIterator<Item = PathBuf>,
        global: &GlobalArgs,
    ) -> Result<Self, CliError> {
        let default = || default_keys.into_iter().find(|key| key.is_file());
        let key = identity.given().or_else(default).ok_or_else(missing_key_error)?;
        Ok(Self {
            key: load_signer(global, global.connect_key.as_deref().unwrap_or(&key))?,
            contacts: global.contacts(),
            timeout: global.read_timeout(),
            budget: global.read_budget.clone(),
        })
    }

    /// A reader for that node alone. It connects with the first request.
    pub(crate) fn reader(&self, endpoint: Endpoint, genesis: Option<&Block>) -> Result<Reader, CliError> {
        let slot = endpoint.slot;
        let key = self.key.clone();
        // A node given as KEY@HOST:PORT has no slot and must present that key. A node from the genesis may have rotated
        // its key.
        let client = match genesis.filter(|_| slot != Slot::ZERO) {
            Some(genesis) => {
                let network = known_network(genesis.clone(), &self.contacts).only(&endpoint.name);
                Client::for_network_with(network, key, ClientSettings::default())?
            }
            None => Client::new_with(vec![endpoint], key, ClientSettings::default())?,
        };
        read_budget::apply(&client, self.budget.as_ref().map(ReadBudget::separate));
        Ok(client.reader(self.timeout).node(slot))
    }
}
