//! Instructions and the causes of refusals in results, transactions, blocks and event streams.

use std::net::SocketAddr;

use quipu_ledger::asset::{self, AssetAction, AssetDefinition, Instruction};
use quipu_ledger::membership::{Grant, NamespaceRights};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Policy;
use quipu_node::api::http::instructions_json;
use quipu_node::config::http::HttpSettings;
use quipu_testkit::http::{Connection, get};
use quipu_testkit::reserve_address;
use serde_json::{Value, json};

use super::bank::{Bank, pay, row, rows, text};
use crate::governed::{euro, instruction_id, name, namespace, payment};

/// A transfer of 5 units from `client/a` to `client/b`, without guards.
fn transfer(space: &str, asset: &str, id: &str) -> Operation {
    let asset = name(asset);
    let action = AssetAction::Transfer(payment("a", "b", 5));
    Instruction { asset, action }.to_put(&namespace(space), &instruction_id(id))
}

/// The transaction of a result, and its item in its block.
fn look_up(address: SocketAddr, result: &Value) -> [Value; 2] {
    let transaction = get(address, &format!("/v1/transactions/{}", text(&result["id"]))).expect(200);
    let block = get(address, &format!("/v1/blocks/{}", text(&result["height"]))).expect(200);
    let position: usize = text(&result["position"]).parse().unwrap();
    [transaction, block["transactions"][position].clone()]
}

#[test]
fn a_node_explains_transactions_by_its_state_and_not_by_their_claims() {
    let bank = Bank::start(|_| {}).open();
    let address = bank.served.address;
    let paid = bank.apply(pay("1", "a", "b", 250));
    let expected = json!([{
        "operation": "0", "namespace": "cash", "owner": "client", "id": "1", "kind": "transfer", "asset": "EUR",
        "account": null, "from": "client/a", "to": "client/b", "amount": "2.50", "units": "250", "deadline": null,
        "hold": null, "decimals": "2", "issuer": "client/mint", "cap": null,
        "text": "payment of 2.50 EUR from client/a to client/b (id 1, namespace cash, issuer client/mint)",
    }]);
    assert_eq!(instructions_json(&pay("1", "a", "b", 250), None), expected);
    for view in look_up(address, &paid).iter().chain([&paid]) {
        assert_eq!((&view["instructions"], view.get("detail")), (&expected, None));
    }
    let refused = bank.send(pay("2", "a", "b", 751));
    for view in look_up(address, &refused).iter().chain([&refused]) {
        let cause = "insufficient_funds the payer's available balance is too low";
        assert_eq!(row(view, "detail detail_message"), cause);
    }

    let amounts = |result: &Value| rows(&look_up(address, result)[0]["instructions"], "amount units");
    let unguarded = vec![transfer("cash", "EUR", "3")];
    assert_eq!(rows(&instructions_json(&unguarded, None), "amount units"), ["- 5"]);
    assert_eq!(amounts(&bank.apply(unguarded)), ["0.05 5"]);
    let whole = AssetDefinition { decimals: 0.try_into().unwrap(), ..euro() };
    let false_guards = asset::guards(&namespace("cash"), &name("EUR"), &whole).unwrap();
    let misguarded = bank.send([&[transfer("cash", "EUR", "4")], &false_guards[..]].concat());
    assert_eq!(amounts(&misguarded), ["0.05 5"]);
    assert_eq!(row(&misguarded, "reason detail"), "requirement_failed -");
    let early = bank.send(vec![transfer("cash", "USD", "5")]);
    let asset = name("USD");
    let action = AssetAction::Define(whole);
    let defined = bank.apply(vec![Instruction { asset, action }.to_put(&namespace("cash"), &instruction_id("6"))]);
    assert_eq!(rows(&defined["instructions"], "kind account decimals"), ["define client/mint 0"]);
    assert_eq!(amounts(&early), ["- 5"]);

    let many = bank.apply((0..5).map(|id| transfer("cash", "EUR", &format!("m{id}"))).collect());
    let [transaction, item] = look_up(address, &many);
    assert_eq!(rows(&transaction["instructions"], "operation"), ["0", "1", "2", "3", "4"]);
    assert_eq!(rows(&item["instructions"], "id"), ["m0", "m1", "m2"]);
    assert_eq!(item["instruction_count"], "5");

    // The same bytes are data in an ordinary namespace, even in one that gets the policy later.
    bank.runtime.block_on(bank.governor.change_membership(|membership| {
        let name = namespace("later");
        let writers = vec![Grant::Everyone];
        membership.namespaces.push(NamespaceRights { name, writers });
    }));
    let put = transfer("later", "EUR", "7");
    let key = transfer("later", "EUR", "7").key().to_vec();
    let delete = Operation::Delete { namespace: namespace("later"), key };
    let data = bank.apply(vec![transfer("default", "EUR", "7"), put, delete]);
    bank.runtime.block_on(async {
        bank.governor.change_membership(|membership| drop(membership.namespaces.pop())).await;
        bank.governor.add_namespace("later", Policy::Assets).await;
    });
    for view in look_up(address, &data).iter().chain([&data]) {
        assert_eq!(view.get("instructions"), None);
    }
}

/// The event id of the next transaction, and the id of its first instruction.
fn next_instruction(stream: &mut Connection) -> (String, String) {
    let event = stream.events("transaction").next().unwrap();
    (event.id, row(&event.data["instructions"][0], "id"))
}

#[test]
fn a_stream_follows_an_account_and_resumes() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let bank = Bank::start(|_| {}).open();
    let address = bank.served.address;
    let filters: [(&str, &[&str]); 6] = [
        ("namespace=cash&asset=EUR&account=client/b&status=applied", &["in", "unguarded", "out", "last"]),
        ("namespace=cash&account=client/b&status=failed", &["refused", "dollars"]),
        ("namespace=cash&asset=USD", &["dollars"]),
        ("namespace=cash&owner=client&member=client", &["in", "other", "refused"]),
        ("namespace=cash.balance", &["in", "other", "refused", "dollars", "unguarded"]),
        ("status=applied", &["-", "in", "other", "unguarded"]),
    ];
    let from = text(&bank.read("/v1/governance")["height"]).parse::<u64>().unwrap() + 1;
    let open = |query: &str, headers: &[(&str, &str)]| {
        Connection::open(address).unwrap().subscribe(&format!("/v1/events?from={from}&{query}"), headers)
    };
    let mut streams = filters.map(|(query, _)| open(query, &[]));
    let transactions = [
        vec![transfer("default", "EUR", "data")],
        pay("in", "a", "b", 1),
        pay("other", "mint", "a", 1),
        pay("refused", "a", "b", 9999),
        vec![transfer("cash", "USD", "dollars")],
        vec![transfer("cash", "EUR", "unguarded")],
        pay("out", "b", "a", 1),
        pay("last", "mint", "b", 1),
    ];
    transactions.into_iter().for_each(|operations| drop(bank.send(operations)));
    for (stream, (query, expected)) in streams.iter_mut().zip(filters) {
        let events: Vec<_> = expected.iter().map(|_| next_instruction(stream)).collect();
        assert_eq!(Vec::from_iter(events.iter().map(|(_, id)| id)), expected, "{query}");
        let mut resumed = open(query, &[("Last-Event-ID", &events[0].0)]);
        for event in &events[1..] {
            assert_eq!(&next_instruction(&mut resumed), event, "{query}");
        }
    }
}

#[test]
fn a_node_that_joined_from_a_snapshot_omits_only_what_it_has_not_executed() {
    let mut bank = Bank::start(|_| {}).open();
    let refused = bank.send(pay("1", "a", "b", 9999));
    assert_eq!(refused["detail"], "insufficient_funds");
    (0..40).for_each(|number| drop(bank.apply(pay(&format!("p{number}"), "a", "b", 5))));
    let address = reserve_address();
    let file = bank.served.network.join(|config| {
        config.history.snapshot_blocks = 20;
        config.http = Some(HttpSettings::local(address.port()));
    });
    bank.runtime.block_on(bank.governor.change_membership(|membership| {
        let slot = membership.next_slot;
        membership.next_slot = slot.next();
        membership.nodes.push(crate::snapshot::learner(membership, slot, &file));
    }));
    bank.served.network.launch(1);
    let path = format!("/v1/transactions/{}", text(&refused["id"]));
    let is_ready = || {
        let log = bank.served.network.logged(1);
        let (_, since_sync) = log.split_once("state sync complete")?;
        std::net::TcpStream::connect(address).ok().filter(|_| since_sync.contains("node started"))?;
        let paths = [path.as_str(), "/v1/governance"];
        paths.iter().all(|path| get(address, path).status == 200).then_some(())
    };
    bank.served.network.wait_until("the new node serves the chain", || is_ready().is_some());

    for view in look_up(address, &refused) {
        assert_eq!(row(&view, "reason detail"), "requirement_failed -");
        assert_eq!(view["instructions"], refused["instructions"]);
    }
    let account = "/v1/assets/cash/EUR/accounts/client%2Fa";
    assert_eq!(get(address, account).expect(200)["available"], "8.00");
    assert_eq!(get(address, "/v1/assets/cash").expect(200)["assets"][0]["issued"], "20.00");
    get(address, "/v1/assets/cash/EUR/accounts/unknown").refused(404, "not_found");
    get(address, &format!("{account}/statement")).refused(404, "not_known_here");
    get(address, &format!("{account}?at={}", text(&refused["height"]))).refused(404, "not_known_here");
}
