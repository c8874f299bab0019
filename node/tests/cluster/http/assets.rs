//! The routes for governance, assets, accounts, instructions and owners.

use quipu_ledger::asset::{Account, Amount, AssetAction, AssetDefinition, Balance, Instruction};
use quipu_ledger::governance::Level;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::{Owner, Policy};
use quipu_ledger::proof::StateProof;
use quipu_ledger::{asset, codec};
use quipu_node::clock;
use quipu_testkit::http;
use serde_json::{Value, json};

use super::bank::{Bank, pay, row, rows, text};
use crate::governed::{Governor, account, euro, instruct, instruction_id, name, namespace, payment};

const EUR: &str = "/v1/assets/cash/EUR";

/// An instruction in `cash` without guards.
fn on(asset: &str, id: &str, action: AssetAction) -> Operation {
    let asset = name(asset);
    Instruction { asset, action }.to_put(&namespace("cash"), &instruction_id(id))
}

fn hold(id: &str, from: &str, to: &str, units: u128) -> Vec<Operation> {
    let payment = payment(from, to, units);
    let deadline = clock::wall().plus(600_000);
    instruct(id, AssetAction::Hold { payment, deadline })
}

/// Follows `next` to the end, and returns the rows of each page. `between` runs after the first page.
pub(super) fn pages(bank: &Bank, path: &str, list: &str, fields: &str, between: impl FnOnce()) -> Vec<Vec<String>> {
    let first = bank.read(path);
    between();
    let pages = std::iter::successors(Some(first.clone()), |page| {
        Some(bank.read(&format!("{path}&after={}", page["next"].as_str()?)))
    });
    let pages = pages.inspect(|page| assert_eq!(page["height"], first["height"]));
    pages.map(|page| rows(&page[list], fields)).collect()
}

#[test]
fn balances_holds_and_statements_are_read_at_one_height() {
    let bank = Bank::start(|_| {});
    let governance = bank.read("/v1/governance");
    assert_eq!(row(&governance, "level highest_level next_sequence"), format!("0 {} 0", Level::HIGHEST.0));
    assert_eq!((&governance["upgradable"], &governance["policies"]), (&json!(true), &json!([])));
    assert_eq!(bank.read("/v1/network")["level"], "0");
    bank.get("/v1/assets/cash").refused(404, "wrong_policy");

    let bank = bank.open();
    assert_eq!(rows(&bank.read("/v1/governance")["policies"], "namespace policy"), ["cash assets"]);
    let network = bank.read("/v1/network");
    assert_eq!(network["level"], "1");
    assert_eq!(rows(&network["namespaces"], "name policy"), ["cash assets", "default -"]);
    for (companion, exists) in [("cash.balance", true), ("cash.owner", false), ("default.balance", false)] {
        assert_eq!(bank.read(&format!("/v1/state/{companion}"))["namespace_exists"], exists);
    }

    let paid = bank.apply(pay("1", "a", "b", 250));
    let holds = [hold("h1", "a", "b", 300), hold("h2", "b", "a", 5), hold("h3", "mint", "b", 7)];
    let held = bank.apply(holds.concat());
    let hold = name("h1");
    let payment = payment("a", "b", 100);
    bank.apply(instruct("2", AssetAction::Post { hold, payment }));

    let eur = bank.read(EUR);
    assert_eq!(row(&eur, "decimals issuer cap issued"), "2 client/mint - 20.00");
    let [_, guard] = asset::guards(&namespace("cash"), &name("EUR"), &euro()).unwrap();
    assert_eq!(eur["record_key"], hex::encode(guard.key()));
    assert_eq!(eur["definition"], hex::encode(codec::encode(&euro())));

    let a = format!("{EUR}/accounts/client%2Fa");
    let fields = "account owner label available held";
    assert_eq!(row(&bank.read(&a), fields), "client/a client a 6.50 0.00");
    let then = bank.read(&format!("{a}?at={}", text(&held["height"])));
    assert_eq!(row(&then, "available held height"), format!("4.50 3.00 {}", text(&held["height"])));
    check_proof(&bank, &then, (450, 300));

    let holds = |query: &str| rows(&bank.read(&format!("{EUR}/holds?{query}"))["holds"], "id from to amount");
    assert_eq!(holds(""), ["h2 client/b client/a 0.05", "h3 client/mint client/b 0.07"]);
    assert_eq!(holds("account=client/a"), ["h2 client/b client/a 0.05"]);
    assert_eq!(holds(&format!("at={}", text(&held["height"]))).len(), 3);
    assert!(holds("owner=development").is_empty());

    let statement = format!("{a}/statement?limit=2");
    let fields = "id kind counterparty hold amount held_change available held balance";
    let postings = pages(&bank, &statement, "postings", fields, || {
        bank.apply(pay("3", "a", "b", 1));
    });
    let expected = [
        "issue a transfer client/mint - 10.00 0.00 10.00 0.00 10.00",
        "1 transfer client/b - -2.50 0.00 7.50 0.00 7.50",
        "h1 hold client/b - 0.00 3.00 4.50 3.00 7.50",
        "2 post client/b h1 -1.00 -3.00 6.50 0.00 6.50",
    ];
    assert_eq!(postings.concat(), expected);
    let accounts = format!("{EUR}/accounts?limit=1");
    let accounts = pages(&bank, &accounts, "accounts", "label available", || {
        bank.apply(pay("4", "a", "b", 1));
    });
    assert_eq!(accounts, [["a 6.49"], ["b 13.46"], ["mint -20.07"]]);

    let stored = bank.read("/v1/instructions/cash/client/1");
    let transaction = bank.read(&format!("/v1/transactions/{}", text(&paid["id"])));
    let origin = row(&transaction, "id time");
    assert_eq!(row(&stored, "kind amount transaction time"), format!("transfer 2.50 {origin}"));
    assert_eq!(row(&bank.read(&statement)["postings"][1], "transaction time"), origin);
    let Operation::Put { value, .. } = &pay("1", "a", "b", 250)[0] else { unreachable!() };
    assert_eq!(stored["value"], hex::encode(value));
    check_errors(&bank);
}

/// Checks that the proof route proves the balance of an account response.
fn check_proof(bank: &Bank, account: &Value, expected: (i128, i128)) {
    let key = hex::decode(text(&account["record_key"])).unwrap();
    let key: Vec<String> = key.iter().map(|byte| format!("%{byte:02x}")).collect();
    let path = format!("/v1/proof/cash.balance/{}?at={}", key.concat(), text(&account["height"]));
    let proof = std::iter::repeat_with(|| bank.get(&path)).take(60).find(|response| response.status != 409);
    let proof = StateProof::decode(&proof.unwrap().body).unwrap();
    let proven = proof.verify(&bank.served.network.genesis.block(), &Default::default()).unwrap();
    let balance: Balance = asset::decode(&proven.entries[0].value).unwrap();
    assert_eq!((balance.available, balance.held), expected);
}

fn check_errors(bank: &Bank) {
    let not_found = [
        "assets/cash/USD",
        "assets/cash/EUR?at=1",
        "assets/cash/USD/accounts",
        "assets/cash/USD/holds",
        "assets/cash/EUR/accounts/client",
        "assets/cash/EUR/accounts/client/statement",
        "instructions/cash/client/unused",
    ];
    let wrong_policy =
        ["assets/default", "assets/cash.balance/EUR", "owners/cash/key", "events?namespace=default&asset=EUR"];
    let too_long = format!("assets/cash/{}", "x".repeat(65));
    let invalid = [
        too_long.as_str(),
        "assets",
        "assets/cash/%ff",
        "assets/cash?at=99999",
        "assets/cash/EUR?at=99999",
        "assets/cash/EUR/accounts/org:x",
        "assets/cash/EUR/accounts?owner=",
        "assets/cash/EUR/holds?after=x",
        "events?account=client",
    ];
    let cases =
        [(&not_found[..], 404, "not_found"), (&wrong_policy, 404, "wrong_policy"), (&invalid, 400, "invalid_request")];
    for (paths, status, code) in cases {
        for path in paths {
            bank.get(&format!("/v1/{path}")).refused(status, code);
        }
    }
}

#[test]
fn any_name_can_be_reached_and_a_filter_reads_a_bounded_part() {
    let bank = Bank::start(|_| {}).open();
    let capped = AssetDefinition { cap: Amount::new(500).ok(), ..euro() };
    for (asset, segment) in [(".", "=."), ("..", "=.."), ("=.", "%3D."), ("a/b?\n", "a%2Fb%3F%0A")] {
        bank.apply(vec![on(asset, asset, AssetAction::Define(capped.clone()))]);
        let found = bank.read(&format!("/v1/assets/cash/{segment}"));
        assert_eq!(row(&found, "asset cap issued"), format!("{asset} 5.00 0.00"));
        assert_eq!(bank.read(&format!("/v1/instructions/cash/client/{segment}"))["id"], asset);
    }
    let assets = pages(&bank, "/v1/assets/cash?limit=3", "assets", "asset", || {});
    assert_eq!(assets, [&[".", "..", "=."][..], &["EUR", "a/b?\n"]]);

    // The organisation's account sorts after the members' accounts, which fill more than one request's share.
    let open = |number| on("..", &format!("o{number}"), AssetAction::Open(account(&format!("x/{number}"))));
    bank.apply((0..1024).map(open).collect());
    let owner = Owner::Organisation(name("development"));
    let asset = name("EUR");
    let mut id = instruction_id("open");
    id.owner = owner.clone();
    let action = AssetAction::Open(Account { owner: owner.clone(), label: None });
    bank.apply(vec![Instruction { asset, action }.to_put(&namespace("cash"), &id)]);
    let accounts = |query| pages(&bank, &format!("{EUR}/accounts?{query}"), "accounts", "account", || {});
    assert_eq!(accounts("limit=10"), [&["client/a", "client/b", "client/mint"][..], &["development"]]);
    assert_eq!(accounts("owner=organisation:development"), [["development"]]);
    assert_eq!(bank.read("/v1/assets/cash/=../accounts/client%2Fx%2F7")["label"], "x/7");

    let search = |query: &str| {
        let found = bank.read(&format!("/v1/assets?{query}"));
        let names = [rows(&found["assets"], "asset"), rows(&found["accounts"], "account asset")];
        (names.concat().join(", "), found["more"] == true)
    };
    assert_eq!(search("name=EUR"), ("EUR".to_owned(), false));
    assert_eq!(search("name=client/a&limit=1"), ("client/a EUR".to_owned(), false));
    assert_eq!(search("name=client&limit=2"), ("client/a EUR, client/b EUR".to_owned(), true));
    assert_eq!(search("name=%ff"), (String::new(), false));

    bank.runtime.block_on(bank.governor.add_namespace("land", Policy::Owned));
    let owners = namespace("land.owner");
    let claimed = bank.apply(Owner::Member(name("client")).claim(&owners, b"..").into());
    bank.apply([owner.hand_over(&owners, b".."), owner.claim(&owners, b"a/b")].concat());
    let owner_of = |key: &str| row(&bank.read(&format!("/v1/owners/land/{key}")), "key owner");
    assert_eq!(owner_of("=.."), ".. development");
    assert_eq!(owner_of(&format!("=..?at={}", text(&claimed["height"]))), ".. client");
    assert_eq!(owner_of("a/b"), "a/b development");
    bank.get("/v1/owners/land/free").refused(404, "not_found");
}

#[test]
fn an_upgrade_that_a_node_is_not_ready_for_is_refused_and_not_left_pending() {
    let mut served = super::Served::start(3, |_| {});
    served.network.stop(2);
    let governor = Governor::new(&served.network, served.network.client());
    let upgrade = governor.sign(vec![governor.upgrade(Level::POLICIES)]);
    let kind = [("Content-Type", "application/octet-stream")];
    let problem = http::request(served.address, "POST /v1/transactions", &kind, upgrade.bytes()).unwrap().expect(409);
    assert_eq!(problem["code"], "nodes_not_ready");
    assert!(text(&problem["detail"]).ends_with("(start or remove): node3"), "{problem}");
}
