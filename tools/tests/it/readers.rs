//! What a member without grants can add to a ledger.

use std::time::{Duration, Instant};

use quipu_client::protocol::ResponseBody;
use quipu_client::{Client, ClientSettings, KnownNetwork};
use quipu_crypto::key::SecretKey;
use quipu_ledger::intent::{Decision, Intent, SignedIntent};
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::Name;
use quipu_ledger::result::Outcome;
use quipu_ledger::step::Step;
use quipu_node::clock;

use crate::fixture::signed_by;
use crate::generated::names::{leg_of, require_bytes};
use crate::run::network::Network;

#[test]
fn a_reader_relays_for_writers_but_adds_little_of_its_own() {
    let devnet = Network::up(1);
    devnet.ok_all(&["network upgrade", "key generate reader.key", "member add reader reader.key"]);
    let [reader, writer] = ["reader.key", "client.key"].map(|file| devnet.secret_key(file));
    let genesis = devnet.genesis("");
    let network = genesis.network_id();
    let runtime = quipu_client::transport::runtime().unwrap();
    let send = |key: &SecretKey, operations: Vec<Operation>| {
        let transaction = signed_by(key, network, clock::wall().plus(60_000), operations);
        // A client that has been told to wait would answer "busy" without asking the node.
        let client = Client::for_network(KnownNetwork::new(genesis.block()), key, ClientSettings::default()).unwrap();
        match runtime.block_on(client.offer(&transaction, Duration::from_secs(60))).unwrap() {
            ResponseBody::Executed(status) if status.outcome == Outcome::Applied => "applied",
            ResponseBody::Executed(_) => "failed",
            ResponseBody::Rejected(rejection) => rejection.code(),
            other => panic!("{other:?}"),
        }
    };
    let relay = |step: Step| send(&reader, step.operations(network, &|_| None));
    // These cost 8 units of the allowance of 256, and 16 in a step that applies them.
    let condition = require_bytes("default", &[b'k'; 1024], Condition::Absent);
    let conditions = vec![condition; 30];
    let intent = |key: &SecretKey, lifetime_ms| {
        let mut signed = SignedIntent::new(Intent {
            nonce: rand::random(),
            deadline: clock::wall().plus(lifetime_ms),
            home: network,
            legs: vec![leg_of(network, key, conditions.clone())],
        });
        signed.sign(key);
        signed
    };
    let refuse = |signed| Step::Refuse(signed, Name::new("intent_expired").unwrap());
    let abort =
        |signed: SignedIntent| Step::Decide { intent: signed.intent, decision: Decision::Abort, proofs: Vec::new() };

    let invented = [Step::Execute(intent(&reader, 600_000)), refuse(intent(&reader, 0)), abort(intent(&writer, 0))];
    assert_eq!(invented.map(relay), ["not_permitted"; 3]);
    // Without refunds, each of these loops would use up the allowance.
    for _ in 0..20 {
        let expired = intent(&writer, 0);
        let steps = [Step::Execute(expired.clone()), refuse(expired.clone()), abort(expired)];
        assert_eq!(steps.map(relay), ["failed", "applied", "applied"]);
    }
    for _ in 0..20 {
        assert_eq!(relay(Step::Execute(intent(&writer, 600_000))), "applied");
    }

    let started = Instant::now();
    let unsigned = SignedIntent::new(intent(&writer, 600_000).intent);
    let answers = (0..24).flat_map(|_| [relay(refuse(unsigned.clone())), send(&reader, conditions.clone())]);
    let recorded = answers.filter(|answer| *answer != "busy").count() as u64;
    assert!(recorded <= 33 + started.elapsed().as_secs() / 80, "{recorded}");
    assert_eq!(send(&writer, conditions.clone()), "applied");
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_reader_moves_more_than_its_allowance_between_shards() {
        let network = Network::sharded(2);
        network.ok("key generate reader.key");
        for shard in ["shard1", "shard2"] {
            network.ok(&format!("member add reader reader.key --network {shard}"));
        }
        let row = |number| format!("key{number},{}\n", "x".repeat(100_000));
        let rows = String::from_iter((0..100).map(row));
        network.write("large.csv", format!("id,text\n{rows}"));
        network.ok("tx import large.csv --key id");
        network
            .ok("shard remove shard2 --key reader.key --ledger-key shard1=reader.key --ledger-key shard2=reader.key");
    }
}
