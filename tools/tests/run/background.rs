//! Background writes to each ledger that has a node in a test's folder, whenever and however the test starts it.
//!
//! A write puts a key and deletes it again. So it changes the state's history, but no listing of the state.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quipu_client::protocol::ResponseBody;
use quipu_client::{Client, ClientSettings, KnownNetwork, Writer};
use quipu_crypto::id::NetworkId;
use quipu_crypto::key_file;
use quipu_genesis::ceremony;
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::result::Outcome;
use quipu_testkit::{BackgroundWrite, BackgroundWriter};
use tokio::runtime::Runtime;

/// The folder is searched for new ledgers before one in this many writes.
const SEARCH_INTERVAL: u64 = 3;
/// How many levels of subfolders are searched.
const SEARCH_DEPTH: u8 = 3;
/// Writes to a stopped ledger must not pile up.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Every network allows this lifetime of a transaction.
const LIFETIME: Duration = Duration::from_secs(5);

struct Ledger {
    client: Client,
    writer: Writer,
    /// Whether a policy, a rule or a shard has refused the put. The writes then only require that the key is absent.
    refuses_puts: Arc<AtomicBool>,
}

/// Starts the writes in `dir`, if the calling test is to have any.
pub(crate) fn start(dir: &Path) -> Option<BackgroundWriter> {
    quipu_testkit::writer_of_test(|| sender(dir))
}

/// Returns the function that sends one write to each ledger in `dir`.
fn sender(dir: &Path) -> impl FnMut(BackgroundWrite) + use<> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let dir = dir.to_owned();
    let mut ledgers = BTreeMap::new();
    let mut nodes = Vec::new();
    move |write| {
        let _context = runtime.enter();
        if write.number % SEARCH_INTERVAL == 0 {
            for node in started_nodes(&dir, SEARCH_DEPTH) {
                if !nodes.contains(&node) {
                    Ledger::add(&node, &dir, &mut ledgers);
                    nodes.push(node);
                }
            }
        }
        ledgers.values().for_each(|ledger| ledger.send(&runtime, write.clone()));
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The folders of the nodes that have been started.
fn started_nodes(dir: &Path, depth: u8) -> Vec<PathBuf> {
    if dir.join("node.toml").exists() {
        return Vec::from_iter(dir.join("node.log").exists().then(|| dir.to_owned()));
    }
    let subfolders = entries(dir).filter(|path| depth > 0 && path.is_dir());
    subfolders.flat_map(|subfolder| started_nodes(&subfolder, depth - 1)).collect()
}

impl Ledger {
    /// Adds the ledger of `node` if that is on loopback, and a founding member's key is in a folder from `node` to `root`.
    fn add(node: &Path, root: &Path, ledgers: &mut BTreeMap<NetworkId, Self>) -> Option<()> {
        let genesis = ceremony::read_complete(&node.join("genesis.toml")).ok()?;
        let membership = genesis.membership();
        let is_loopback = |address: &str| address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback());
        if ledgers.contains_key(&genesis.network_id()) || !membership.nodes.iter().all(|it| is_loopback(&it.address)) {
            return None;
        }
        let files = node.ancestors().take_while(|dir| dir.starts_with(root)).flat_map(entries);
        let mut files =
            Vec::from_iter(files.filter(|file| file.extension().is_some_and(|extension| extension == "key")));
        files.sort_by_key(|file| (!file.ends_with("client.key"), file.clone()));
        let mut keys = files.iter().filter_map(|file| key_file::read(file, None).ok());
        let key = keys.find(|key| membership.members.iter().any(|member| member.key == key.public()))?;
        let client = Client::for_network(KnownNetwork::new(genesis.block()), &key, ClientSettings::default()).unwrap();
        let writer = client.writer(&key, genesis.network_id(), TIMEOUT).with_lifetime(LIFETIME);
        // A namespace cannot become sharded in a block that puts one of its keys, and any of several ledgers may become
        // a shard.
        let is_one_of_several = node.parent()? != root;
        ledgers.insert(genesis.network_id(), Self { client, writer, refuses_puts: Arc::new(is_one_of_several.into()) });
        Some(())
    }

    fn send(&self, runtime: &Runtime, write: BackgroundWrite) {
        let key = b"background".to_vec();
        let namespace = Namespace::new("default").unwrap();
        let operations = if self.refuses_puts.load(Ordering::Relaxed) {
            vec![Operation::Require { namespace, key, condition: Condition::Absent }]
        } else {
            let put = Operation::Put { namespace: namespace.clone(), key: key.clone(), value: Vec::new() };
            vec![put, Operation::Delete { namespace, key }]
        };
        let transaction = self.writer.sign(operations).unwrap();
        let client = self.client.clone();
        let refuses_puts = Arc::clone(&self.refuses_puts);
        runtime.spawn(async move {
            match client.submit(&transaction, TIMEOUT).await {
                Ok(ResponseBody::Executed(status)) if status.outcome == Outcome::Applied => write.applied(),
                // A shard fails even a condition on another shard's key, but the transaction has kept it busy.
                Ok(ResponseBody::Executed(_)) if refuses_puts.load(Ordering::Relaxed) => write.applied(),
                Ok(ResponseBody::Executed(_) | ResponseBody::Rejected(_)) => {
                    refuses_puts.store(true, Ordering::Relaxed);
                }
                _ => {}
            }
        });
    }
}
