//! `quipu gateway` and `Client::settle` sign nothing again on one node's word.

use quipu_client::protocol::{Entry, RequestBody, ResponseBody, Unavailable};
use quipu_client::{FailureCheck, KnownNetwork};
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::block::{Block, Header};
use quipu_ledger::operation::Version;
use quipu_node::clock::wall;

use super::*;
use crate::gateway::once::{bank, payment, puts, start, versions};
use crate::run::daemon;

impl Deceived {
    fn sign(&self, expires_at: TimeMs) -> SignedTransaction {
        let operations = vec![put("default", "a")];
        signed_by(&self.ledger.key, self.ledger.network(), expires_at, operations)
    }

    fn answer_reads(&self, answer: impl Fn(&RequestBody) -> Option<ResponseBody> + Send + 'static) {
        self.script.lock().unwrap().intercept = Some(Box::new(move |request| (Duration::ZERO, answer(request))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_repeat_finds_the_transaction_that_a_node_has_denied() {
    quipu_testkit::needs_quiet("the lying node counts all submissions, and lies about the first");
    let test = Deceived::start(Network::created(1), &["node1"]);
    let (mut gateway, caller) = start(&test.network, "gateway", &[]);
    caller.send("first", &puts(&["first"])).expect(200);
    for (key, answer, proof, status) in [
        ("a", Answer::Expired, Proof::True, 503),
        ("b", Answer::Failed(Detail::NoOwner), Proof::True, 200),
        ("c", LOCKED, Proof::Damaged, 503),
    ] {
        test.lie(answer, proof);
        caller.try_once(key, &puts(&[key])).unwrap().expect(status);
        gateway.kill();
        gateway.restart();
        test.script.lock().unwrap().proof = Proof::True;
        let outcome = caller.send(key, &puts(&[key])).expect(200);
        test.assert_signed_once();
        assert_eq!(outcome["id"], test.submitted()[0].to_string());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_repeat_finishes_the_write_that_a_shard_has_denied() {
    quipu_testkit::needs_quiet("the lying node counts all submissions, and lies about the first");
    let network = two_shards();
    network.ok("network down");
    let test = Deceived::start(network, &SHARD_NODES);
    let (mut gateway, caller) = start(&test.network, "gateway", &[]);
    let keys = Vec::from_iter("abcdefghijklmnopqrstuvwxyz0123456789".split_inclusive(|_| true));
    for (keys, answer, proof, field) in
        [(&keys[..1], WRONG_SHARD, Proof::Damaged, "id"), (&keys[1..], Answer::Aborted, Proof::OnlyReceipts, "intent")]
    {
        test.lie(answer, proof);
        let unknown = caller.try_once(field, &puts(keys)).unwrap().expect(503);
        gateway.kill();
        gateway.restart();
        test.lie(Answer::True, Proof::True);
        let outcome = caller.send(field, &puts(keys)).expect(200);
        assert!(unknown.to_string().contains(outcome[field].as_str().unwrap()), "{unknown} {outcome}");
        assert!(outcome["shard"].is_string() && versions(&test.network, keys[0]) == 1);
    }
    let mut refused = puts(&keys);
    refused.1["operations"][0] = serde_json::json!({"op": "require", "key": "a", "absent": true});
    caller.send("refused", &refused).refused(422, "requirement_failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_earlier_payment_in_a_block_that_a_node_withholds_is_not_certified() {
    let network = bank(1);
    network.down();
    let test = Deceived::start(network, &["node1"]);
    // The last request waits out this timeout. The others are repeated if it ends them.
    let (_gateway, caller) = start(&test.network, "gateway", &["--timeout", "3s"]);
    let mut request = payment(1);
    request.1["id"] = "a".into();
    let first = caller.send("first", &request).expect(200);
    let paid_at = Height(first["height"].as_str().unwrap().parse().unwrap());
    test.answer_reads(move |request| {
        let pruned = ResponseBody::Unavailable(Unavailable::NotKnownHere { from: Height(99) });
        matches!(request, RequestBody::Block { height } if *height == Some(paid_at)).then_some(pruned)
    });
    assert!(caller.send("again", &request).expect(200)["id"].is_null());
    request.0 = "/v1/payments?wait=certified";
    assert_eq!(caller.try_once("again", &request).unwrap().expect(503)["code"], "outcome_unknown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_a_majority_shows_that_a_transaction_is_absent() {
    let test = Deceived::start(Network::created(3), &["node1"]);
    let honest = ["node2", "node3"].map(|name| daemon::start(test.network.dir(), name));
    let client = &test.ledger.client;
    let unsent = test.sign(wall());
    assert_eq!(client.settle(&unsent, TIMEOUT).await, FailureCheck::Failed);
    let network = KnownNetwork::new(test.ledger.genesis.block()).only("node2");
    let knows_one = Client::for_network(network, &test.ledger.key, ClientSettings::default()).unwrap();
    assert_eq!(knows_one.settle(&unsent, TIMEOUT).await, FailureCheck::Failed);

    let request = RequestBody::Prove { id: quipu_client::protocol::MEMBERSHIP_PROOF, newest: true, since: None };
    let proof = quipu_testkit::wait_for_async("a block is certified", || async {
        let voter = test.ledger.genesis.membership().nodes[1].slot;
        match client.call_node(voter, request.clone(), TIMEOUT).await {
            Ok(proof @ ResponseBody::Proof { .. }) => Ok(proof),
            other => Err(other),
        }
    })
    .await;
    drop(honest);
    test.answer_reads(move |request| match request {
        RequestBody::Prove { .. } => Some(proof.clone()),
        _ => Some(ResponseBody::Never { height: Height(9) }),
    });
    assert_eq!(client.settle(&unsent, Duration::from_secs(2)).await, FailureCheck::Unproven);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_voter_without_old_blocks_answers_only_for_what_it_knows() {
    let test = Deceived::start(Network::created(1), &["node1"]);
    let client = &test.ledger.client;
    let applied = test.sign(wall().plus(120_000));
    let outcome = client.settle(&applied, TIMEOUT).await;
    assert!(matches!(outcome, FailureCheck::Applied(_)));
    let no_receipt = |request: &RequestBody| {
        matches!(request, RequestBody::Prove { newest: false, .. })
            .then(|| ResponseBody::Proof { receipt: Vec::new().into() })
    };
    test.lie(Answer::Expired, Proof::True);
    test.answer_reads(no_receipt);
    assert_eq!(client.settle(&applied, TIMEOUT).await, outcome);

    // A transaction can be applied during the last 600 seconds before its expiry.
    for (time, expected) in [(399_999, FailureCheck::Failed), (400_000, FailureCheck::Unproven)] {
        let genesis = test.ledger.genesis.block();
        let header = Header { time: TimeMs(time), ..*genesis.header() };
        let oldest = Block::new(header, None, genesis.body().clone()).unwrap();
        test.answer_reads(move |request| match request {
            RequestBody::Lookup { .. } => {
                Some(ResponseBody::Unavailable(Unavailable::NotKnownHere { from: Height(9) }))
            }
            RequestBody::Block { .. } => Some(ResponseBody::Block {
                block: Some(oldest.encode().into()),
                outcomes: Vec::new(),
                height: Height(9),
            }),
            request => no_receipt(request),
        });
        assert_eq!(client.settle(&test.sign(TimeMs(1_000_000)), TIMEOUT).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_marker_that_a_node_has_changed_decides_no_reply() {
    let test = Deceived::start(Network::created(1), &["node1"]);
    test.network.ok("namespace add markers --writers member:client");
    let options = ["--idempotency-namespace", "markers"];
    let [(_first, one), (_second, two)] = ["gateway", "second"].map(|name| start(&test.network, name, &options));
    let first = one.send("k", &puts(&["a"])).expect(200);
    let height = first["height"].as_str().unwrap().parse().unwrap();
    let position = 0;
    let marker = test.network.ok("scan --namespace markers")["entries"][0]["value"].clone();
    let refusal = r#"{"answered":{"status":422,"body":"{}"}}"#;
    let forged = marker.as_str().unwrap().replace(r#"{"applied":{}}"#, refusal);
    test.answer_reads(move |request| match request {
        RequestBody::Get { key, .. } if key.starts_with(b".idempotency/") => {
            let key = key.clone();
            let value = forged.clone().into();
            let version = Version { height, position };
            let entry = Some(Entry { key, value, version });
            Some(ResponseBody::Value { entry, height })
        }
        RequestBody::Block { height: Some(asked) } if *asked == height => {
            Some(ResponseBody::Unavailable(Unavailable::NotKnownHere { from: height.next() }))
        }
        _ => None,
    });
    let unknown = two.try_once("k", &puts(&["a"])).unwrap().expect(503);
    assert!(unknown["detail"].to_string().contains("different markers"), "{unknown}");
    test.answer_reads(|_| None);
    assert_eq!(two.send("k", &puts(&["a"])).expect(200), first);
}
