//! The list of transactions and the history of governance.

use std::net::SocketAddr;

use quipu_crypto::key::SecretKey;
use quipu_ledger::governance::Level;
use quipu_ledger::policy::Policy;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::config::http::HttpSettings;
use quipu_testkit::http::get;
use quipu_testkit::reserve_address;
use serde_json::{Value, json};

use super::bank::{Bank, pay, row, rows, text};
use super::{Served, edits};
use crate::governed::put;
use crate::processes::{Processes, SHORT_LIFETIME_MS, body};

/// The items in `field` of all pages of `path`. `between` runs before each further page.
fn follow(address: SocketAddr, path: &str, field: &str, mut between: impl FnMut()) -> Value {
    let mut items = Vec::new();
    let mut before = String::new();
    loop {
        let page = get(address, &format!("{path}{before}")).expect(200);
        items.extend_from_slice(page[field].as_array().unwrap());
        let Some(next) = page["next"].as_str() else {
            return items.into();
        };
        before = format!("&before={next}");
        between();
    }
}

fn history(address: SocketAddr, limit: u32) -> Value {
    follow(address, &format!("/v1/governance/history?limit={limit}"), "entries", || {})
}

fn listed(bank: &Bank, query: &str) -> Vec<String> {
    rows(&follow(bank.served.address, &format!("/v1/activity?{query}"), "transactions", || {}), "id")
}

#[test]
fn filters_follow_a_member_through_rotation_and_revocation() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let mut bank = Bank::start(|_| {}).open();
    let refused = row(&bank.send(pay("too much", "a", "b", 9999)), "id");
    let client = bank.governor.key.clone();
    let keys = [71, 72].map(|seed| SecretKey::from_seed([seed; 32]));
    let mut sent = Vec::new();
    // The second key passes to another name.
    for (name, key) in [("clerk", &keys[0]), ("clerk", &keys[1]), ("heir", &keys[1])] {
        bank.runtime.block_on(bank.governor.change_membership(|membership| {
            membership.members.retain(|member| member.key == client.public());
            let mut member = membership.members[0].clone();
            member.name = name.to_owned();
            member.key = key.public();
            membership.members.push(member);
            membership.members.sort_by_key(|member| member.key);
            membership.namespaces.retain(|rights| rights.name.as_str() != "cash");
        }));
        bank.governor.key = key.clone();
        sent.insert(0, row(&bank.apply(vec![put("default", "k", "v")]), "id"));
        assert_eq!(listed(&bank, &format!("member={name}"))[0], sent[0]);
    }
    assert_eq!(listed(&bank, "member=clerk"), sent[1..]);
    assert_eq!(listed(&bank, &format!("member={}", keys[1].public())), sent[..2]);
    assert_eq!(listed(&bank, "namespace=default&status=applied"), sent);
    for query in ["", "namespace=cash&member=client", "namespace=cash.balance"] {
        assert_eq!(listed(&bank, &format!("status=failed&{query}")), [refused.as_str()]);
    }
    assert!(!listed(&bank, "status=applied").contains(&refused));
    assert!(listed(&bank, "member=clerk&namespace=quipu.system").is_empty());
    for query in ["member=clerc", "member=", "namespace=cas", "namespace=cash.owner"] {
        let problem = bank.get(&format!("/v1/activity?{query}")).expect(404);
        assert!(text(&problem["detail"]).contains("never had"), "{problem}");
    }
    for query in ["status=ok", "before=7", "before=%2B7.0", "member=%ff", "outcome=failed"] {
        bank.get(&format!("/v1/activity?{query}")).expect(400);
    }
}

#[test]
fn pages_are_bounded_and_have_no_gaps_or_repeats_while_blocks_arrive() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let bank = Bank::start(|_| {});
    let rare = row(&bank.apply(vec![bank.governor.upgrade(Level::POLICIES)]), "id");
    let write = |size| bank.apply(vec![put("default", "k", vec![b'v'; size])]);
    let mut results = Vec::new();
    bank.served.network.wait_until("a block has three transactions", || {
        std::thread::scope(|scope| {
            let signed = [(); 12].map(|()| bank.governor.sign(vec![put("default", "k", "v")]));
            let address = bank.served.address;
            let kind = [("Content-Type", "application/octet-stream")];
            let threads = signed.map(|signed| {
                scope.spawn(move || {
                    quipu_testkit::http::request(address, "POST /v1/transactions", &kind, signed.bytes())
                })
            });
            results.extend(threads.map(|thread| thread.join().unwrap().unwrap().expect(200)));
        });
        results.iter().any(|result| result["position"] == "2")
    });
    results.sort_by_key(|result| ["height", "position"].map(|field| -text(&result[field]).parse::<i64>().unwrap()));
    let paged =
        follow(bank.served.address, "/v1/activity?namespace=default&limit=2", "transactions", || drop(write(1)));
    assert_eq!(rows(&paged, "height position id"), rows(&results.into(), "height position id"));
    assert_eq!(
        listed(&bank, ""),
        rows(&bank.read(&format!("/v1/activity?limit=1000&before={}.9", u64::MAX))["transactions"], "id")
    );

    (0..36).for_each(|_| drop(write(250_000)));
    assert_eq!(bank.read("/v1/activity?namespace=quipu.system")["transactions"], json!([]));
    assert_eq!(listed(&bank, "namespace=quipu.system"), [rare]);
}

#[test]
fn blocks_and_the_history_say_what_changed_and_who_approved() {
    let bank = Bank::start(|_| {}).open();
    bank.runtime.block_on(bank.governor.allow_controls());
    let entries = history(bank.served.address, 100);
    assert_eq!(entries, history(bank.served.address, 1));
    assert_eq!(rows(&entries, "kind"), ["request", "upgrade", "final", "request", "upgrade", "genesis"]);
    assert_eq!(entries[1]["changes"], json!(["upgrades the chain to protocol level 4"]));
    assert!(text(&entries[2]["changes"][0]).starts_with("adds namespace cash for "));
    let organisations = rows(&bank.read("/v1/network")["organisations"], "name key");
    let in_block = |of: &Value| bank.read(&format!("/v1/blocks/{}", text(&of["height"])))["governance"].clone();
    for entry in entries.as_array().unwrap() {
        assert_eq!(in_block(entry), json!([entry]));
        if entry["kind"] != "genesis" {
            assert_eq!(rows(&entry["approved_by"], "organisation administrator"), organisations);
        }
    }
    assert!(in_block(&bank.apply(pay("paid", "a", "b", 1))).is_null());

    edits::every_route_follows_a_member_across_edits(&bank);
    // The newest edit now follows another change, and the older ones precede it.
    bank.runtime.block_on(bank.governor.add_namespace("land", Policy::Owned));
    bank.runtime.block_on(bank.governor.as_administrator().apply(bank.governor.edit_of_clerk(3, None)));
    let edited = history(bank.served.address, 100);
    assert_eq!(edited, history(bank.served.address, 1));
    assert_eq!(rows(&edited, "kind")[1..3], ["final", "request"]);
    // Since `entries`: four edits, two membership changes, the upgrade, the delegation and the policy.
    assert_eq!(rows(&edited, "height")[9..], rows(&entries, "height"));
}

#[test]
fn nodes_without_old_blocks_have_the_whole_history_and_say_which_transactions_they_lack() {
    let address = reserve_address();
    let joiner = reserve_address();
    let mut network = Processes::make_forgetful(1, |config| {
        config.history.keep_blocks = 5;
        config.http = Some(HttpSettings::local(address.port()));
    });
    network.launch(0);
    let Bank { governor, mut served, runtime } = Bank::on(Served { network, address });
    let network = &mut served.network;
    runtime.block_on(governor.add_namespace("land", Policy::Owned));
    runtime.block_on(governor.delegate_clerk());
    let edit = runtime.block_on(governor.as_administrator().apply(governor.edit_of_clerk(0, None)));
    let file = network.join(|config| {
        config.history.snapshot_blocks = 3;
        config.http = Some(HttpSettings::local(joiner.port()));
    });
    let old = runtime.block_on(governor.apply(vec![put("default", "old", "v")]));
    let mut expected = history(address, 100);
    // An edit is the one change that needs its block.
    assert_eq!(expected.as_array_mut().unwrap().remove(0)["transaction"], edit.id.to_string());
    for entry in expected.as_array_mut().unwrap() {
        entry["transaction"] = Value::Null;
    }
    network.stop_and_skip_replay_window();
    network.launch(0);
    let write = |network: &Processes| {
        let mut body = body(&governor.key, governor.network, "k", "v");
        body.expires_at = network.now().plus(SHORT_LIFETIME_MS - 1000);
        let signed = SignedTransaction::sign(body, &governor.key).unwrap();
        runtime.block_on(governor.client.submit(&signed, crate::governed::WAIT)).unwrap();
    };
    (0..10).for_each(|_| write(network));
    network.wait_until("the node has pruned", || network.deleted_below(0) > old.version.height);
    assert_eq!(history(address, 2), expected);

    runtime.block_on(crate::snapshot::add(network, &governor.client, &file));
    network.launch(1);
    network.wait_until("the node has joined", || network.logged(1).contains("state sync complete"));
    write(network);
    network.wait_until("the node serves reads", || {
        quipu_testkit::http::request(joiner, "GET /v1/governance", &[], b"").is_ok_and(|answer| answer.status == 200)
    });
    assert_eq!(history(joiner, 2), history(address, 100));
    for node in [address, joiner] {
        assert!(get(node, "/v1/governance/history").expect(200)["edits_known_from"].is_string());
        let mut page = get(node, "/v1/activity?member=client");
        assert_eq!(page.json()["transactions"][0]["member"], "client");
        while page.status == 200 {
            page = get(node, &format!("/v1/activity?before={}", text(&page.json()["next"])));
        }
        assert_eq!(page.expect(404)["code"], "not_known_here");
    }
}
