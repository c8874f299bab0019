//! The check of `doctor` on a sharded network: whether the shards agree on their members, settings and buckets.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::SeedNode;
use quipu_client::linked::{Ledgers, LinkedError, Shards};
use quipu_crypto::key::SecretKey;
use quipu_genesis::Genesis;

use super::Diagnosis;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::governance::agreement;
use crate::error::CliError;
use crate::rpc::lost_buckets;
use crate::rpc::shard_set::{Shard, ShardSet};
use crate::session::keys::{SharedKey, load_signer};
use crate::session::ledgers::shard_dirs;
use crate::session::{ADMINISTRATOR_KEY_FILE, CLIENT_KEY_FILE, GENESIS_FILE, Session, missing_key_error, read_genesis};

const CHECK: &str = "shards";
const TIMEOUT: Duration = Duration::from_secs(5);

/// Compares the shards of the development network in `root`, through the first that responds.
pub(super) fn check_development_network(
    root: &Path,
    global: &GlobalArgs,
    identity: &IdentityArgs,
) -> Result<Vec<Diagnosis>, CliError> {
    let keys = member_keys(global, identity, root)?;
    let mut found = Ok(Vec::new());
    for dir in shard_dirs(root) {
        let key = keys.first().cloned().ok_or_else(missing_key_error)?;
        let session = Session::connect(read_genesis(&dir.join(GENESIS_FILE))?, key, Vec::new(), None)?;
        found = session.run(compare(&session, &keys));
        if found.is_ok() {
            break;
        }
    }
    let advice = "run `quipu doctor` with each node's directory";
    Ok(found?.into_iter().chain([Diagnosis::warning("nodes", "not checked", advice)]).collect())
}

/// Compares the ledger of the node in `dir` with its fellow shards. Finds nothing if it is not a shard or does not
/// respond, which other checks report.
pub(super) fn check_node(
    dir: &Path,
    genesis: &Genesis,
    node_key: SecretKey,
    contacts: &[SeedNode],
    global: &GlobalArgs,
    identity: &IdentityArgs,
) -> Result<Vec<Diagnosis>, CliError> {
    let session = Session::connect(
        genesis.clone(),
        Arc::new(node_key),
        contacts.to_vec(),
        Some(global.timeout.unwrap_or(TIMEOUT)),
    )?;
    session.run(async {
        // A member's key may need a passphrase, so it is loaded only for a shard.
        if !ShardSet::is_shard(&session, session.read_timeout()).await {
            return Ok(Vec::new());
        }
        let compared = async { compare(&session, &member_keys(global, identity, &dir.join(".."))?).await };
        Ok(compared.await.unwrap_or_else(|error| vec![Diagnosis::warning(CHECK, error.message, error.hint)]))
    })
}

/// The given key, or else those of the development network in `dir`. Other shards refuse a node's key.
fn member_keys(global: &GlobalArgs, identity: &IdentityArgs, dir: &Path) -> Result<Vec<SharedKey>, CliError> {
    let given = global.connect_key.as_ref().or(identity.key.as_ref());
    if let Some(file) = given.filter(|file| !file.as_os_str().is_empty()) {
        return Ok(vec![load_signer(global, file)?]);
    }
    let files = [ADMINISTRATOR_KEY_FILE, CLIENT_KEY_FILE].map(|name| dir.join(name));
    let files = files.iter().rev().filter(|file| file.is_file() && dir.join(GENESIS_FILE).is_file());
    files.map(|file| load_signer(global, file)).collect()
}

async fn unfinished_discards(shards: &ShardSet) -> Result<Vec<String>, CliError> {
    let mut lines = Vec::new();
    for shard in shards.responding() {
        let name = &shard.name;
        let ledger = shard.session.unnamed_ledger(shards.given.session.read_timeout());
        for namespace in shard.parts.keys() {
            if let count @ 1.. = ledger.buckets_to_discard(namespace).await?.len() {
                lines.push(format!("{name} may have stale keys in {count} given-up buckets of {namespace}"));
            }
        }
    }
    Ok(lines)
}

/// The shards that have forgotten keys which they had received. Such a shard may have forgotten the ring too, or only a
/// part of a move, so the present records do not always show it. The second list has the other buckets that no shard has.
async fn missing_buckets(set: &ShardSet) -> (Vec<String>, Vec<String>) {
    let timeout = set.given.session.read_timeout();
    let ledger = |shard: &Shard| {
        let mut ledger = shard.session.unnamed_ledger(timeout);
        ledger.name.clone_from(&shard.name);
        ledger
    };
    let ledgers = Ledgers::new(ledger(&set.given));
    set.others.iter().for_each(|shard| drop(ledgers.add(ledger(shard))));
    let mut forgotten = Vec::new();
    let mut unheld = Vec::new();
    for (namespace, ring) in &set.rings {
        let shards = Shards::new(ledgers.clone(), namespace.clone(), ring.clone());
        let states = shards.survey().await;
        let all_respond = states.iter().all(|(network, state)| state.is_ok() || ring.former.contains(network));
        match shards.refuse_rolled_back(&states).await {
            Err(lost @ LinkedError::LostBuckets(..)) => forgotten.push(format!("{namespace}: {lost}")),
            Ok(()) if all_respond => {
                unheld.extend(lost_buckets::find(&shards).await.map(|lost| format!("{namespace}: {}", lost.message)));
            }
            _ => {}
        }
    }
    (forgotten, unheld)
}

/// The shards are read one after another, so a move may hand a bucket over between two reads. A real fault is still
/// there when they are read again.
async fn confirmed_bucket_faults(shards: &ShardSet, session: &Session, keys: &[SharedKey]) -> Vec<String> {
    let faults = agreement::buckets(shards);
    if faults.is_empty() {
        return faults;
    }
    let Ok(Some(again)) = ShardSet::read(session, keys, session.read_timeout()).await else {
        return faults;
    };
    // A shard that has fallen silent may still have its claim.
    let is_silent = |shard: &Shard| again.find(shard.network()).is_some_and(|found| found.is_err());
    let is_over =
        !shards.responding().any(is_silent) && again.disputed_buckets().is_disjoint(&shards.disputed_buckets());
    if is_over { Vec::new() } else { faults }
}

async fn compare(session: &Session, keys: &[SharedKey]) -> Result<Vec<Diagnosis>, CliError> {
    use super::DiagnosisStatus::{Failed, Warning};

    let Some(shards) = ShardSet::read(session, keys, session.read_timeout()).await? else {
        return Ok(Vec::new());
    };
    let (forgotten, unheld) = missing_buckets(&shards).await;
    let findings = [
        (
            Failed,
            agreement::access(&shards),
            "repeat the governance command that reached only some shards; for the level, run `quipu network upgrade`",
        ),
        (Failed, agreement::edited_keys(&shards), agreement::EDITED_KEYS_ADVICE),
        (Failed, agreement::delegations(&shards), agreement::DELEGATIONS_ADVICE),
        (
            Failed,
            confirmed_bucket_faults(&shards, session, keys).await,
            "a shard was restored from before a move; rebuild it from a newer copy, or run `quipu shard repair`",
        ),
        (Failed, forgotten, "rebuild it from a newer copy, or run `quipu shard repair`"),
        (Failed, unheld, lost_buckets::ADVICE),
        // A restored shard has an old ring too, and the advice for the restore comes first.
        (Failed, agreement::rings(&shards), "run `quipu shard move` for that namespace, which names the next command"),
        (Warning, agreement::stale_links(&shards), "have the administrators of that shard repeat `quipu link add`"),
        (Warning, unfinished_discards(&shards).await?, "repeat `quipu shard repair`"),
        (Warning, agreement::administration(&shards), "unless this is intended, repeat the governance command"),
        (Warning, agreement::engines(&shards).await, "unless this is intended, set the same engine in each node.toml"),
        (Warning, agreement::missing(&shards), "check that it is running, and pass a member's key with --key"),
    ];
    let findings = findings.into_iter().filter(|(_, lines, _)| !lines.is_empty());
    let mut diagnoses =
        Vec::from_iter(findings.map(|(status, lines, advice)| Diagnosis::new(CHECK, status, lines.join("\n"), advice)));
    if diagnoses.is_empty() {
        let count = shards.responding().count();
        diagnoses.push(Diagnosis::passed(CHECK, format!("all {count} agree on members, settings and buckets")));
    }
    Ok(diagnoses)
}
