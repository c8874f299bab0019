//! Keeps what a verb needs to speak to a network: its genesis, the key to speak with, and a client that knows the way.
//!
//! Invariants: the genesis is complete and signed before anything is sent; every answer that means "not now" has become
//! a [`Failure`] with its exit code. Leaves what the answers say to the verbs.

pub(crate) mod offline;
pub(crate) mod passphrase;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quipu_client::protocol::{Answer, Call, Consistency, Rejection};
use quipu_client::{Client, ClientSettings, Contact, Endpoint, KnownNetwork};
use quipu_crypto::key::SecretKey;
use quipu_genesis::{Genesis, ceremony};
use quipu_ledger::block::Block;
use quipu_ledger::membership::Membership;
use tokio::runtime::Runtime;

use crate::args::{Global, Identity};
use crate::error::{Exit, Failure};

/// The genesis in a network's directory.
pub(crate) const GENESIS_FILE: &str = "genesis.toml";
/// The key in a development network's directory that may write.
pub(crate) const CLIENT_KEY_FILE: &str = "client.key";
/// The key in a development network's directory that its one organisation is administered with.
pub(crate) const ADMINISTRATOR_KEY_FILE: &str = "administrator.key";
/// How long reads wait, unless the user says otherwise.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one transaction waits.
pub(crate) const SUBMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long each of many transactions waits.
pub(crate) const BULK_TIMEOUT: Duration = Duration::from_secs(120);

/// A network, and who speaks to it.
pub(crate) struct Session {
    pub(crate) genesis: Genesis,
    pub(crate) key: SecretKey,
    pub(crate) client: Client,
    /// `--timeout`.
    pub(crate) timeout: Option<Duration>,
    contacts: Vec<Contact>,
}

impl Session {
    /// Takes the network and the identity that the command line names.
    pub(crate) fn open(global: &Global, identity: &Identity) -> Result<Self, Failure> {
        Self::open_as(global, identity, CLIENT_KEY_FILE)
    }

    /// The same; in a development network `own_key` speaks where no other key is given.
    pub(crate) fn open_as(global: &Global, identity: &Identity, own_key: &str) -> Result<Self, Failure> {
        let genesis = genesis_of(global)?;
        let key = key_of(global, identity, own_key)?.ok_or_else(no_key)?;
        Self::with(global, genesis, key)
    }

    /// The same; where neither the command line nor the network has a key, `other` speaks.
    pub(crate) fn open_or(global: &Global, identity: &Identity, other: Option<&SecretKey>) -> Result<Self, Failure> {
        let genesis = genesis_of(global)?;
        let key = key_of(global, identity, CLIENT_KEY_FILE)?.or_else(|| other.cloned());
        Self::with(global, genesis, key.ok_or_else(no_key)?)
    }

    /// Speaks with this key to the network that the command line names.
    pub(crate) fn of(global: &Global, key: SecretKey) -> Result<Self, Failure> {
        Self::with(global, genesis_of(global)?, key)
    }

    fn with(global: &Global, genesis: Genesis, key: SecretKey) -> Result<Self, Failure> {
        let contacts = global.contacts();
        let client = Client::for_network(
            known_network(genesis.block(), &contacts),
            &key,
            ClientSettings::default(),
        )?;
        Ok(Self {
            genesis,
            key,
            client,
            timeout: global.timeout,
            contacts,
        })
    }

    /// Fails where this network can never prove anything to outsiders.
    pub(crate) fn expect_certificates(&self) -> Result<(), Failure> {
        if self.genesis.membership().parameters.certificates {
            return Ok(());
        }
        let text = "this network makes no certificates: its genesis has them switched off";
        Err(Failure::usage(text))
    }

    /// Fails where this network can prove nothing of its state.
    pub(crate) fn expect_state_proofs(&self) -> Result<(), Failure> {
        self.expect_certificates()?;
        if self.genesis.membership().parameters.state_proofs {
            return Ok(());
        }
        let text = "this network proves nothing of its state: its genesis has state proofs switched off";
        Err(Failure::usage(text))
    }

    /// Another client with the same identity, to the nodes of `membership`.
    pub(crate) fn towards(&self, membership: &Membership) -> Result<Client, Failure> {
        let network = known_network(self.genesis.block(), &self.contacts).starting_with(&membership.nodes);
        Ok(Client::for_network(network, &self.key, ClientSettings::default())?)
    }

    /// Another client with the same identity, and connections of its own; to one node alone where that is named.
    pub(crate) fn another(&self, node: Option<&str>) -> Result<Client, Failure> {
        let mut network = known_network(self.genesis.block(), &self.contacts);
        if let Some(name) = node {
            if self.genesis.membership().nodes.iter().all(|node| node.name != name) {
                return Err(Failure::usage(format!("there is no node '{name}' in this network")));
            }
            network = network.only(name);
        }
        Ok(Client::for_network(network, &self.key, ClientSettings::default())?)
    }

    /// Runs work that speaks to the network, and takes leave of it. Once for each session: connections belong to it.
    pub(crate) fn run<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        block_on(async {
            let result = work.await;
            self.client.close().await;
            result
        })
    }

    /// The current membership, as a node reports it. Returns `None` if no node gives it in time.
    pub(crate) async fn membership(&self, consistency: Consistency, wait: Duration) -> Option<Membership> {
        let block = async |call| match self.call(call, wait).await {
            Ok(Answer::Block { block, .. }) => Block::decode(&block?).ok(),
            _ => None,
        };
        let call = match consistency {
            Consistency::Linearizable => Call::Membership,
            // `Call::Membership` needs a leader.
            Consistency::Local => Call::Block {
                height: Some(block(Call::Block { height: None }).await?.header().membership),
            },
        };
        block(call).await?.membership().cloned()
    }

    /// Asks any node.
    pub(crate) async fn call(&self, call: Call, wait: Duration) -> Result<Answer, Failure> {
        match self.client.call(call, wait).await? {
            Answer::Unavailable(unavailable) => Err(unavailable.into()),
            Answer::Rejected(Rejection::Busy { retry_after_ms }) => {
                let busy: Failure = Rejection::Busy { retry_after_ms }.into();
                Err(Failure {
                    exit: Exit::Unavailable,
                    ..busy
                })
            }
            answer => Ok(answer),
        }
    }
}

/// The genesis that the command line names.
fn genesis_of(global: &Global) -> Result<Genesis, Failure> {
    read_genesis(&locate(global, CLIENT_KEY_FILE)?.0)
}

pub(crate) fn no_key() -> Failure {
    Failure::usage("no key was given to speak with").hint("give a member's key file with --key or QUIPU_KEY")
}

/// The key that the command line names, or else `own_key` of a development network.
fn key_of(global: &Global, identity: &Identity, own_key: &str) -> Result<Option<SecretKey>, Failure> {
    let (_, default) = locate(global, own_key)?;
    let given = identity.key.clone().filter(|path| !path.as_os_str().is_empty());
    given.or(default).map(|file| passphrase::open(&file)).transpose()
}

/// The genesis file that the command line names, and the key that a development network has.
fn locate(global: &Global, own_key: &str) -> Result<(PathBuf, Option<PathBuf>), Failure> {
    let Some(network) = &global.network else {
        return Err(Failure::usage("no network was given")
            .hint("give --network or QUIPU_NETWORK: the directory of `quipu network up`, or a genesis file"));
    };
    if !network.is_dir() {
        return Ok((network.clone(), None));
    }
    let genesis = network.join(GENESIS_FILE);
    if !genesis.is_file() {
        return Err(Failure::general(
            "no_network",
            format!("{}: there is no {GENESIS_FILE} in it", network.display()),
        )
        .hint(format!(
            "make a network there with `quipu network up --dir {}`",
            network.display()
        )));
    }
    let key = network.join(own_key);
    Ok((genesis, key.is_file().then_some(key)))
}

/// Reads a genesis that may be used.
pub(crate) fn read_genesis(path: &Path) -> Result<Genesis, Failure> {
    Ok(ceremony::read_complete(path)?)
}

/// The network of `genesis`, with the node keys that earlier commands of this user have learned.
pub(crate) fn known_network(genesis: Block, contacts: &[Contact]) -> KnownNetwork {
    let absolute = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|dir| dir.is_absolute())
    };
    let cache = absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")));
    let network = KnownNetwork::new(genesis).with_contacts(contacts);
    match cache {
        Some(cache) => network.cached_in(&cache.join("quipu/networks")),
        None => network,
    }
}

/// The nodes as clients reach them.
pub(crate) fn endpoints(membership: &Membership) -> Vec<Endpoint> {
    membership.nodes.iter().map(Endpoint::from).collect()
}

/// What waits for the network while others work.
pub(crate) fn runtime() -> Result<Runtime, Failure> {
    quipu_client::transport::runtime()
        .map_err(|error| Failure::general("system", format!("cannot start threads: {error}")))
}

/// Runs what waits for the network.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = runtime()?;
    let result = runtime.block_on(work);
    // What still runs in the background is not worth waiting for.
    runtime.shutdown_timeout(Duration::from_millis(100));
    result
}

/// An answer of another kind than was asked for.
pub(crate) fn unexpected(answer: &Answer) -> Failure {
    let mut text = format!("{answer:?}");
    text.truncate(text.char_indices().nth(120).map_or(text.len(), |(index, _)| index));
    Failure::general(
        "protocol",
        format!("the node gave an answer that does not belong to the question: {text}"),
    )
    .hint("the node speaks another version; use the quipu that came with it")
}
