//! Two linked development networks, `bonds` and `cash`, on which Alice has 10 bonds and Bob has 100 euros.

use std::process::Command;

use serde_json::{Value, json};

use crate::run::network::{self, Network};
use crate::run::{CommandOutput, said, text, words};

pub(super) const LEDGERS: [&str; 2] = ["bonds", "cash"];

pub(super) struct Market(Network);

impl Market {
    pub(super) fn unlinked(nodes: u32) -> Self {
        let market = Self(Network::none());
        let keys =
            ["alice", "bob"].map(|name| (name, text(&market.0.ok(&format!("key generate {name}.key"))["public"])));
        std::thread::scope(|scope| {
            for (ledger, owner, amount) in [("bonds", "alice", 10), ("cash", "bob", 100)] {
                let market = &market;
                let keys = &keys;
                scope.spawn(move || {
                    network::create(&market.0.path(ledger), nodes);
                    market.ok(ledger, "network up --detach");
                    market.ok(ledger, "namespace add assets --policy assets --writers everyone");
                    market.ok(ledger, &format!("asset define {ledger} --decimals 0 --namespace assets"));
                    let asset = format!("--asset {ledger} --namespace assets");
                    for (name, key) in keys {
                        market.ok(ledger, &format!("member add {name} {key} --role writer"));
                        market.ok(ledger, &format!("asset open {name} {asset} --key {name}.key"));
                    }
                    market.ok(ledger, &format!("asset issue {amount} --to {owner} {asset}"));
                });
            }
        });
        market
    }

    pub(super) fn linked(nodes: u32) -> Self {
        let market = Self::unlinked(nodes);
        market.ok("bonds", "link add cash --both");
        market
    }

    pub(super) fn command(&self, ledger: &str, line: &str) -> Command {
        self.0.command(&words(&format!("--network {ledger} {line}")))
    }

    pub(super) fn run(&self, ledger: &str, line: &str) -> CommandOutput {
        said(&mut self.command(ledger, line))
    }

    #[track_caller]
    pub(super) fn ok(&self, ledger: &str, line: &str) -> Value {
        self.run(ledger, line).expect(0).json()
    }

    pub(super) fn write(&self, name: &str, content: &impl ToString) {
        self.0.write(name, content.to_string());
    }

    /// Writes `NAME.intent`, in which Alice sells a bond to Bob. `bonds` is its home. Returns its id.
    pub(super) fn draft(&self, name: &str, price: u32, deadline: &str) -> String {
        for (ledger, amount, to) in [("bonds", 1, "bob"), ("cash", price, "alice")] {
            let amount = amount.to_string();
            let transfer = json!({"op": "transfer", "asset": ledger, "amount": amount, "to": to, "id": name});
            self.write(&format!("{ledger}.json"), &json!([transfer]));
        }
        let legs = "--leg bonds alice bonds.json --leg cash bob cash.json --namespace assets";
        text(&self.ok("bonds", &format!("intent new {name}.intent {legs} --deadline {deadline}"))["id"])
    }

    /// Like [`Self::draft`], with both signatures.
    pub(super) fn trade(&self, name: &str, price: u32, deadline: &str) -> String {
        let id = self.draft(name, price, deadline);
        for signer in ["alice", "bob"] {
            self.ok("bonds", &format!("intent sign {name}.intent --key {signer}.key"));
        }
        id
    }

    /// Bob's bonds and Alice's euros, after checking that the other owner has the rest.
    #[track_caller]
    pub(super) fn traded(&self) -> (u32, u32) {
        let balance = |ledger, owner| {
            let found = self.ok(ledger, &format!("asset balance {owner} --asset {ledger} --namespace assets"));
            text(&found["available"]).parse::<u32>().unwrap()
        };
        let traded = (balance("bonds", "bob"), balance("cash", "alice"));
        assert_eq!((traded.0 + balance("bonds", "alice"), traded.1 + balance("cash", "bob")), (10, 100));
        traded
    }

    /// The number of intents in doubt on `bonds` and on `cash`.
    pub(super) fn in_doubt(&self) -> [usize; 2] {
        LEDGERS.map(|ledger| self.ok(ledger, "intent list")["intents"].as_array().unwrap().len())
    }

    /// Stops both ledgers, and verifies the copies of `node` together.
    pub(super) fn verify(&self, node: &str) -> CommandOutput {
        for ledger in LEDGERS {
            self.ok(ledger, "network down");
        }
        self.run(
            "bonds",
            &format!("verify bonds/{node} --genesis bonds/genesis.toml --linked cash/{node} cash/genesis.toml"),
        )
    }
}
