//! The client service of one real node: typed admission errors, idempotent resubmission, expiry on an idle network,
//! refusal of a second process, and graceful shutdown.

use std::process::Command;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{Rejection, RequestBody, ResponseBody};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::Signature;
use quipu_fixtures::generated::names::put_bytes;
use quipu_ledger::limits::MAX_TRANSACTION_BYTES;
use quipu_ledger::operation::Namespace;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;
use quipu_testkit::{by_tier, wait_for_async};

use crate::processes::{Processes, body, put};

const DEADLINE: Duration = Duration::from_secs(60);

async fn submit_bytes(client: &Client, transaction: Vec<u8>) -> ResponseBody {
    client.call(RequestBody::Submit { transaction }, DEADLINE).await.unwrap()
}

async fn rejection(client: &Client, transaction: &SignedTransaction) -> Rejection {
    match submit_bytes(client, transaction.bytes().to_vec()).await {
        ResponseBody::Rejected(rejection) => rejection,
        other => panic!("not rejected: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_answers_invalid_repeated_and_lost_transactions() {
    let network = &Processes::start(1);
    let client = &network.client();
    every_rejection_has_its_type(network, client).await;
    a_replay_is_answered_with_the_first_result_and_changes_nothing(network, client).await;
    a_transaction_that_was_never_sent_is_impossible_after_its_expiry_on_an_idle_network(network, client).await;
    client.close().await;
}

async fn every_rejection_has_its_type(network: &Processes, client: &Client) {
    let key = &network.client_key;
    let id = network.genesis.network_id();
    let now = clock::wall().get();

    let stranger = SecretKey::from_seed([99; 32]);
    let unknown = put(&stranger, id, "key", "value");
    assert_eq!(rejection(client, &unknown).await, Rejection::UnknownMember);

    let elsewhere = NetworkId(Hash::from_bytes([7; 32]));
    let given = rejection(client, &put(key, elsewhere, "key", "value")).await;
    assert_eq!(given, Rejection::WrongNetwork { given: elsewhere, here: id });

    let mut late = body(key, id, "key", "value");
    late.expires_at = TimeMs(now - 1);
    let given = rejection(client, &SignedTransaction::sign(late, key).unwrap()).await;
    assert!(matches!(given, Rejection::Expired { .. }), "{given:?}");

    let mut far = body(key, id, "key", "value");
    far.expires_at = TimeMs(now + 400 * 24 * 3_600_000);
    let given = rejection(client, &SignedTransaction::sign(far, key).unwrap()).await;
    assert!(matches!(given, Rejection::ExpiryTooFar { .. }), "{given:?}");

    let mut forbidden = body(key, id, "key", "value");
    let namespace = Namespace::new("elsewhere").unwrap();
    forbidden.operations = vec![put_bytes(namespace.as_str(), b"key", b"")];
    let given = rejection(client, &SignedTransaction::sign(forbidden, key).unwrap()).await;
    assert_eq!(given, Rejection::NotPermitted { operation: 0, namespace });

    let mut forged = put(key, id, "key", "value").bytes().to_vec();
    let length = forged.len();
    forged[length - 64..].copy_from_slice(Signature::from_bytes([1; 64]).as_bytes());
    assert_eq!(submit_bytes(client, forged).await, ResponseBody::Rejected(Rejection::BadSignature));

    let answer = submit_bytes(client, vec![0; MAX_TRANSACTION_BYTES + 1]).await;
    assert!(matches!(answer, ResponseBody::Rejected(Rejection::TooLarge { .. })), "{answer:?}");

    let answer = submit_bytes(client, vec![0; 100]).await;
    assert!(matches!(answer, ResponseBody::Rejected(Rejection::Malformed(_))), "{answer:?}");
}

async fn a_replay_is_answered_with_the_first_result_and_changes_nothing(network: &Processes, client: &Client) {
    let new = || network.put("key", "value");
    let transaction = new();
    let first = client.submit(&transaction, DEADLINE).await.unwrap();
    assert!(matches!(first, ResponseBody::Executed(_)), "{first:?}");
    let tip = network.converged(client).await[0].tip.height;
    assert_eq!(client.submit(&transaction, DEADLINE).await.unwrap(), first);
    let Ok(ResponseBody::Executed(next)) = client.submit(&new(), DEADLINE).await else {
        panic!("the next transaction is not executed")
    };
    assert_eq!((next.version.height, next.version.position), (tip.next(), 0), "the replay is in no block");
}

async fn a_transaction_that_was_never_sent_is_impossible_after_its_expiry_on_an_idle_network(
    network: &Processes,
    client: &Client,
) {
    let mut soon = body(&network.client_key, network.genesis.network_id(), "key", "value");
    soon.expires_at = TimeMs(clock::wall().get() + 1_500);
    let transaction = SignedTransaction::sign(soon, &network.client_key).unwrap();
    let lookup = || RequestBody::Lookup { id: transaction.id(), expires_at: Some(transaction.body().expires_at) };
    let answer = client.call(lookup(), DEADLINE).await.unwrap();
    assert!(matches!(answer, ResponseBody::Possible { .. }), "{answer:?}");
    wait_for_async("the transaction is impossible", async || match client.call(lookup(), DEADLINE).await.unwrap() {
        ResponseBody::Never { .. } => Ok(()),
        possible @ ResponseBody::Possible { .. } => Err(possible),
        other => panic!("{other:?}"),
    })
    .await;
    let answer = submit_bytes(client, transaction.bytes().to_vec()).await;
    assert!(matches!(answer, ResponseBody::Rejected(Rejection::Expired { .. })), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_replaying_never_reports_an_executed_transaction_as_pending() {
    let mut network = Processes::start(1);
    let transaction = network.put("key", "value");
    let client = network.client();
    // A chain that takes a while to execute again, the transaction at its end.
    let mut load = tokio::task::JoinSet::new();
    for number in 0..by_tier(2_000, 10_000) {
        let client = client.clone();
        let filler = network.put(&number.to_string(), "filler");
        load.spawn(async move { client.submit(&filler, DEADLINE).await.unwrap() });
    }
    load.join_all().await;
    let first = client.submit(&transaction, DEADLINE).await.unwrap();
    client.close().await;
    // What is derived was not flushed: the next start executes the chain again.
    network.kill(0);
    network.launch(0);
    let client = network.client();
    let expires_at = Some(transaction.body().expires_at);
    let lookup = RequestBody::Lookup { id: transaction.id(), expires_at };
    let again = client.call(lookup, DEADLINE).await.unwrap();
    client.close().await;
    assert_eq!(first, again);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_start_on_a_directory_is_refused_and_a_stop_is_graceful() {
    let mut network = Processes::start(1);
    let client = network.client();
    let transaction = network.put("key", "value");
    client.submit(&transaction, DEADLINE).await.unwrap();
    client.close().await;

    let second = Command::new(quipu_testkit::node_program()).args(["run", "--dir"]).arg(network.dir(0)).output();
    let second = second.unwrap();
    let text = String::from_utf8_lossy(&second.stderr).into_owned();
    assert_eq!(second.status.code(), Some(1));
    assert!(text.contains("is in use by another process"), "{text}");
    network.stop_all();
}

#[test]
fn an_emptied_data_directory_is_not_taken_for_the_old_one() {
    let mut network = Processes::start(1);
    let data = network.dir(0).join("data");
    network.wait_for_log(0, "node started");
    network.kill(0);
    for entry in std::fs::read_dir(&data).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap() != "incarnation.toml" {
            std::fs::remove_file(path).unwrap();
        }
    }
    let text = network.refused(0);
    assert!(text.contains("has lost its chain"), "{text}");
    std::fs::remove_file(data.join("incarnation.toml")).unwrap();
    let text = network.refused(0);
    assert!(text.contains("was emptied"), "{text}");
}

/// Otherwise a string that RocksDB makes and the C++ library frees would go back to the wrong allocator.
#[test]
#[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
fn the_cpp_library_allocates_where_the_daemon_does() {
    let program = quipu_testkit::node_program();
    let telling = [("LD_BIND_NOW", "1"), ("LD_DEBUG", "bindings")];
    let output = Command::new(program).arg("--version").envs(telling).output().unwrap();
    let bindings = String::from_utf8_lossy(&output.stderr);
    for symbol in ["`_Znwm'", "`_ZdlPv'"] {
        let mut bound = bindings.lines().filter(|line| line.contains(symbol));
        let is_ours = bound.any(|line| line.contains("libstdc++") && line.contains(&format!(" to {program} ")));
        // Only a RocksDB of the user's own keeps the system's allocator.
        let linked = option_env!("ROCKSDB_LIB_DIR");
        assert_eq!(is_ours, linked.is_none() || linked == option_env!("QUIPU_ROCKSDB_LIB_DIR"), "{symbol}");
    }
}

#[test]
fn a_node_whose_index_outgrows_its_memory_warns_and_goes_on() {
    const WARNING: &str = "outgrown `index.memory_mib`";
    let mut network = Processes::make(1, |_| {}, |_| {});
    let path = network.dir(0).join("node.toml");
    let mut settings: toml::Table = std::fs::read_to_string(&path).unwrap().parse().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for limit in [1, 0] {
        settings.extend(format!("index.memory_mib = {limit}").parse::<toml::Table>().unwrap());
        std::fs::write(&path, settings.to_string()).unwrap();
        network.launch(0);
        runtime.block_on(async { network.converged(&network.client()).await });
        network.stop(0);
        assert_eq!(network.logged(0).contains(WARNING), limit == 0);
    }
}
