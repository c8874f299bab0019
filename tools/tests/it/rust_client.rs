//! `quipu-client` as an application uses it: its example against a real node, and what it depends on.

#[path = "../../../node/client/examples/hello.rs"]
#[expect(dead_code, reason = "the tests call the example's functions instead of its `main`")]
mod hello;

use std::process::Command;
use std::time::Duration;

use quipu_client::crypto::key_file;
use quipu_client::genesis::ceremony;
use quipu_client::ledger::operation::{Namespace, Operation};
use quipu_client::ledger::result::Outcome;
use quipu_client::{Client, ClientSettings, KnownNetwork, ReadOptions};
use rustix::process::{Pid, Signal, kill_process};

use crate::run::network::Network;
use crate::run::said;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The deadline of requests that cannot succeed.
const SHORT: Duration = Duration::from_secs(1);

#[tokio::test]
async fn the_example_writes_a_key_and_reads_it_back() {
    let network = Network::up(1);
    let mut out = Vec::new();
    hello::run(network.dir(), "greeting", "hello", &mut out).await.unwrap();

    let out = String::from_utf8(out).unwrap();
    assert!(out.starts_with("applied in block "), "{out}");
    assert!(out.ends_with("\ngreeting = hello\n"), "{out}");
    let stored = said(&mut network.plain(&["get", "greeting"])).expect(0);
    assert_eq!(stored.out.trim_end(), "hello");
}

#[tokio::test]
async fn the_example_distinguishes_an_unknown_outcome_from_a_transaction_that_was_not_accepted() {
    let network = Network::up(1);
    let pid = network.status()[0]["pid"].to_string();
    let pid = Pid::from_raw(pid.trim_matches('"').parse().unwrap()).unwrap();
    let genesis = ceremony::read_complete(&network.path("genesis.toml")).unwrap();
    let secret = key_file::read(&network.path("client.key"), None).unwrap();
    let connect = || Client::for_network(KnownNetwork::new(genesis.block()), &secret, ClientSettings::default());
    let put = |namespace| {
        let put = Operation::Put {
            namespace: Namespace::new(namespace).unwrap(),
            key: "key".into(),
            value: "value".into(),
        };
        hello::sign(genesis.network_id(), &secret, vec![put]).unwrap()
    };

    // This also opens the connection, so the next transaction is sent although the node is paused.
    let client = connect().unwrap();
    let rejected = hello::submit(&client, &put("missing"), TIMEOUT).await;
    let rejected = rejected.unwrap_err().to_string();
    assert!(rejected.starts_with("not accepted: operation 0"), "{rejected}");

    let transaction = put("default");
    kill_process(pid, Signal::STOP).unwrap();
    let unanswered = hello::submit(&client, &transaction, SHORT).await;
    let unsent = hello::submit(&connect().unwrap(), &put("default"), SHORT).await;
    kill_process(pid, Signal::CONT).unwrap();
    assert_eq!(
        unanswered.unwrap_err().to_string(),
        format!("outcome unknown: check `quipu tx show {}`", transaction.id())
    );
    let unsent = unsent.unwrap_err().to_string();
    assert!(unsent.starts_with("not accepted: no node answered"), "{unsent}");

    let status = hello::submit(&client, &transaction, TIMEOUT).await.unwrap();
    assert_eq!(status.outcome, Outcome::Applied);
    let (namespace, options) = (Namespace::new("default").unwrap(), ReadOptions::default());
    let history = client.history(&namespace, b"key", &options, TIMEOUT).await.unwrap();
    let writers: Vec<_> = history.items.iter().map(|version| version.id).collect();
    assert_eq!(writers, [transaction.id()]);
}

#[test]
fn the_manual_shows_the_example() {
    let example = include_str!("../../../node/client/examples/hello.rs");
    assert!(
        include_str!("../../../docs/clients.md").contains(example),
        "copy node/client/examples/hello.rs to docs/clients.md"
    );
}

#[test]
fn the_client_depends_on_no_database_http_server_or_linux_crate() {
    let arguments = "tree --locked --offline --package quipu-client --edges normal,build --prefix none";
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(arguments.split(' ')).current_dir(env!("CARGO_MANIFEST_DIR"));
    let tree = said(&mut cargo).expect(0).out;
    let crates: Vec<&str> = tree.lines().filter_map(|line| line.split(' ').next()).collect();

    assert!(crates.contains(&"quipu-ledger"), "{tree}");
    for unwanted in ["rocksdb", "bindgen", "axum", "procfs", "rustix", "linux-raw-sys"] {
        assert!(!crates.contains(&unwanted), "quipu-client depends on {unwanted}");
    }
}
