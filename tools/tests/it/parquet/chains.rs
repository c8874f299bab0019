//! The tables of generated chains, compared with the state that execution has computed.

use std::fs;
use std::path::Path;

use quipu_analytics::tables::{TableWriter, TablesError, TablesSummary};
use quipu_crypto::id::TimeMs;
use quipu_ledger::asset::{self, Account, Amount, AssetAction, AssetDefinition, Balance, Decimals, RecordKey};
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::membership::Grant;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Owner;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::result::Outcome;
use serde_json::{Value, json};

use super::duckdb::{DuckDb, select};
use crate::generated::chain::{ExportedChain, grant, instruct};
use crate::generated::names::{ALICE, BOB, CAROL, account, hold_action, member, name, payment, put_bytes};
use crate::generated::traffic::Traffic;
use crate::run::Rows as _;
use crate::run::text;

/// Writes the tables of a chain, or adds to them.
pub(super) fn write_tables(dir: &Path, blocks: &[RecordedBlock]) -> Result<TablesSummary, TablesError> {
    let mut writer = TableWriter::open(dir, blocks[0].block().header().network)?;
    for block in blocks.iter().skip(writer.next_height().get().try_into().unwrap()) {
        writer.push(block)?;
    }
    writer.finish()
}

pub(crate) fn bytes_json(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| json!({"hex": hex::encode(bytes)}), |text| json!(text))
}

/// Replaces the tables in `dir` with those of `chain`, and compares them with its state.
fn check(db: &mut DuckDb, dir: &Path, chain: &ExportedChain) {
    fs::remove_dir_all(dir).unwrap();
    write_tables(dir, &chain.recorded()).unwrap();
    let mut balances = Vec::new();
    let mut written = Vec::new();
    for (key, stored) in &chain.maps.state {
        let base = key.namespace().strip_suffix(".balance");
        if let (Some(base), Ok(RecordKey::Account(account, asset))) = (base, asset::decode(key.key())) {
            let Balance { available, held, .. } = asset::decode(&stored.value).unwrap();
            let amounts = [available, held, available + held].map(|units| units.to_string());
            let kind = if matches!(account.owner, Owner::Member(_)) { "member:" } else { "" };
            let id = format!("{kind}{account}");
            balances.push(json!([base, asset.as_str(), id, amounts[0], amounts[1], amounts[2]]));
        }
        let is_policy = key.namespace() == SYSTEM_NAMESPACE && key.key().starts_with(b"policy/");
        if base.is_none() && !is_policy {
            let height = stored.version.height.to_string();
            let position = stored.version.position.to_string();
            let row = json!([bytes_json(key.key()), bytes_json(&stored.value), height, position]);
            written.push((key.namespace().to_owned(), row));
        }
    }
    written.sort_by(|a, b| a.0.cmp(&b.0));
    let mut found = Vec::new();
    for namespace in db.column("SELECT DISTINCT namespace FROM operations ORDER BY 1").rows() {
        let state = db.query("current_state", &json!({"namespace": namespace}));
        let rows = select(&state, "key value height position");
        found.extend(rows.rows().iter().map(|row| (text(namespace), row.clone())));
    }
    assert_eq!(found, written);
    balances.sort_by_key(|row| [0, 1, 2].map(|column| text(&row[column])));
    let found = db.query("trial_balance", &json!({}));
    assert_eq!(select(&found, "namespace asset account_id available held total"), json!(balances));

    let outcomes = chain.results.iter().flat_map(|(_, outcomes)| outcomes);
    let codes = outcomes.map(|outcome| match outcome {
        Outcome::Applied => "applied",
        Outcome::Failed(reason) => reason.code(),
    });
    let found = db.column("SELECT outcome FROM transactions ORDER BY height, position");
    assert_eq!(found, codes.collect::<Value>());
}

fn open_tables(dir: &Path) -> Option<DuckDb> {
    write_tables(dir, &ExportedChain::new(2, |_| ()).recorded()).unwrap();
    DuckDb::open(dir)
}

#[test]
fn the_state_and_the_balances_of_random_chains_follow_from_their_tables() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut db) = open_tables(dir.path()) else { return };
    for seed in (quipu_testkit::first_seed()..).take(quipu_testkit::by_tier(2, 30)) {
        let mut chain = ExportedChain::with_policies(if seed % 2 == 0 { 1 } else { 2 });
        let mut traffic = Traffic::new(seed);
        traffic.is_upgraded = true;
        traffic.fill(&mut chain, 60);
        chain.change_membership(|membership| membership.members.retain(|member| member.name != "carol"));
        traffic.fill(&mut chain, 20);
        println!("seed {seed}");
        check(&mut db, dir.path(), &chain);
    }
}

#[test]
fn extreme_amounts_lookalike_instructions_and_renamed_accounts_leave_the_balances_right() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut db) = open_tables(dir.path()) else { return };
    let mut chain = ExportedChain::new(2, |membership| grant(membership, "cash", &[Grant::Everyone]));
    let instruction = |sender, id: &str, action| {
        let owner = member(if sender == ALICE { "alice" } else { "bob" });
        (sender, instruct(owner, id, "EUR", action))
    };
    let transfer = |from, to, units| AssetAction::Transfer(payment(from, to, units));

    // Before its policy, the namespace holds ordinary data.
    let (_, lookalike) = instruction(ALICE, "early", transfer("alice", "bob", 5));
    let namespace = lookalike.namespace().clone();
    let key = lookalike.key().to_vec();
    let delete = Operation::Delete { namespace, key };
    let mut outcomes = chain.send([(ALICE, lookalike), (ALICE, delete)]);
    chain.change_membership(|membership| grant(membership, "cash", &[]));
    chain.send([(CAROL, chain.upgrade(1).to_put())]);
    chain.add_policies();

    let max = Amount::MAX.units().unsigned_abs();
    let issuer = account("alice");
    let decimals = Decimals::try_from(18).unwrap();
    let cap = Some(Amount::MAX);
    outcomes.extend(chain.send([
        instruction(ALICE, "define", AssetAction::Define(AssetDefinition { issuer, decimals, cap })),
        instruction(BOB, "open", AssetAction::Open(account("bob"))),
    ]));
    // The credits and the debits of each account sum to far more than 38 digits.
    for round in 0..3 {
        outcomes.extend(chain.send([
            instruction(ALICE, &format!("out-{round}"), transfer("alice", "bob", max)),
            instruction(BOB, &format!("back-{round}"), transfer("bob", "alice", max)),
        ]));
    }
    let held = payment("bob", "alice", max - 1);
    let deadline = TimeMs(u64::MAX);
    let owner = Owner::Organisation(name("org-1"));
    let label = Some(name("a/b"));
    let till = Account { owner, label };
    let mut to_till = payment("bob", "alice", 1);
    to_till.to = till.clone();
    outcomes.extend(chain.send([
        instruction(ALICE, "all", transfer("alice", "bob", max)),
        instruction(BOB, "hold", hold_action(held, deadline)),
        (BOB, instruct(till.owner.clone(), "open", "EUR", AssetAction::Open(till))),
    ]));
    // A member takes the organisation's name, which changes the short name of its account.
    chain.change_membership(|membership| {
        let carol = membership.members.iter_mut().find(|member| member.name == "carol");
        carol.unwrap().name = "org-1".to_owned();
    });
    outcomes.extend(chain.send([instruction(BOB, "till", AssetAction::Transfer(to_till))]));
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Applied), "{outcomes:?}");

    check(&mut db, dir.path(), &chain);
    let names = select(&db.query("trial_balance", &json!({})), "account");
    assert_eq!(names, json!([["alice"], ["bob"], ["organisation:org-1/a/b"]]));
    assert_eq!(db.column("SELECT deadline FROM holds"), json!(["253402214400000"]));
    assert_eq!(db.column("SELECT cap FROM assets"), json!([max.to_string()]));
}

#[test]
fn the_name_of_the_directory_is_no_pattern() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = ExportedChain::new(2, |_| ()).recorded();
    for name in ["it's [a]", "b*", "b?", "bc"] {
        write_tables(&dir.path().join(name), &blocks).unwrap();
    }
    for name in ["it's [a]", "b*", "b?"] {
        let Some(mut db) = DuckDb::open(&dir.path().join(name)) else {
            return;
        };
        let count = db.column("SELECT count(*) FROM blocks");
        assert_eq!(count, json!([blocks.len().to_string()]), "{name}");
    }
}

#[test]
fn large_values_are_written_in_row_groups_of_bounded_size() {
    let dir = tempfile::tempdir().unwrap();
    let mut chain = ExportedChain::new(2, |_| ());
    for number in 0..80_u8 {
        chain.send([(ALICE, put_bytes("default", &[number], &vec![number; 250_000]))]);
    }
    write_tables(dir.path(), &chain.recorded()).unwrap();
    let Some(mut db) = DuckDb::open(dir.path()) else { return };
    let intact = "SELECT count(*) FROM writes WHERE value = repeat(key, 250000) AND value = encode(value_text)";
    assert_eq!(db.column(intact), json!(["80"]));
    let groups = "SELECT DISTINCT row_group_bytes < 17 * 1024 * 1024 \
                  FROM parquet_metadata(getvariable('tables') || '/*/*.parquet')";
    assert_eq!(db.column(groups), json!([true]));
}
