//! The recipes in `docs/rules.md` pass their own tests, with most of their budgets to spare. They and those in
//! `docs/recipes.md` are safe to copy.

use std::fs;

use serde_json::{Value, json};

use crate::packages::source;
use crate::rules::refused_by;
use crate::run::network::Network;
use crate::run::{CommandOutput, assert_has};

/// The recipes of `docs/rules.md`. The last is for an assets namespace.
fn short_recipes() -> Vec<String> {
    let page = fs::read_to_string(source("docs/rules.md")).unwrap();
    let blocks = page.split("```toml\n").skip(1);
    let recipes = Vec::from_iter(blocks.map(|block| block.split_once("```").unwrap().0.to_owned()));
    assert_eq!(recipes.len(), 6);
    recipes
}

#[test]
fn each_recipe_accepts_and_refuses_within_a_quarter_of_its_budget() {
    let mut recipes = short_recipes();
    // The page says that they can be joined.
    recipes.push(recipes[..5].concat());
    let offline = Network::none();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("recipe.toml");
    for recipe in recipes {
        fs::write(&file, &recipe).unwrap();
        let report = offline.quipu(&["rules", "test", file.to_str().unwrap()]).expect(0).json();
        let tests = report["tests"].as_array().unwrap();
        let passes = tests.iter().filter(|test| test["result"] == "pass").count();
        assert!(0 < passes && passes < tests.len(), "{report}");
        for test in tests {
            let [steps, budget] = ["steps", "budget"].map(|name| test[name].as_str().unwrap().parse::<u64>().unwrap());
            assert!(0 < steps && steps <= budget / 4, "{test}");
        }
    }
}

/// Each text that `docs/recipes.md` writes or appends to `NAME.toml`.
fn parts(name: &str) -> Vec<String> {
    let page = fs::read_to_string(source("docs/recipes.md")).unwrap();
    let start = format!("> {name}.toml <<'EOF'\n");
    let blocks = page.split(&start).skip(1).map(|rest| rest.split_once("> EOF\n").unwrap().0);
    Vec::from_iter(blocks.map(|block| String::from_iter(block.lines().map(|line| format!("{}\n", &line[2..])))))
}

/// A network with the further member `bob`, and these namespaces. Each name may be followed by options.
fn network_with(namespaces: &[&str]) -> Network {
    let network = Network::up(1);
    network.ok_all(&["key generate bob.key", "member add bob bob.key --role writer"]);
    for namespace in namespaces {
        network.ok(&format!("namespace add {namespace} --writers everyone"));
    }
    network
}

/// Installs rules in which `rules check` finds no serious hazard.
#[track_caller]
fn install(network: &Network, namespace: &str, rules: &str) {
    network.write("rules.toml", rules);
    network.ok(&format!("rules check rules.toml --namespace {namespace}"));
    network.ok(&format!("rules set rules.toml --namespace {namespace}"));
}

/// Asserts that `rules check` fails with `options` and only warns without them, and that the commands that install the
/// rules warn, each with `part`.
#[track_caller]
fn assert_caught(network: &Network, namespace: &str, rules: &str, part: &str, options: &str) {
    network.write("rules.toml", rules);
    if !options.is_empty() {
        assert_has(
            &network.ok(&format!("rules check rules.toml --namespace {namespace}"))["warnings"].to_string(),
            part,
        );
    }
    let check = |file: &str| {
        network.run(&format!("rules check{file} --namespace {namespace}{options}")).fails(1, "unsafe_rules")
    };
    assert_has(&check(" rules.toml"), part);
    let set = format!("rules set rules.toml --namespace {namespace}");
    let sign = format!("{set} --sign copy.request");
    // The last command finds the rules installed.
    for line in [sign.as_str(), "request send copy.request", set.as_str()] {
        assert_has(&network.ok(line)["warnings"].to_string(), part);
    }
    fs::remove_file(network.path("copy.request")).unwrap();
    assert_has(&check(""), part);
}

fn put(namespace: &str, key: &str, value: &Value) -> Value {
    json!({"op": "put", "namespace": namespace, "key": key, "value": value.to_string()})
}

fn apply(network: &Network, member: &str, operations: &[&Value]) -> CommandOutput {
    network.write("tx.json", json!(operations).to_string());
    network.run(&format!("tx apply tx.json --key {member}.key"))
}

/// Defines EUR, and gives 9,000 to `bob`.
fn fund(network: &Network, namespace: &str) {
    let asset = format!("--asset EUR --namespace {namespace}");
    network.ok(&format!("asset define EUR --decimals 2 --namespace {namespace}"));
    network.ok(&format!("asset open {asset} --key bob.key"));
    network.ok(&format!("asset issue 9000 --to bob {asset}"));
}

#[test]
fn the_short_recipes_need_no_change_for_a_second_namespace() {
    let network = network_with(&["orders", "tenders", "one", "two", "cash --policy assets", "bank --policy assets"]);
    let recipes = short_recipes();
    let with_allowances = format!("{}{}", parts("cash")[0], recipes[5]);
    for (plain, assets) in [("one", "cash"), ("two", "bank")] {
        install(&network, plain, &recipes[..5].concat());
        install(&network, assets, &with_allowances);
    }

    network.ok("member set-roles client writer treasurer");
    fund(&network, "bank");
    let asset = "--asset EUR --namespace bank";
    network.ok(&format!("asset allow 9000 --spender client --deadline 1d {asset} --key bob.key"));
    let draw = |amount: &str| network.run(&format!("asset draw {amount} --from bob --to client {asset}"));
    refused_by(draw("1000.01"), "payment-limit");
    draw("1000").expect(0);
    let (rules, _) = with_allowances.split_once("[[test]]").unwrap();
    assert_caught(&network, "bank", &rules.replace("!has(new.spender) && ", ""), "in a draw", " --strict");
}

#[test]
fn a_copy_of_the_coins_cannot_mint_unnoticed() {
    let _writes = quipu_testkit::beside_writes();
    let network = network_with(&["gold"]);
    let coins = parts("coins").concat();
    assert_caught(&network, "gold", &coins, "writes only 'gold'", "");
    network.ok("namespace add coins --writers everyone");
    install(&network, "coins", &coins);
    network.write("none.toml", "[rule]");
    network.ok("rules set none.toml --namespace gold");
    assert_caught(&network, "gold", &coins, "writes only 'gold'", "");

    install(&network, "gold", &coins.replace("'coins'", "'gold'"));
    for namespace in ["coins", "gold"] {
        let coin = put(namespace, "a", &json!({"owner": "bob", "amount": 1_000_000}));
        refused_by(apply(&network, "bob", &[&coin]), "balanced");
        apply(&network, "client", &[&coin]).expect(0);
    }
}

#[test]
fn a_copy_of_the_auction_has_its_own_bids() {
    let network = network_with(&["sale"]);
    let auction = parts("auction").concat();
    assert_caught(&network, "sale", &auction, "'sale' in place of 'auction'", "");
    network.ok("namespace add auction --writers everyone");
    install(&network, "auction", &auction);
    let half_edited = auction.replacen("'auction'", "'sale'", 1);
    assert_caught(&network, "sale", &half_edited, "'sale' in place of 'auction'", "");
    install(&network, "sale", &auction.replace("'auction'", "'sale'"));

    let lot = |namespace: &str, closes: u64, winner: &str, price: u64| {
        let lot = json!({"seller": "client", "item": "vase", "ends": 9_000_000_000_000_u64, "closes": closes,
            "winner": winner, "price": price, "salt": "s"});
        put(namespace, "lot/1", &lot)
    };
    let [first, second] = ["auction", "sale"].map(|namespace| lot(namespace, 8_000_000_000_000, "", 100));
    apply(&network, "client", &[&first, &second]).expect(0);
    let hash = network.quipu(&["rules", "eval", "sha256('lot/1 bob 800 s')"]).expect(0).json()["value"].clone();
    apply(&network, "bob", &[&put("auction", "bid/1/bob", &json!({"hash": hash}))]).expect(0);
    apply(&network, "client", &[&lot("auction", 0, "", 100), &lot("sale", 0, "", 100)]).expect(0);
    refused_by(apply(&network, "bob", &[&lot("sale", 0, "bob", 800)]), "reveal");
    apply(&network, "bob", &[&lot("auction", 0, "bob", 800)]).expect(0);
}

#[test]
fn one_delivery_releases_one_hold() {
    let _writes = quipu_testkit::beside_writes();
    let network = network_with(&["deliveries", "parcels", "cash --policy assets", "bank --policy assets"]);
    let rules = parts("cash")[..2].concat();
    install(&network, "bank", &rules);
    assert_caught(&network, "cash", &rules, "one record counts", " --strict");
    install(&network, "cash", &rules.replace("'deliveries'", "'parcels'"));

    network.ok("tx put member:bob/cod/1 signed --namespace deliveries");
    for namespace in ["cash", "bank"] {
        fund(&network, namespace);
        let hold = "asset hold 20 --to client --id cod/1 --deadline 1d --asset EUR --key bob.key";
        network.ok(&format!("{hold} --namespace {namespace}"));
    }
    network.ok("asset post cod/1 --namespace bank");
    refused_by(network.run("asset post cod/1 --namespace cash"), "delivered");
}

#[test]
fn one_payment_buys_one_paper_and_is_never_sent_alone() {
    let network = network_with(&["paper", "bills", "cash --policy assets"]);
    let paper = parts("paper").concat();
    install(&network, "bills", &paper);
    assert_caught(&network, "paper", &paper, "one payment counts in both", " --strict");
    install(&network, "bills", &paper.replace("paper/", "bills/"));
    install(&network, "paper", &paper);
    let guard = parts("cash").remove(2);
    let second_guard = guard.replace("with-sale", "with-bill").replace("paper", "bills");
    install(&network, "cash", &format!("{guard}{second_guard}"));
    fund(&network, "cash");

    let offer = |namespace: &str, owner: &str, sales: u64| {
        let value = json!({"issuer": "client", "terms": "90 days", "owner": owner, "price": 5000, "sales": sales});
        put(namespace, "p1", &value)
    };
    let pay = |namespace: &str| {
        let id = format!("{namespace}/p1/1");
        json!({"op": "transfer", "namespace": "cash", "asset": "EUR", "to": "client", "amount": "50", "id": id})
    };
    apply(&network, "client", &[&offer("paper", "client", 0), &offer("bills", "client", 0)]).expect(0);
    let [buy_paper, buy_bill] = ["paper", "bills"].map(|namespace| offer(namespace, "bob", 1));
    refused_by(apply(&network, "bob", &[&buy_paper, &buy_bill, &pay("paper")]), "trade");
    refused_by(apply(&network, "bob", &[&pay("paper")]), "with-sale");
    refused_by(apply(&network, "bob", &[&pay("bills")]), "with-bill");
    apply(&network, "bob", &[&buy_paper, &pay("paper")]).expect(0);
    apply(&network, "bob", &[&pay("bills"), &buy_bill]).expect(0);
}
