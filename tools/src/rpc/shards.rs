//! Finds out whether a namespace is sharded, and which shard has a transaction.
//!
//! A command makes these reads at the same time as its first request, so they do not delay it on an ordinary ledger.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_client::linked::{Ledger, Ledgers, LinkedError, Shards};
use quipu_client::protocol::{Consistency, Entry};
use quipu_client::{Lookup, ReadOptions};
use quipu_crypto::id::{NetworkId, TimeMs, TransactionId};
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{RING_PREFIX, Ring};
use quipu_ledger::system::system_namespace;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::with_fields;
use crate::session::{Session, block_on};

/// The most sharded namespaces whose shards are searched for a transaction.
const MAX_RINGS: usize = 1000;

/// The result of a read that was started before it was known whether its namespace is sharded.
pub(crate) enum Routed<T> {
    /// The namespace is not sharded, and this is what the read returned.
    Ordinary(T),
    /// The read was cancelled, and must be made on the shards.
    Sharded(Box<Shards>),
}

/// The sharded namespaces of a ledger, with their rings.
#[derive(Default)]
pub(crate) struct Rings(pub(super) Vec<(Namespace, Ring)>);

/// Like [`Session::run`], for work that may also connect to other shards. `timeout` is that of each request to them.
pub(crate) fn run_with_ledgers<T>(
    session: &Session,
    global: &GlobalArgs,
    timeout: Duration,
    work: impl AsyncFnOnce(&Ledgers) -> Result<T, CliError>,
) -> Result<T, CliError> {
    let ledgers = session.ledgers(global, timeout);
    block_on(async {
        let result = work(&ledgers).await;
        ledgers.close().await;
        result.map_err(|error| session.with_restore_hint(error))
    })
}

/// Warns that `what` covers only the session's ledger, if that is a shard.
pub(crate) async fn warn_of_one_shard(session: &Session, global: &GlobalArgs, output: Output, what: &str) {
    let ledger = session.ledger(global, Duration::from_secs(2));
    let rings = Rings::read(&ledger, ledger.timeout).await;
    if rings.is_ok_and(|rings| rings.networks().len() > 1) {
        let name = &ledger.name;
        output.warn(format_args!("{what} covers only shard '{name}'; `quipu shard list` shows the others"));
    }
}

/// Adds the field `shard` to a JSON object, if there is a shard.
pub(crate) fn with_shard(object: Value, shard: Option<&str>) -> Value {
    match shard {
        Some(name) => with_fields(object, [("shard", json!(name))]),
        None => object,
    }
}

/// Adds the names of the shards that did not respond to the JSON output.
pub(crate) fn with_missing(object: Value, missing: &[String]) -> Value {
    if missing.is_empty() {
        return object;
    }
    with_fields(object, [("missing_shards", json!(missing))])
}

/// The client for `namespace`, if that is sharded on the first ledger.
pub(crate) async fn find_shards(
    ledgers: &Ledgers,
    namespace: &Namespace,
    consistency: Consistency,
    timeout: Duration,
) -> Result<Option<Shards>, CliError> {
    let first = ledgers.first();
    let system = system_namespace();
    let key = Ring::key(namespace);
    let (entry, _) = first.client.reader(timeout).get_at(&system, &key, None, consistency).await?;
    let ring = entry.and_then(|entry| decode_ring(&entry, first));
    Ok(ring.map(|ring| Shards::new(ledgers.clone(), namespace.clone(), ring)))
}

/// `None` for any other data, which the system namespace can hold at level 0 if the membership lists it.
fn decode_ring(entry: &Entry, ledger: &Ledger) -> Option<Ring> {
    let ring = Ring::decode(&entry.value).ok()?;
    let is_listed = ring.all_ledgers().any(|network| network == ledger.network());
    is_listed.then_some(ring)
}

/// Runs `ordinary`, which must have no side effects, and cancels it if `namespace` is sharded. On a shard it could
/// return a part of the data, so its result counts only once the namespace is known not to be sharded.
async fn unless_sharded<T>(
    ledgers: &Ledgers,
    namespace: &Namespace,
    consistency: Consistency,
    ordinary: impl Future<Output = Result<T, CliError>>,
) -> Result<Routed<T>, CliError> {
    // An `Err` of either future is the final result, and ends the other one.
    let lookup = async {
        match find_shards(ledgers, namespace, consistency, ledgers.first().timeout).await {
            Ok(Some(shards)) => Err(Ok(Routed::Sharded(Box::new(shards)))),
            other => Ok(other),
        }
    };
    let ordinary = async {
        match ordinary.await {
            Err(failure) if failure.exit == ExitKind::Usage => Err(Err(failure)),
            result => Ok(result),
        }
    };
    match tokio::try_join!(lookup, ordinary) {
        Ok((lookup, result)) => result.and_then(|value| lookup.map(|_| Routed::Ordinary(value))),
        Err(result) => result,
    }
}

/// Like [`unless_sharded`]. But if `has_time`, `ordinary` starts only once the namespace is known not to be sharded,
/// because it prints the height that it finds for the time.
pub(crate) async fn route_read<T>(
    ledgers: &Ledgers,
    namespace: &Namespace,
    consistency: Consistency,
    has_time: bool,
    ordinary: impl Future<Output = Result<T, CliError>>,
) -> Result<Routed<T>, CliError> {
    let ordinary = Box::pin(ordinary);
    if !has_time {
        return unless_sharded(ledgers, namespace, consistency, ordinary).await;
    }
    match find_shards(ledgers, namespace, consistency, ledgers.first().timeout).await? {
        Some(shards) => Ok(Routed::Sharded(Box::new(shards))),
        None => ordinary.await.map(Routed::Ordinary),
    }
}

impl Rings {
    /// Reads the rings from the local state of one of the ledger's nodes.
    pub(crate) async fn read(ledger: &Ledger, timeout: Duration) -> Result<Self, CliError> {
        Self::read_with(ledger, Consistency::Local, timeout).await
    }

    pub(super) async fn read_with(
        ledger: &Ledger,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<Self, CliError> {
        let system = system_namespace();
        let mut options = ReadOptions::default();
        options.limit = MAX_RINGS;
        options.consistency = consistency;
        let listing = ledger.client.scan(&system, RING_PREFIX.as_bytes(), &options, timeout);
        let decode = |entry: &Entry| Some((Ring::namespace_of(&entry.key)?, decode_ring(entry, ledger)?));
        Ok(Self(listing.await?.items.iter().filter_map(decode).collect()))
    }

    pub(crate) fn namespaces(&self) -> Vec<Namespace> {
        self.0.iter().map(|(namespace, _)| namespace.clone()).collect()
    }

    /// The ledgers that are or were shards.
    pub(crate) fn networks(&self) -> BTreeSet<NetworkId> {
        self.0.iter().flat_map(|(_, ring)| ring.all_ledgers()).collect()
    }

    /// Whether `network` is still a shard.
    pub(super) fn is_current(&self, network: NetworkId) -> bool {
        self.0.iter().any(|(_, ring)| ring.ledgers.contains(&network))
    }

    /// The name of `ledger`, if it is or was a shard.
    pub(crate) fn shard_name(&self, ledger: &Ledger) -> Option<String> {
        self.networks().contains(&ledger.network()).then(|| ledger.name.clone())
    }

    /// Looks a transaction up on every shard but the first ledger. Returns the shard that has executed it or, failing
    /// that, one that still can, with what it reports.
    ///
    /// Fails if no shard has executed it and one does not respond. A removed shard may have been shut down, so it gets
    /// only a warning, unless the caller asks with `expires_at` whether the transaction can never be executed.
    pub(crate) async fn find_transaction(
        &self,
        ledgers: &Ledgers,
        id: TransactionId,
        expires_at: Option<TimeMs>,
        output: Output,
    ) -> Result<Option<(Ledger, Lookup)>, CliError> {
        let mut lookups = JoinSet::new();
        let first = ledgers.first().network();
        for network in self.networks().into_iter().filter(|network| *network != first) {
            let ledgers = ledgers.clone();
            let lookup = async move {
                let ledger = ledgers.get(network).await?;
                match ledger.reader().lookup(id, expires_at).await {
                    Ok(found) => Ok((ledger, found)),
                    Err(error) => Err(LinkedError::Read(ledger.name, error)),
                }
            };
            lookups.spawn(async move { (network, lookup.await) });
        }
        let mut possible = None;
        let mut failure = None;
        while let Some(joined) = lookups.join_next().await {
            match joined.map_err(|error| CliError::general("internal", error))? {
                (_, Ok(found @ (_, Lookup::Executed(_)))) => return Ok(Some(found)),
                (_, Ok(found @ (_, Lookup::Possible { .. }))) => possible = Some(found),
                (_, Ok(_)) => {}
                (network, Err(error)) if expires_at.is_some() || self.is_current(network) => failure = Some(error),
                (_, Err(error)) => output.warn(format_args!("a removed shard was not searched: {error}")),
            }
        }
        failure.map_or(Ok(possible), |error| Err(error.into()))
    }
}
