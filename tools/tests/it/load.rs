//! Writes from the test's own process. They cost far less than `quipu tx put`, or `quipu bench` with its calibration.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::linked::Ledger;
use quipu_client::protocol::ResponseBody;
use quipu_client::{Client, ClientSettings, KnownNetwork, Writer};
use quipu_crypto::key_file;
use quipu_genesis::ceremony;
use quipu_ledger::operation::Operation;
use quipu_ledger::result::Outcome;
use quipu_testkit::BackgroundWriter;

use crate::fixture;

/// A client and a writer of the network in `genesis`, with the key in the file `key`. It needs a tokio runtime.
pub(crate) fn connect(genesis: &Path, key: &Path) -> (Client, Writer) {
    let genesis = ceremony::read_complete(genesis).unwrap();
    let key = key_file::read(key, None).unwrap();
    let client = Client::for_network(KnownNetwork::new(genesis.block()), &key, ClientSettings::default()).unwrap();
    let writer = client.writer(&key, genesis.network_id(), Duration::from_secs(60));
    (client, writer)
}

/// Connects to the ledger whose genesis is in `dir`.
pub(crate) fn ledger(dir: &Path, key: &Path, timeout: Duration) -> Ledger {
    let genesis = ceremony::read_complete(&dir.join("genesis.toml")).unwrap();
    let key = key_file::read(key, None).unwrap();
    let client = Client::for_network(KnownNetwork::new(genesis.block()), &key, ClientSettings::default()).unwrap();
    Ledger::new(genesis, client, key, timeout)
}

pub(crate) fn put(namespace: &str, key: &str) -> Operation {
    fixture::put(namespace, key, "value")
}

/// Runs `clients` writers on the network whose genesis and key file are in `dir`. Each writes one new key after the
/// other, for as long as `more` accepts the number of its writes so far. A single writer gets a block for each key.
pub(crate) fn write_while(dir: &Path, key: &str, clients: usize, more: impl Fn(usize) -> bool) {
    quipu_client::transport::runtime().unwrap().block_on(async {
        let (client, writer) = connect(&dir.join("genesis.toml"), &dir.join(key));
        let write = async |own: usize| {
            for count in (0..).take_while(|count| more(*count)) {
                let applied = writer.apply(&[put("default", &format!("load/{own}/{count}"))]).await;
                assert!(!applied.unwrap().repeated);
            }
        };
        join_all((0..clients).map(write)).await;
        client.close().await;
    });
}

/// Keeps the development network in `dir` busy with writes to keys of `namespace` that start with `background/`.
pub(crate) fn keep_busy(dir: &Path, namespace: &'static str) -> BackgroundWriter {
    let connect = || connect(&dir.join("genesis.toml"), &dir.join("client.key"));
    keep_busy_with(connect, move |number| vec![put(namespace, &format!("background/{}", number % 100))])
}

/// Keeps a ledger busy with the transactions that `operations` gives for their numbers.
pub(crate) fn keep_busy_with(
    connect: impl FnOnce() -> (Client, Writer),
    operations: impl Fn(u64) -> Vec<Operation> + Send + 'static,
) -> BackgroundWriter {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (client, writer) = runtime.block_on(async { connect() });
    BackgroundWriter::start(move |write| {
        let client = client.clone();
        let transaction = writer.sign(operations(write.number)).unwrap();
        runtime.spawn(async move {
            let response = client.submit(&transaction, Duration::from_secs(30)).await;
            if matches!(response, Ok(ResponseBody::Executed(status)) if status.outcome == Outcome::Applied) {
                write.applied();
            }
        });
    })
}
