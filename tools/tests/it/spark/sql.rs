//! The queries in `tools/sql/spark`, compared with the state that executing the chain gives.

use std::path::Path;

use quipu_ledger::asset::{self, Amount, Balance, RecordKey};
use quipu_ledger::policy::Owner;
use quipu_ledger::result::Outcome;
use serde_json::{Value, json};

use super::harness::Session;
use crate::audit::cases::{pay, story, write_archive};
use crate::fixture::{delete, put};
use crate::generated::chain::ExportedChain;
use crate::generated::names::{ALICE, BOB, put_bytes};
use crate::run::network::Network;
use crate::run::quipu;

/// Spark would read this name as a pattern.
const TABLES: &str = "the [tables] 100%";

pub(super) fn reads_rows_from_every_table(session: &mut Session) {
    let network = Network::up(1);
    network.ok("tx put key value");
    crate::parquet::move_money(&network);
    network.ok("export node1 --format parquet --out tables");
    let counts = session.ask(&json!({"tables": network.path("tables")}));
    let mut names = quipu_testkit::files::names(network.path("tables")).into_iter();
    assert!(names.all(|name| name.starts_with(['_', '.']) || counts[&name].as_u64() > Some(0)), "{counts}");
}

pub(super) fn answers_as_the_state_does(session: &mut Session, dir: &Path) {
    let mut earlier = None;
    let chain = story(2, |chain| {
        write_documents(chain);
        pay_the_maximum_back_and_forth(chain);
        let time = i64::try_from(chain.blocks.last().unwrap().header().time.0).unwrap();
        earlier = Some((jiff::Timestamp::from_millisecond(time).unwrap(), state(chain, "later")));
        chain.send([(BOB, put("later", "b", "changed")), (BOB, delete("later", "c"))]);
    });
    let blocks = chain.blocks.len();
    let balances = balances(&chain);
    let states = ["later", "deeds"].map(|namespace| (namespace, state(&chain, namespace)));
    let outcomes = Vec::from_iter(chain.results.iter().flat_map(|(_, outcomes)| outcomes.clone()));
    write_archive(chain, &dir.join("for-sql"));
    quipu(dir, &["export", "for-sql", "--format", "parquet", "--out", TABLES]).expect(0);

    let counts = session.ask(&json!({"tables": TABLES}));
    assert_eq!(counts["blocks"], blocks + 1);

    let mut query = |name: &str, args: Value, columns: &[&str]| {
        let rows = super::shards::query(session, name, &args);
        let pick = |row: &Value| columns.iter().map(|column| row[column].clone()).collect::<Value>();
        Vec::from_iter(rows.iter().map(pick))
    };
    let entry = ["key", "value", "height", "position"];
    for (namespace, expected) in states {
        assert_eq!(query("current_state", json!({"namespace": namespace}), &entry), expected);
    }
    let (time, expected) = earlier.unwrap();
    let args = json!({"namespace": "later", "time": time.to_string()});
    assert_eq!(query("state_as_of", args, &entry), expected);

    let args = json!({"namespace": "later", "path": "$.section", "value": "net"});
    assert_eq!(query("json_field", args, &["key_text"]), [json!(["a"])]);

    let args = json!({"namespace": "later", "key": "c"});
    let history = query("key_history", args, &["member", "organisation", "deleted", "value_text"]);
    let written = json!(["alice", "org-0", false, r#"{"section": "net"}"#]);
    assert_eq!(history, [written, json!(["bob", "org-1", true, null])]);

    let activity = query("activity_by_organisation", json!({}), &["transactions", "applied"]);
    let sum = |column: usize| json!(activity.iter().map(|row| row[column].as_u64().unwrap()).sum::<u64>());
    assert_eq!(sum(0), outcomes.len());
    assert_eq!(sum(1), outcomes.iter().filter(|outcome| **outcome == Outcome::Applied).count());

    let mut rows = query("trial_balance", json!({}), &["asset", "account_id", "available", "held"]);
    rows.sort_by_key(Value::to_string);
    assert_eq!(rows, balances);
}

fn write_documents(chain: &mut ExportedChain) {
    let documents: [(&[u8], &[u8]); 8] = [
        (b"a", br#"{"section": "net"}"#),
        (b"b", br#"{"section": "net"}"#),
        (b"c", br#"{"section": "net"}"#),
        (b"d", br#"{"section": "web"}"#),
        (b"e", b"net, and not JSON"),
        (b"f", b"{'section': 'net'}"),
        (b"g", br#"{"section": "net"} and more"#),
        (b"\xff", b"\xfe\x00"),
    ];
    chain.send(documents.map(|(key, value)| (ALICE, put_bytes("later", key, value))));
}

/// The sum of either side's payments has more than 38 digits.
fn pay_the_maximum_back_and_forth(chain: &mut ExportedChain) {
    let units = Amount::MAX.units().unsigned_abs() - 10;
    let mut payments = Vec::new();
    for round in 0..4 {
        payments.push((ALICE, pay(&format!("there-{round}"), "alice", "bob", units)));
        payments.push((BOB, pay(&format!("back-{round}"), "bob", "alice", units)));
    }
    payments.pop();
    assert_eq!(chain.send(payments), [Outcome::Applied; 7]);
}

/// The key, value and version of each entry of a namespace, in the order of the keys.
fn state(chain: &ExportedChain, namespace: &str) -> Vec<Value> {
    let entries = chain.maps.state.iter().filter(|(key, _)| key.namespace() == namespace);
    let rows = Vec::from_iter(entries.map(|(key, stored)| {
        let height = stored.version.height.get();
        let position = stored.version.position;
        json!([hex::encode(key.key()), hex::encode(&stored.value), height, position])
    }));
    assert!(!rows.is_empty(), "{namespace}");
    rows
}

/// The balances that the ledger has computed in `cash`.
fn balances(chain: &ExportedChain) -> Vec<Value> {
    let records = chain.maps.state.iter().filter(|(key, _)| key.namespace() == "cash.balance");
    let mut rows = Vec::from_iter(records.filter_map(|(key, stored)| {
        let RecordKey::Account(account, asset) = asset::decode(key.key()).unwrap() else {
            return None;
        };
        let owner = match &account.owner {
            Owner::Member(name) => format!("member:{}", name.as_str()),
            Owner::Organisation(name) => format!("organisation:{}", name.as_str()),
        };
        let id = account.label.map_or(owner.clone(), |label| format!("{owner}/{}", label.as_str()));
        let Balance { available, held, .. } = asset::decode(&stored.value).unwrap();
        Some(json!([asset.as_str(), id, available.to_string(), held.to_string()]))
    }));
    rows.sort_by_key(Value::to_string);
    rows
}
