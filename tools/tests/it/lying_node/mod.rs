//! The command line and the Rust client against a node that applies a write, and then lies about it.

pub(crate) mod gateway;
mod repeats;

use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gateway::{Answer, Proof, Script};
use quipu_client::linked::{Ledger, Ledgers};
use quipu_client::{Client, ClientSettings, ProofError, WriteError};
use quipu_crypto::id::TransactionId;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::transaction::SignedTransaction;
use quipu_testkit::Process;

use crate::fixture::signed_by;
use crate::gateway::two_shards;
use crate::load::put;
use crate::run::network::Network;

const TIMEOUT: Duration = Duration::from_secs(60);
const LOCKED: Answer = Answer::Failed(Detail::Locked);
const WRONG_SHARD: Answer = Answer::Failed(Detail::WrongShard);

const SHARD_NODES: [&str; 2] = ["shard1/node1", "shard2/node1"];

/// A network whose nodes are behind gateways.
struct Deceived {
    _nodes: Vec<(Process, quipu_node::network::Network)>,
    network: Network,
    script: Arc<Mutex<Script>>,
    ledger: Ledger,
}

impl Deceived {
    fn start(network: Network, nodes: &[&str]) -> Self {
        let script = Arc::default();
        let _nodes = Vec::from_iter(nodes.iter().map(|node| gateway::start(&network.path(node), &script)));
        let ledger = crate::load::ledger(network.dir(), &network.path("client.key"), TIMEOUT);
        network.write("row.csv", "key,value\na,1\n");
        Self { _nodes, network, script, ledger }
    }

    fn lie(&self, answer: Answer, proof: Proof) {
        *self.script.lock().unwrap() = Script { answer, proof, ..Script::default() };
    }

    fn submitted(&self) -> Vec<TransactionId> {
        Vec::from_iter(self.script.lock().unwrap().submitted.iter().map(SignedTransaction::id))
    }

    #[track_caller]
    fn assert_signed_once(&self) {
        let Script { answer, proof, submitted, .. } = &*self.script.lock().unwrap();
        assert_eq!(submitted.len(), 1, "{answer:?}, {proof:?}");
        assert!(submitted[0].body().expires_at < quipu_node::clock::wall().plus(600_000));
    }

    /// Checks that a put and an import sign once, exit with `exit`, and report a certificate only with a true proof.
    fn check_commands(&self, answer: Answer, proof: Proof, options: &str, exit: i32) {
        for command in ["tx put key value", "tx import row.csv --key key --value value"] {
            self.lie(answer, proof);
            let said = self.network.run_text(&format!("{command}{options}"));
            self.assert_signed_once();
            assert_eq!(
                said.expect(exit).out.contains("certified up to"),
                options.contains("--wait") && proof == Proof::True
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_command_line_signs_once_and_reports_only_a_verified_receipt_as_certified() {
    quipu_testkit::needs_quiet("the lying node counts all submissions, and lies about the first");
    let test = Deceived::start(Network::created(1), &["node1"]);
    let other = test.ledger.writer().apply(&[put("default", "other")]).await.unwrap().id.unwrap();
    for (answer, proof, options, exit) in [
        (Answer::Expired, Proof::True, "", 6),
        (Answer::TooFar, Proof::True, "", 6),
        (LOCKED, Proof::True, "", 0),
        (LOCKED, Proof::Of(other), "", 6),
        (Answer::True, Proof::True, " --wait certified", 0),
        (Answer::True, Proof::Damaged, " --wait certified", 3),
        (Answer::True, Proof::Of(other), " --wait certified", 3),
    ] {
        test.check_commands(answer, proof, options, exit);
    }
    test.lie(LOCKED, Proof::Damaged);
    test.network.run("tx put key value --wait certified").expect(3);
    test.lie(Answer::True, Proof::Withheld);
    let said = test.network.run("tx put key value --wait certified --timeout 5s");
    assert_eq!(said.expect(5).error().0, "not_certified");
    test.lie(Answer::Failed(Detail::NoOwner), Proof::True);
    test.network.ok("tx put key value");
    test.assert_signed_once();
    test.lie(Answer::Failed(Detail::AlreadyWritten), Proof::True);
    assert_eq!(test.network.ok("tx put key value --wait certified")["status"], "applied");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_refused_payment_is_not_certified_as_a_repetition() {
    quipu_testkit::needs_quiet("the lying node counts all submissions, and lies about the first");
    let network = Network::up(1);
    network.ok("namespace add cash --policy assets --writers everyone");
    network.down();
    let test = Deceived::start(network, &["node1"]);
    let asset = |command: &str| test.network.run(&format!("asset {command} --namespace cash --wait certified"));
    for command in
        ["define EUR --decimals 2", "open client/savings --asset EUR", "issue 1 --to client/savings --id a --asset EUR"]
    {
        asset(command).expect(0);
        assert_eq!(asset(command).expect(0).json()["already"], true);
    }
    test.network.write("paid.csv", "id,from,to,amount\na,client,client/savings,1\n");
    for (proof, exit) in [(Proof::True, 0), (Proof::OnlyReceipts, 3)] {
        test.lie(Answer::True, proof);
        asset("import paid.csv --asset EUR").expect(exit);
    }
    // A payment that was made is not signed again, even if its repetition fails at a lock.
    test.lie(LOCKED, Proof::True);
    test.network.ok("asset issue 1 --to client/savings --id a --asset EUR --namespace cash");
    test.assert_signed_once();
    test.lie(Answer::Repeated, Proof::True);
    asset("issue 100 --to client/savings --id a --asset EUR").expect(3);
}

const SAVED_IMPORT: &str = "tx import row.csv --key key --value value --save row.saved";

/// Runs an import whose first transaction fails at its declared read, and whose second is applied.
async fn overtaken_import(network: Network, nodes: &[&str]) -> Deceived {
    let rule = "[rule.limit]\ncheck = \"key != 'a' || get('default', '{a}limit') != 0\"\nmessage = 'Too much.'";
    network.write("rules.toml", rule);
    network.ok("rules set rules.toml --namespace default");
    network.ok("tx put {a}limit 1");
    network.ok("network down");
    let test = Deceived::start(network, nodes);
    let namespace = Namespace::new("default").unwrap();
    let shards = Ledgers::new(test.ledger.clone()).shards(&namespace).await.unwrap();
    let key = b"{a}limit".to_vec();
    let plain = vec![Operation::Delete { namespace, key }];
    let (network, operations) = match shards {
        Some(shards) => shards.split(&plain).unwrap().remove(0),
        None => (test.ledger.network(), plain),
    };
    test.script.lock().unwrap().overtaking =
        Some(signed_by(&test.ledger.key, network, quipu_node::clock::wall().plus(120_000), operations));
    test.network.ok(SAVED_IMPORT);
    assert_eq!(test.submitted().len(), 2);
    test
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_resumed_import_does_not_sign_an_applied_record_again_for_a_false_wrong_shard() {
    quipu_testkit::needs_quiet("the lying node counts all submissions, and lies about the first");
    let test = overtaken_import(two_shards(), &SHARD_NODES).await;
    let signed = test.submitted();
    let path = test.network.path("row.saved");
    // As if the import had been killed before it got the outcome.
    let journal = fs::read_to_string(&path).unwrap();
    fs::write(path, journal.strip_suffix("0 applied\n").unwrap()).unwrap();
    test.lie(Answer::Cause(Detail::WrongShard), Proof::True);
    test.network.ok(&format!("{SAVED_IMPORT} --resume"));
    assert_eq!(test.submitted(), signed[1..]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_resumed_import_signs_no_second_successor_for_a_false_lock() {
    quipu_testkit::needs_quiet("the lying node counts all submissions, and lies about the first");
    let test = overtaken_import(Network::up(1), &["node1"]).await;
    let signed = test.submitted();
    // The node claims a lock at that read, and then one at the put, which the receipt disproves.
    for (answer, sent, exit) in [(Answer::Cause(Detail::Locked), 2, 0), (LOCKED, 1, 6)] {
        test.lie(answer, Proof::True);
        let said = test.network.run(&format!("{SAVED_IMPORT} --resume"));
        assert_eq!(test.submitted(), signed[..sent], "{answer:?}");
        said.expect(exit);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_rust_client_signs_once_unless_it_lacks_the_genesis() {
    quipu_testkit::needs_quiet("the lying node counts all submissions, and lies about the first");
    let test = Deceived::start(Network::created(1), &["node1"]);
    let Ledger { client, genesis, key, .. } = &test.ledger;
    let write = [put("default", "key")];
    let other = test.ledger.writer().apply(&write).await.unwrap().id.unwrap();
    test.lie(Answer::True, Proof::True);
    let id = test.ledger.writer().apply(&write).await.unwrap().id.unwrap();
    assert_eq!(test.script.lock().unwrap().reads, 0, "a second write is one request");
    for (answer, proof) in [
        (Answer::Expired, Proof::True),
        (Answer::TooFar, Proof::Damaged),
        (LOCKED, Proof::True),
        (LOCKED, Proof::Damaged),
        (LOCKED, Proof::Of(other)),
    ] {
        test.lie(answer, proof);
        let result = test.ledger.writer().apply(&write).await;
        test.assert_signed_once();
        match (answer, proof, result) {
            (LOCKED, Proof::True, result) => assert!(!result.unwrap().repeated),
            (LOCKED, _, result) => assert!(matches!(result, Err(WriteError::Failed { .. })), "{result:?}"),
            (.., result) => assert!(matches!(result, Err(WriteError::Rejected(_))), "{result:?}"),
        }
    }
    assert!(matches!(client.receipt(id, TIMEOUT).await, Err(ProofError::Invalid(_))));

    test.lie(LOCKED, Proof::True);
    let trusting = Client::new(vec![(&genesis.membership().nodes[0]).into()], key, ClientSettings::default()).unwrap();
    trusting.writer(key, genesis.network_id(), TIMEOUT).apply(&write).await.unwrap();
    assert_eq!(test.script.lock().unwrap().submitted.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_shard_cannot_have_a_write_or_an_intent_signed_again() {
    quipu_testkit::needs_quiet("the lying node counts all submissions, and lies about the first");
    let network = two_shards();
    network.ok("network down");
    let test = Deceived::start(network, &SHARD_NODES);
    let ledgers = Ledgers::new(test.ledger.clone());
    let shards = ledgers.shards(&Namespace::new("default").unwrap()).await.unwrap().unwrap();
    for (proof, exit) in [(Proof::True, 0), (Proof::Damaged, 6)] {
        test.check_commands(WRONG_SHARD, proof, "", exit);
        test.lie(WRONG_SHARD, proof);
        let result = shards.apply(&[put("default", "key")]).await;
        test.assert_signed_once();
        assert_eq!(result.is_ok(), exit == 0);
    }
    // The receipt of another shard counts only with a proof of its link.
    let is_remote = |key: &String| shards.split(&[put("default", key)]).unwrap()[0].0 != test.ledger.network();
    let key = (0..99).map(|n| n.to_string()).find(is_remote).unwrap();
    for (proof, exit) in [(Proof::True, 0), (Proof::OnlyReceipts, 3)] {
        test.lie(Answer::True, proof);
        test.network.run(&format!("tx put {key} value --wait certified")).expect(exit);
    }
    test.lie(Answer::Aborted, Proof::True);
    let spanning = Vec::from_iter((0..40).map(|n| put("default", &n.to_string())));
    assert_eq!(shards.apply(&spanning).await.unwrap_err().detail(), Some(Detail::Locked));
    assert_eq!(test.script.lock().unwrap().intents.len(), 1);
}
