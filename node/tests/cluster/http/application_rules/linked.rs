//! Rules in intents and on shards, on two real ledgers.

use quipu_client::WriteError;
use quipu_client::linked::{Ledger, Ledgers, LinkedError, Phase, Shards, Written};
use quipu_client::rules::RulesError;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::TransactionId;
use quipu_fixtures::generated::names::leg_of;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::intent::{Intent, SignedIntent};
use quipu_ledger::link::{Contact, Link};
use quipu_ledger::policy::Detail;
use quipu_ledger::shard::{Bucket, Ring, stored_key};
use quipu_node::clock;
use quipu_node::config::GENESIS_FILE;

use super::{NO_ORDER, key_of, put, rule, shipment, trial};
use crate::governed::{WAIT, name, namespace};
use crate::http::bank::{Bank, row};

/// The ledger of `bank`, from which others are found by their links.
fn ledgers_from(bank: &Bank) -> Ledgers {
    let network = &bank.served.network;
    Ledgers::new(Ledger::new(network.genesis.clone(), network.client(), network.client_key.clone(), WAIT))
}

async fn open_with_link(bank: &Bank, other: &Bank) {
    let other = &other.served.network;
    let contact = Contact {
        name: name("other"),
        genesis: std::fs::read_to_string(other.dir(0).join(GENESIS_FILE)).unwrap(),
        nodes: Vec::new(),
        urls: Vec::new(),
    };
    bank.governor.open_trade().await;
    if other.genesis.is_bft() {
        bank.governor.apply(vec![bank.governor.upgrade(quipu_ledger::governance::Level::BFT_LINKS)]).await;
    }
    bank.governor.approve(GovernanceAction::Link(Link::to(&other.genesis.block()), Box::new(contact))).await;
}

#[test]
fn rules_hold_in_intents_and_on_shards() {
    quipu_testkit::needs_quiet("it shards the namespace that they use, and a write in the same block prevents that");
    let here = Bank::start(|_| {});
    let there = Bank::start(|_| {});
    here.runtime.block_on(async {
        tokio::join!(open_with_link(&here, &there), open_with_link(&there, &here));
        tokio::join!(an_intent_declares_reads_and_names_its_rule(&here, &there), check_shards(&here, &there));
    });
}

async fn an_intent_declares_reads_and_names_its_rule(here: &Bank, there: &Bank) {
    let ledgers = ledgers_from(here);
    let relay = async |id: &str, order: &str, declares: bool| {
        let leg =
            |bank: &Bank, order| leg_of(bank.governor.network, &key_of("ann"), shipment(id, "booked", order).into());
        let mut signed = SignedIntent::new(Intent {
            nonce: [7; 16],
            deadline: clock::wall().plus(600_000),
            home: here.governor.network,
            legs: vec![leg(here, "o1"), leg(there, order)],
        });
        if declares {
            ledgers.declare_reads(&mut signed.intent).await.unwrap();
        }
        signed.sign(&key_of("ann"));
        let mut run = ledgers.relay(&signed);
        run.run(Phase::Finished, WAIT).await.unwrap();
        (signed.intent.id(), run.refusal().map(|(_, detail)| detail.unwrap()))
    };
    assert_eq!(relay("1", "o1", false).await.1, Some(Detail::UndeclaredRead));
    let (committed, refusal) = relay("1", "o1", true).await;
    assert_eq!(refusal, None);
    let decision = ledgers.first().deciding_transaction(committed).await.unwrap().unwrap();
    let report = ledgers.explain_rules(decision).await.unwrap().1.report;
    assert!(report.refusal.is_none() && report.reads.len() == 1, "{report:?}");

    let (refused, refusal) = relay("2", "o2", true).await;
    assert_eq!(refusal, Some(Detail::RuleFailed));
    let other = ledgers.get(there.governor.network).await.unwrap();
    assert_eq!(other.refusing_rule(refused).await.unwrap().to_string(), NO_ORDER);
    let shown = there.read(&format!("/v1/intents/{refused}"));
    assert_eq!(
        row(&shown["rule"], "namespace name message"),
        "trade order-exists The shipment must name an existing order."
    );
}

async fn check_shards(here: &Bank, there: &Bank) {
    let first = &here.governor;
    let second = &there.governor;
    let default = namespace("default");
    let ring = Ring::new(vec![first.network, second.network]);
    let [mut ours, mut theirs] = [first, second].map(|governor| ring.buckets_of(governor.network));
    let [near, far] = [&ours, &theirs].map(|buckets| {
        (0..1000).map(|tag| format!("{{{tag}}}")).find(|tag| buckets.contains(Bucket::of(tag.as_bytes()))).unwrap()
    });
    // The bucket of `far` has yet to move.
    ours.set(Bucket::of(far.as_bytes()), true);
    theirs.set(Bucket::of(far.as_bytes()), false);
    for (governor, buckets) in [(first, ours), (second, theirs)] {
        governor.approve(GovernanceAction::Shard(default.clone(), ring.clone(), buckets)).await;
    }
    let shards = Shards::new(ledgers_from(here), default.clone(), ring);
    shards.apply(&[&near, &far].map(|tag| put("default", tag.as_str(), "root"))).await.unwrap();

    let rules = vec![rule("parent", "raw('default', new_raw) != null")];
    first.set_rules("default", rules.clone()).await;
    let blocked = shards.rebalance(WAIT, drop).await;
    assert!(matches!(blocked, Err(LinkedError::RulesDiffer(..))), "{blocked:?}");
    second.set_rules("default", rules).await;
    assert_eq!(shards.rebalance(WAIT, drop).await.unwrap().keys, 1);

    // The client has not seen the rules of the first shard yet, so this takes a second intent.
    let child = |tag: &str, parent: &str| put("default", format!("{tag}/child"), parent);
    let written = shards.apply(&[child(&near, &near), child(&far, &far)]).await;
    assert!(matches!(written, Ok(Written::Intent(..))), "{written:?}");
    let shared = shards.clone();
    let write = [child(&far, &far)];
    tokio::spawn(async move { shared.apply(&write).await.unwrap() }).await.unwrap();
    let orphan = child(&far, &format!("{far}/none"));
    let error = shards.apply(&[child(&near, &near), orphan.clone()]).await.unwrap_err();
    assert_eq!(error.rule().unwrap().to_string(), "rule 'parent' of namespace default: Mind parent.");
    assert!(error.to_string().starts_with("Mind parent. (rule"), "{error}");

    let error = shards.apply(&[orphan]).await.unwrap_err();
    assert!(error.to_string().starts_with("Mind parent. (rule"), "{error}");
    let LinkedError::Write(_, WriteError::RuleFailed { id, .. }) = error else { panic!("{error}") };
    let fresh = ledgers_from(here);
    let (ledger, explained) = tokio::spawn(async move { fresh.explain_rules(id).await.unwrap() }).await.unwrap();
    assert_eq!((ledger.network(), explained.report.refusal.unwrap().detail), (second.network, Detail::RuleFailed));
    let unknown = shards.ledgers().explain_rules(TransactionId(Hash::ZERO)).await;
    assert!(matches!(unknown, Err(LinkedError::Rules(_, RulesError::UnknownTransaction(_)))), "{unknown:?}");

    let stray = WriteError::Rules(RulesError::OtherShard(default, near.clone().into()));
    assert_eq!(shards.apply(&[child(&far, &near)]).await.unwrap_err(), LinkedError::Write(ledger.name, stray));
    let request = trial(&[put("default", stored_key(far.as_bytes()), near)]);
    here.try_rules(&request).refused(409, "wrong_shard");
    there.try_rules(&request).refused(422, "read_on_other_shard");
}
