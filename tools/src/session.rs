//! A subcommand's connection to a network: the genesis, the key to authenticate with, and a client.
//!
//! The genesis is checked to be valid and fully signed before anything is sent.

pub(crate) mod archive;
pub(crate) mod keys;
pub(crate) mod ledgers;
pub(crate) mod offline;
pub(crate) mod passphrase;
pub(crate) mod read_budget;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::{Consistency, ResponseBody};
use quipu_client::{Client, ClientSettings, KnownNetwork, ReadBudget, Reader, SeedNode};
use quipu_crypto::id::Height;
use quipu_genesis::{Genesis, ceremony};
use quipu_ledger::block::Block;
use quipu_ledger::membership::Membership;
use quipu_ledger::recovery::RECOVERY_TERM_JUMP;
use tokio::runtime::Runtime;

use self::keys::{SharedKey, connect_key, load_signer};
use crate::args::{GlobalArgs, IdentityArgs, ReaderArgs};
use crate::error::{CliError, PROTOCOL_HINT};
use crate::used_files::{self, Role};

/// The genesis in a network's directory.
pub(crate) const GENESIS_FILE: &str = "genesis.toml";
/// The member key in a development network's directory.
pub(crate) const CLIENT_KEY_FILE: &str = "client.key";
/// The administrator key of a development network's only organisation.
pub(crate) const ADMINISTRATOR_KEY_FILE: &str = "administrator.key";
/// Default timeout of a read.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Default timeout of a single transaction or a membership change.
pub(crate) const SUBMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Default timeout of each transaction in a bulk submission.
pub(crate) const BULK_TIMEOUT: Duration = Duration::from_secs(120);

impl GlobalArgs {
    /// The timeout of a read: that of `--timeout`, or the default.
    pub(crate) fn read_timeout(&self) -> Duration {
        self.timeout.unwrap_or(READ_TIMEOUT)
    }
}

/// A client for one network, with its genesis and the user's key.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) genesis: Genesis,
    /// The key that signs. The client may connect with another one.
    pub(crate) key: SharedKey,
    pub(crate) client: Client,
    /// The value of `--timeout`, if given.
    pub(crate) timeout: Option<Duration>,
    contacts: Vec<SeedNode>,
    /// For another ledger than that of `--network`: the contacts of that one.
    last_resorts: Vec<SeedNode>,
}

impl Session {
    /// Opens a session with the network and key given on the command line.
    pub(crate) fn open(global: &GlobalArgs, identity: &IdentityArgs) -> Result<Self, CliError> {
        Self::open_as(global, identity, CLIENT_KEY_FILE)
    }

    /// Like [`Self::open`], but in a development network the default key file is `default_key_file`.
    pub(crate) fn open_as(
        global: &GlobalArgs,
        identity: &IdentityArgs,
        default_key_file: &str,
    ) -> Result<Self, CliError> {
        let genesis = genesis_of(global)?;
        let key = key_of(global, identity, default_key_file)?.ok_or_else(missing_key_error)?;
        Self::new(global, genesis, key)
    }

    /// Like [`Self::open`], but uses `fallback_key` if no key was given and the network has no default key.
    pub(crate) fn open_or(
        global: &GlobalArgs,
        identity: &IdentityArgs,
        fallback_key: Option<&SharedKey>,
    ) -> Result<Self, CliError> {
        let genesis = genesis_of(global)?;
        let key = key_of(global, identity, CLIENT_KEY_FILE)?.or_else(|| fallback_key.cloned());
        Self::new(global, genesis, key.ok_or_else(missing_key_error)?)
    }

    /// Like [`Self::open`], but falls back to the first `--administrator`.
    pub(crate) fn open_reader(global: &GlobalArgs, reader: &ReaderArgs) -> Result<Self, CliError> {
        let genesis = genesis_of(global)?;
        let key = match (key_of(global, &reader.member, CLIENT_KEY_FILE)?, reader.administrators.first()) {
            (Some(key), _) => key,
            (None, Some(file)) => load_signer(global, file)?,
            (None, None) => return Err(missing_key_error().add_hint("or an administrator's with --administrator")),
        };
        Self::new(global, genesis, key)
    }

    /// Opens a session with `key` to the network given on the command line.
    pub(crate) fn with_key(global: &GlobalArgs, key: SharedKey) -> Result<Self, CliError> {
        Self::new(global, genesis_of(global)?, key)
    }

    fn new(global: &GlobalArgs, genesis: Genesis, key: SharedKey) -> Result<Self, CliError> {
        let connection_key = connect_key(global)?.unwrap_or_else(|| Arc::clone(&key));
        let session = Self::connect(genesis, connection_key, global.contacts(), global.timeout)?;
        Ok(session.with_budget(global.read_budget.clone()).signing_with(key))
    }

    /// This new session, with a limit on all its reads together.
    fn with_budget(self, budget: Option<ReadBudget>) -> Self {
        read_budget::apply(&self.client, budget);
        self
    }

    /// This session and its connections, with another key for signing.
    pub(crate) fn signing_with(self, key: SharedKey) -> Self {
        Self { key, ..self }
    }

    /// The key that signs handshakes: that of `--connect-key`, or else the session's.
    pub(crate) fn connection_key(&self) -> SharedKey {
        self.client.connection_key()
    }

    /// Opens another session to the same network, with `key`.
    pub(crate) fn reopen_with(&self, key: &SharedKey) -> Result<Self, CliError> {
        Ok(self.clone().reconnect(key)?.with_budget(self.client.read_budget().cloned()))
    }

    /// This session with `key`, and with a new client for its genesis and its contacts.
    fn reconnect(self, key: &SharedKey) -> Result<Self, CliError> {
        let client = Client::for_network_with(self.known_network(), key.clone(), ClientSettings::default())?;
        Ok(Self { key: key.clone(), client, ..self })
    }

    fn known_network(&self) -> KnownNetwork {
        known_network(self.genesis.block(), &self.contacts).with_last_resorts(&self.last_resorts)
    }

    /// Opens a session that also tries the seed nodes `contacts`.
    pub(crate) fn connect(
        genesis: Genesis,
        key: SharedKey,
        contacts: Vec<SeedNode>,
        timeout: Option<Duration>,
    ) -> Result<Self, CliError> {
        let network = known_network(genesis.block(), &contacts);
        let client = Client::for_network_with(network, Arc::clone(&key), ClientSettings::default())?;
        Ok(Self { genesis, key, client, timeout, contacts, last_resorts: Vec::new() })
    }

    /// Fails if the network has certificates disabled, so that it cannot produce receipts or proofs.
    pub(crate) fn require_certificates(&self) -> Result<(), CliError> {
        if self.genesis.membership().parameters.certificates {
            return Ok(());
        }
        let text = "this network has no certificates: they are disabled in its genesis";
        Err(CliError::usage(text))
    }

    /// Fails if the network cannot produce state proofs.
    pub(crate) fn require_state_proofs(&self) -> Result<(), CliError> {
        self.require_certificates()?;
        if self.genesis.membership().parameters.state_proofs {
            return Ok(());
        }
        let text = "this network has no state proofs: they are disabled in its genesis";
        Err(CliError::usage(text))
    }

    /// Creates another client with the same key, for the nodes of `membership`.
    pub(crate) fn client_for(&self, membership: &Membership) -> Result<Client, CliError> {
        let network = self.known_network().starting_with(&membership.nodes);
        self.open_client(network)
    }

    /// Creates another client with the same key, for only the node `name` of `membership`.
    pub(crate) fn client_for_node(&self, membership: &Membership, name: &str) -> Result<Client, CliError> {
        if membership.nodes.iter().all(|node| node.name != name) {
            return Err(CliError::usage(format!("there is no node '{name}' in this network")));
        }
        self.open_client(self.known_network().starting_with(&membership.nodes).only(name))
    }

    /// Creates another client with the same key and its own connections.
    pub(crate) fn new_client(&self) -> Result<Client, CliError> {
        self.open_client(self.known_network())
    }

    fn open_client(&self, network: KnownNetwork) -> Result<Client, CliError> {
        let client = Client::for_network_with(network, self.connection_key(), ClientSettings::default())?;
        read_budget::apply(&client, self.client.read_budget().cloned());
        Ok(client)
    }

    /// Runs `work` on a new runtime, then closes the client. Call it once per session, because the connections belong
    /// to that runtime.
    pub(crate) fn run<T>(&self, work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
        block_on(async {
            let result = work.await;
            self.client.close().await;
            result.map_err(|error| self.with_restore_hint(error))
        })
    }

    /// Names the saved membership if that may be the cause of `error`. On a BFT chain, only its voters, or a proof that starts
    /// there, can confirm a write. After a forced recovery, it may lack every node that runs.
    pub(crate) fn with_restore_hint(&self, error: CliError) -> CliError {
        let Some(file) = saved_membership(&self.genesis) else { return error };
        let is_recovered = || {
            let saved = std::fs::read(&file).ok().and_then(|bytes| Block::decode(&bytes).ok());
            saved.is_some_and(|block| block.header().term.get() >= RECOVERY_TERM_JUMP)
        };
        let cause = if error.code == "unresolved" && self.genesis.is_bft() {
            "restored from a backup"
        } else if error.code == "unreachable" && is_recovered() {
            "recovered from another node since this command last reached it"
        } else {
            return error;
        };
        error.add_hint(format_args!("if the network was {cause}, delete {}", file.display()))
    }

    /// The timeout of a read: that of `--timeout`, or the default.
    pub(crate) fn read_timeout(&self) -> Duration {
        self.timeout.unwrap_or(READ_TIMEOUT)
    }

    /// Reads from any node, within [`Self::read_timeout`].
    pub(crate) fn reader(&self) -> Reader {
        self.client.reader(self.read_timeout())
    }

    /// The current membership, as a node reports it. Returns `None` if no node gives it in time.
    pub(crate) async fn membership(&self, consistency: Consistency, timeout: Duration) -> Option<Membership> {
        if consistency == Consistency::Linearizable {
            return self.client.membership(timeout).await.ok();
        }
        local_membership(&self.client, &self.genesis, timeout).await
    }
}

/// The membership at the last block of any node of `client`. Unlike the request for the membership, it needs no leader.
pub(crate) async fn local_membership(client: &Client, genesis: &Genesis, timeout: Duration) -> Option<Membership> {
    let reader = client.reader(timeout);
    match reader.last_block().await.ok()?.block().header().membership {
        Height::ZERO => Some(genesis.membership().clone()),
        height => reader.block(height).await.ok()?.block().membership().cloned(),
    }
}

/// Reads the genesis given on the command line.
pub(crate) fn genesis_of(global: &GlobalArgs) -> Result<Genesis, CliError> {
    read_genesis(&locate(global, CLIENT_KEY_FILE)?.0)
}

/// The key for a command that signs offline, and so needs no network.
pub(crate) fn signing_key(global: &GlobalArgs, identity: &IdentityArgs) -> Result<SharedKey, CliError> {
    match identity.given() {
        Some(file) => load_signer(global, &file),
        None if global.network.is_none() => Err(missing_key_error()),
        None => key_of(global, identity, CLIENT_KEY_FILE)?.ok_or_else(missing_key_error),
    }
}

pub(crate) fn missing_key_error() -> CliError {
    CliError::usage("no key was given").hint("pass a member's key file with --key or QUIPU_KEY")
}

/// Loads the key given on the command line, or else the file `default_key_file` of a development network.
fn key_of(global: &GlobalArgs, identity: &IdentityArgs, default_key_file: &str) -> Result<Option<SharedKey>, CliError> {
    let (_, default) = locate(global, default_key_file)?;
    let file = identity.given().or(default);
    file.map(|file| load_signer(global, &file)).transpose()
}

/// Returns the path of the genesis given on the command line, and the path of `default_key_file` if the network
/// directory has that file.
fn locate(global: &GlobalArgs, default_key_file: &str) -> Result<(PathBuf, Option<PathBuf>), CliError> {
    let Some(network) = &global.network else {
        return Err(CliError::usage("no network was given")
            .hint("give --network or QUIPU_NETWORK: the directory of `quipu network up`, or a genesis file"));
    };
    if !network.is_dir() {
        return Ok((network.clone(), None));
    }
    let key = network.join(default_key_file);
    Ok((genesis_file_in(network)?, key.is_file().then_some(key)))
}

/// The path of the genesis in a network's directory. Fails if there is no such file.
pub(crate) fn genesis_file_in(dir: &Path) -> Result<PathBuf, CliError> {
    let file = dir.join(GENESIS_FILE);
    let dir = dir.display();
    if file.is_file() {
        return Ok(file);
    }
    let error = CliError::general("no_network", format!("{dir}: the directory has no {GENESIS_FILE}"));
    Err(error.hint(format!("create a network there with `quipu network up --dir {dir}`")))
}

/// Reads a genesis, and fails unless it is valid and fully signed.
pub(crate) fn read_genesis(path: &Path) -> Result<Genesis, CliError> {
    Ok(ceremony::read_complete(used_files::record(path, Role::Data)?)?)
}

/// The network of `genesis`, with the node keys that earlier commands of this user have learned.
pub(crate) fn known_network(genesis: Block, contacts: &[SeedNode]) -> KnownNetwork {
    let network = KnownNetwork::new(genesis).with_contacts(contacts);
    match cache_dir() {
        Some(cache) => network.cached_in(&cache),
        None => network,
    }
}

/// The file in which earlier commands have saved a membership of the network, if they have.
pub(crate) fn saved_membership(genesis: &Genesis) -> Option<PathBuf> {
    Some(KnownNetwork::cache_file_in(&cache_dir()?, genesis.network_id())).filter(|file| file.exists())
}

/// The directory in which commands remember the node keys that they have learned.
fn cache_dir() -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let cache = absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")));
    Some(cache?.join("quipu/networks"))
}

/// Creates the Tokio runtime for network I/O.
pub(crate) fn runtime() -> Result<Runtime, CliError> {
    quipu_client::transport::runtime()
        .map_err(|error| CliError::general("system", format!("cannot start threads: {error}")))
}

/// Runs `work` to completion on a new runtime.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let mut result = None;
    block_on_dyn(pin!(async { result = Some(work.await) }))?;
    result.expect("the runtime has run the future to completion")
}

/// Not generic, so that Tokio's `block_on` is compiled once and not for each command.
fn block_on_dyn(work: Pin<&mut dyn Future<Output = ()>>) -> Result<(), CliError> {
    let runtime = runtime()?;
    runtime.block_on(work);
    // Do not wait long for background tasks.
    runtime.shutdown_timeout(Duration::from_millis(100));
    Ok(())
}

/// The error for a response whose type does not match the request.
pub(crate) fn unexpected_response(response: &ResponseBody) -> CliError {
    let mut text = format!("{response:?}");
    text.truncate(text.char_indices().nth(120).map_or(text.len(), |(index, _)| index));
    CliError::general("protocol", format!("the node sent an unexpected response: {text}")).hint(PROTOCOL_HINT)
}

/// Whether the operator lets a freeze of only the debits replace a full one. It is a variable and not an option, because it
/// serves programs of release 0.4 whose commands cannot be changed.
pub(crate) fn allows_weaker_freeze() -> bool {
    std::env::var("QUIPU_ALLOW_WEAKER_FREEZE").is_ok_and(|value| matches!(value.as_str(), "true" | "1"))
}
