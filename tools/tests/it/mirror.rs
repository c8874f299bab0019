//! `quipu mirror` with real nodes, on SQLite and on PostgreSQL. This file tests what users do with a healthy mirror.

mod compare;
mod credentials;
mod database;
mod faults;
mod one_liar;
mod shards;
mod sources;

use quipu_testkit::{Process, http, wait_for};
use rustix::process::Signal;
use serde_json::json;

use self::database::Database;
use crate::generated::names::put_bytes;
use crate::load::connect;
use crate::parquet::duckdb::select;
use crate::parquet::{apply, move_money, write_keys};
use crate::run::daemon::free_address;
use crate::run::network::Network;
use crate::run::number;
use crate::small_disk::SmallDisk;

const INJECTION: &str = "Q\"; DROP TABLE state; --'$$\\{}?é";
const LARGEST_AMOUNT: &str = "99999999999999999999999999999999999999";

/// Writes a key, and returns the height of its block.
#[track_caller]
fn put(network: &Network, key: &str) -> u64 {
    number(&network.ok(&format!("tx put {key} value --timeout 120s"))["height"])
}

/// Writes a key, and reads it from each database as an application does: after waiting for the height of its write.
#[track_caller]
fn put_and_read_back(network: &Network, databases: &[Database], key: &str) {
    let height = put(network, key);
    for database in databases {
        database.wait_for_height(height);
        assert_eq!(database.count(&format!("state WHERE key_text = '{key}'")), 1);
    }
}

#[test]
fn both_databases_give_the_answers_of_a_real_node() {
    quipu_testkit::needs_quiet("it expects a second run to find nothing new");
    let network = Network::up(1);
    let other = Network::up(1);
    let databases = Database::both(&network, INJECTION);
    for database in &databases {
        assert_eq!(database.catch_up(&network, "")[0]["added_transactions"], "0");
        database.sql("CREATE INDEX by_colour ON state ((value_json ->> 'colour'))");
        database.sql("CREATE VIEW red AS SELECT key_text FROM state WHERE value_json ->> 'colour' = 'red'");
        database.sql("CREATE TABLE notes AS SELECT 'mine' AS note");
    }
    // These also change the members, and raise the protocol level.
    write_keys(&network);
    move_money(&network);
    write_extremes(&network);
    for database in &databases {
        let added = number(&database.catch_up(&network, "")[0]["added_transactions"]);
        assert_eq!(added, database.count("transactions"));
        assert_eq!(database.catch_up(&network, "")[0]["added_transactions"], "0");
        check_extremes(database);
        assert_eq!(database.sql("SELECT * FROM red, notes"), "it's é|mine");
        database.sql("DROP INDEX by_colour");
        wrong_targets_are_left_alone(&network, &other, database);
    }
    compare::everything(&network, &databases);
    credentials::check(&network, &databases);
    following_reports_its_lag_and_ends_on_a_signal(&network, &databases);
}

/// Values that are text, with whether each belongs in `value_json`.
fn json_cases() -> Vec<(String, bool)> {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let limits = [
        (r#""\\u0000""#.into(), r#""\u0000""#.into()),
        (r#""\ud83d\ude00""#.into(), r#""\ud83d""#.into()),
        (nested(100), nested(101)),
        ("9".repeat(1000), "9".repeat(1001)),
        ("1e1000".into(), "1e1001".into()),
        ("1e-1000".into(), "1e-1001".into()),
        // A transaction has at most 256 KiB, including its signature and its other fields.
        (json!("x".repeat(256 * 1024 - 200)).to_string(), INJECTION.into()),
    ];
    let cases = limits.map(|(within, beyond)| [(within, true), (beyond, false)]);
    cases.concat()
}

fn write_extremes(network: &Network) {
    let put = |key: &str, value: &str| json!({"op": "put", "key": key, "value": value});
    let cases = json_cases().into_iter().enumerate();
    let puts = cases.map(|(index, (value, _))| put(&format!("json/{index:02}"), &value));
    for put in puts.chain([put("nul\0", "1\0"), put(INJECTION, "\\.\n")]) {
        apply(network, 0, "client", &json!([put]));
    }
    for line in [
        "define MAX --decimals 0",
        "open client/vault --asset MAX",
        &format!("issue {LARGEST_AMOUNT} --to client/vault --asset MAX"),
    ] {
        network.ok(&format!("asset {line} --namespace cash"));
    }
}

fn check_extremes(database: &Database) {
    let rows = database.rows("state WHERE key_text LIKE 'json/%' ORDER BY key");
    assert_eq!(rows.len(), json_cases().len());
    for (row, (value, is_json)) in rows.iter().zip(json_cases()) {
        assert!(row["value_text"] == value, "{}", row["key"]);
        assert_eq!(!row["value_json"].is_null(), is_json, "{}", row["key"]);
    }
    let binary = database.rows("state WHERE namespace = 'default' AND key_text IS NULL ORDER BY key");
    assert_eq!(
        select(&binary, "key value value_text value_json"),
        json!([[{"hex": "00ff"}, {"hex": "c328"}, null, null], ["nul\0", "1\0", null, null]])
    );
    assert_eq!(
        database.sql("SELECT account, counterparty, amount FROM payments WHERE asset = 'MAX'"),
        format!("client/vault|client|{LARGEST_AMOUNT}")
    );
}

fn wrong_targets_are_left_alone(network: &Network, other: &Network, database: &Database) {
    let position = database.rows("quipu_mirror");
    for options in ["", "--follow"] {
        assert_eq!(database.run(other, options).expect(1).error().0, "other_network");
    }
    database.sql("UPDATE quipu_mirror SET schema_version = schema_version + 1");
    assert_eq!(database.run(network, "--follow").expect(7).error().0, "upgrade_needed");
    database.sql("UPDATE quipu_mirror SET schema_version = schema_version - 1");
    assert_eq!(database.rows("quipu_mirror"), position);

    let taken = database.sibling("public");
    taken.sql("CREATE TABLE accounts AS SELECT 'mine' AS note");
    assert_eq!(taken.run(network, "--follow").expect(1).error().0, "not_mirror");
    assert_eq!(taken.sql("SELECT * FROM accounts"), "mine");
}

/// Waits until the mirror's metric `quipu_mirror_NAME` satisfies `condition`.
#[track_caller]
fn wait_for_metric(address: &str, name: &str, condition: impl Fn(f64) -> bool) {
    let series = format!("quipu_mirror_{name}{{ledger=\"development\"}} ");
    wait_for(&format!("{series}is as expected"), || {
        let page = http::get(address, "/metrics").text();
        let value = page.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok());
        value.filter(|value| condition(*value)).ok_or(page)
    });
}

fn following_reports_its_lag_and_ends_on_a_signal(network: &Network, databases: &[Database]) {
    let mirrors = Vec::from_iter(databases.iter().map(|database| {
        let address = free_address();
        (database.follow(network, &format!("--metrics {address}")), address)
    }));
    network.ok(r#"tx put omitted "\u0000""#);
    put_and_read_back(network, databases, "followed");
    for ((mirror, address), database) in mirrors.iter().zip(databases) {
        mirror.wait_for_log("lag_seconds");
        mirror.signal(Signal::HUP);
        mirror.wait_for_log("SIGHUP is ignored");
        wait_for_metric(address, "height", |height| Some(height) == database.height().map(|own| own as f64));
        wait_for_metric(address, "transactions_total", |count| count == 2.0);
        wait_for_metric(address, "json_omissions_total", |count| count == 1.0);
        mirror.wait_for_log("json_omissions");
        wait_for_metric(address, "lag_blocks", |blocks| blocks == 0.0);
        mirror.stop();
    }
}

#[test]
fn a_full_disk_is_outlasted_with_growing_pauses() {
    let network = Network::up(1);
    let address = free_address();
    let Some(_disk) = SmallDisk::mount(network.path("disk"), 8) else {
        return;
    };
    let command = network.command(&["mirror", "disk/db", "--follow", "--metrics", &address]);
    let mirror = Process::spawn(command, &network.path("mirror.log"));
    mirror.wait_for_log("lag_seconds");
    let started = std::time::Instant::now();
    std::fs::write(network.path("disk/ballast"), vec![1; 8 << 20]).unwrap_err();
    let height = put(&network, "later");
    wait_for_metric(&address, "database_errors_total", |count| count >= 6.0);
    assert!(started.elapsed().as_secs() >= 7, "the pauses have not doubled");
    std::fs::remove_file(network.path("disk/ballast")).unwrap();
    wait_for_metric(&address, "height", |mirrored| mirrored >= height as f64);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn memory_does_not_grow_with_the_chain() {
        // Enough to fill the mirror's buffers.
        const ROUND_KIB: u64 = 200_000;
        let network = Network::up(1);
        let databases = Database::both(&network, "quipu");
        let peaks_after = |name: &str, rounds: u64| {
            quipu_client::transport::runtime().unwrap().block_on(async {
                let (_, writer) = connect(&network.path("genesis.toml"), &network.path("client.key"));
                for row in 0..rounds * ROUND_KIB / 200 {
                    let put = put_bytes("default", format!("{name}{row}").as_bytes(), &[b'x'; 200 * 1024]);
                    writer.apply(&[put]).await.unwrap();
                }
            });
            let height = put(&network, "last");
            Vec::from_iter(databases.iter().map(|database| {
                let fresh = database.sibling(name);
                let mirror = fresh.follow(&network, "");
                (1..=4).for_each(|quarter| fresh.wait_for_height(height * quarter / 4));
                let process = procfs::process::Process::new(mirror.id().try_into().unwrap());
                process.unwrap().status().unwrap().vmhwm.unwrap()
            }))
        };
        for (short, long) in peaks_after("short", 1).into_iter().zip(peaks_after("long", 2)) {
            println!("peak memory: {short} KiB, and {long} KiB for a chain of three times the size");
            assert!(long < short + ROUND_KIB);
        }
    }
}
