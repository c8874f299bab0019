//! The tables equal the executed state, and every value arrives as documented.

use std::collections::BTreeSet;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::TimeMs;
use quipu_fixtures::linked::{Ledger, Options, SPREAD, Simulation};
use quipu_ledger::asset::{self, Account, AccountStatus, AssetAction, AssetDefinition, Balance, RecordKey};
use quipu_ledger::policy::Owner;
use quipu_ledger::result::Outcome;
use quipu_ledger::shard::plain_key;
use quipu_testkit::by_tier;

use super::{NewTables, Tables, batch, binary, mirror, position};
use crate::fixture::{delete, put};
use crate::generated::chain::instruct;
use crate::generated::names::{ALICE, BOB, CAROL, account, hold_action, member, payment, post_action, put_bytes};

pub fn check_all(new: NewTables<'_>) {
    random_payments_give_the_ledgers_balances(new);
    shards_share_the_tables(&new("shards"));
    the_largest_amounts_and_odd_names_are_exact(&new("amounts"));
    bytes_are_exact(&new("bytes"));
    only_json_within_the_limits_is_json(&new("json"));
    json_is_normalised(&new("normal"));
}

fn account_id(Account { owner, label }: &Account) -> String {
    let kind = if matches!(owner, Owner::Member(_)) { "member" } else { "organisation" };
    let label = label.as_ref().map(|label| format!("/{}", label.as_str()));
    format!("{kind}:{}{}", owner.name().as_str(), label.unwrap_or_default())
}

/// Compares `balances`, the statuses and `state` with what execution has computed.
fn assert_equals_ledger(tables: &Tables<'_>, name: &str, ledger: &Ledger) {
    let balances = ledger.scan("cash.balance", RecordKey::ACCOUNTS).into_iter().map(|(key, value)| {
        let Ok(RecordKey::Account(account, asset)) = asset::decode(key) else { panic!("not an account") };
        let Balance { available, held, .. } = asset::decode(value).unwrap();
        let row = format!("{}|{}|{available}|{held}", asset.as_str(), account_id(&account));
        row.replace('\\', r"\\").replace('\0', r"\0")
    });
    let query = format!("SELECT asset, account_id, available, held FROM balances WHERE ledger = '{name}'");
    assert_eq!(tables.rows(&query), Vec::from_iter(BTreeSet::from_iter(balances)));

    let statuses = ledger.scan("cash.balance", RecordKey::STATUSES).into_iter();
    let statuses = statuses.map(|(key, value)| {
        let Ok(RecordKey::Status(account, asset)) = asset::decode(key) else { panic!("not a status") };
        format!("{}|{}|{}", asset.as_str(), account_id(&account), AccountStatus::name(asset::decode(value).ok()))
    });
    let query = format!("SELECT asset, account_id, status FROM account_statuses WHERE ledger = '{name}'");
    assert_eq!(tables.rows(&query), Vec::from_iter(BTreeSet::from_iter(statuses)));

    let spaces = ["default", "cash", "deeds", "notary", SPREAD];
    let mut state = BTreeSet::new();
    for space in spaces {
        let is_sharded = space == SPREAD && ledger.chain.governance.is_shard();
        for (key, value) in ledger.scan(space, b"") {
            let key = if is_sharded { plain_key(key) } else { key };
            state.insert(format!("{space}|{}|{}", binary(key), binary(value)));
        }
    }
    let spaces = spaces.join("', '");
    let query =
        format!("SELECT namespace, key, value FROM state WHERE ledger = '{name}' AND namespace IN ('{spaces}')");
    assert_eq!(tables.rows(&query), Vec::from_iter(state));

    // Execution also writes to the other namespaces, but must not have changed a key that `state` has.
    for row in tables.rows(&query.replace(" IN ", " NOT IN ")) {
        let [space, key, value] = Vec::from_iter(row.split('|')).try_into().unwrap();
        let stored = ledger.value(space, &hex::decode(key.trim_start_matches(r"\x")).unwrap());
        assert_eq!(stored.map(binary).as_deref(), Some(value), "{row}");
    }
}

fn random_payments_give_the_ledgers_balances(new: NewTables<'_>) {
    let mut kinds = BTreeSet::new();
    for seed in 0..by_tier(2, 20) {
        let tables = new(&format!("payments{seed}"));
        let ledger = Ledger::with_random_payments(seed, 16);
        let mut database = tables.open();
        let chain = ledger.chain.recorded();
        for end in (1..chain.len()).step_by(3 + 10 * seed as usize).chain([chain.len()]) {
            mirror(&mut database, &chain[..end]).unwrap();
        }
        assert_equals_ledger(&tables, "main", &ledger);
        let linked = "SELECT r.instruction_id, r.amount FROM refunded_payments r WHERE EXISTS (
            SELECT 1 FROM payments p WHERE p.instruction_id = r.original AND p.account_id = r.counterparty_id)";
        assert_eq!(
            tables.rows(linked),
            tables.rows("SELECT instruction_id, amount FROM payments WHERE kind = 'refund'")
        );
        kinds.extend(tables.rows("SELECT kind FROM postings UNION SELECT kind FROM holds"));
    }
    assert_eq!(Vec::from_iter(kinds), ["hold", "order", "post", "refund", "takeover", "transfer", "void"]);
}

/// All shards ask for the same name.
fn shards_share_the_tables(tables: &Tables<'_>) {
    let options = Options { has_shards: true, ..Options::default() };
    let ledgers = Simulation::new(1, options).run().unwrap().ledgers;
    let mut database = tables.open();
    let shards = Vec::from_iter(ledgers.iter().map(Ledger::network));
    for (index, ledger) in ledgers.iter().enumerate() {
        let chain = ledger.chain.recorded();
        for end in [chain.len() / 2, chain.len()] {
            let start = database.position("shard", ledger.network(), &shards).unwrap();
            assert!(database.commit(&batch(start, &chain[..end])).unwrap());
        }
        let id = ledger.network().to_string();
        assert_equals_ledger(tables, if index == 0 { "shard" } else { &id }, ledger);
    }
    let moves = |table| tables.rows(&format!("SELECT key FROM {table} WHERE moved")).len();
    assert!(moves("writes") > 0 && moves("history") == 0);
}

fn the_largest_amounts_and_odd_names_are_exact(tables: &Tables<'_>) {
    const MOST: u128 = 10_u128.pow(38) - 1;
    let mut ledger = Ledger::new(0);
    let mut database = tables.open();
    ledger.chain.change_membership(|membership| membership.members[0].roles = vec!["a\0".into(), "b\\\"".into()]);
    let definition = AssetDefinition { issuer: account("carol"), decimals: 0.try_into().unwrap(), cap: None };
    let hold = hold_action(payment("alice", "carol", MOST), TimeMs(u64::MAX));
    let post = post_action("h\0'", payment("alice", "carol", 10_000));
    for (sender, owner, id, action) in [
        (CAROL, "carol", "1", AssetAction::Define(definition)),
        (ALICE, "alice", "2", AssetAction::Open(account("alice"))),
        (CAROL, "carol", "3", AssetAction::Transfer(payment("carol", "alice", MOST))),
        (ALICE, "alice", "h\0'", hold),
        (CAROL, "carol", "4", post),
    ] {
        assert_eq!(ledger.send(sender, [instruct(member(owner), id, "\0\\0", action)]), Ok(()));
        mirror(&mut database, &ledger.chain.recorded()).unwrap();
        assert_equals_ledger(tables, "main", &ledger);
    }
    let payments = tables.rows(r"SELECT account, counterparty, amount FROM payments WHERE asset = '\0\\0'");
    assert_eq!(payments, [format!("alice|carol|{MOST}"), "carol|alice|10000".to_owned()]);
    assert_eq!(tables.rows("SELECT hold_id FROM holds WHERE deadline = '9999-12-31T00:00:00.000Z'"), [r"h\0'"]);
    let [first, second] = tables.pick(["roles->>0", "roles->>1"], ["roles[1]", "roles[2]"]);
    let roles = tables.rows(&format!(r"SELECT DISTINCT {second} FROM members WHERE {first} = 'a\0'"));
    assert_eq!(roles, [r#"b\\""#]);
}

/// The ledger's name and one key are as long as they can be, and the key cannot be compressed.
fn bytes_are_exact(tables: &Tables<'_>) {
    let mut ledger = Ledger::founded(0);
    let mut database = tables.open();
    let hashes = (0..32).map(|number| Hash::of(Context::Network, &[&[number]]).to_string());
    let longest = hex::decode(String::from_iter(hashes)).unwrap();
    ledger.chain.send([&b"\0"[..], b"\xff", b"\\');--", &longest[..]].map(|key| (BOB, put_bytes(SPREAD, key, key))));
    ledger
        .chain
        .send([put(SPREAD, "empty", ""), put(SPREAD, "gone", "1"), delete(SPREAD, "gone")].map(|write| (BOB, write)));
    // Together these need more than one statement.
    for number in 0..5 {
        assert_eq!(ledger.send(BOB, [put_bytes(SPREAD, &[0, number], &[0xff; 255 * 1024])]), Ok(()));
    }
    let start = database.position(&"\0".repeat(255), ledger.network(), &[]).unwrap();
    assert!(database.commit(&batch(start, &ledger.chain.recorded())).unwrap());
    assert_equals_ledger(tables, &r"\0".repeat(255), &ledger);
    let texts =
        "SELECT key_text, coalesce(value_text, 'null') FROM state WHERE coalesce(key_text, value_text) IS NOT NULL";
    assert_eq!(tables.rows(texts), [r"\');--|\');--", "empty|"]);
}

fn only_json_within_the_limits_is_json(tables: &Tables<'_>) {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let number = |digits: usize, exponent| format!("-9.{}{exponent}", "9".repeat(digits - 1));
    let valid = r#"null "\\u0000" "\ud83d\ude00" {"\"[":[true,1E+0001000]} "1e9999" "\u001f\uffff""#;
    let invalid = r#" "\u0000" {"\\\u0000":1} "\ud83d" "\ude00" "\ud83dx" 1e1001 [0e-1001] 1e99999999999 01 {}x NaN"#;
    let cases = |list: &str, more: [String; 3]| Vec::from_iter(list.split(' ').map(str::to_owned).chain(more));
    let valid = cases(valid, [nested(100), number(1000, "e1000"), number(1000, "e-1000")]);
    let invalid = cases(invalid, [nested(101), nested(100_000), number(1001, "")]);
    // Whether or not these are JSON, the database must take them.
    let nearly_json = r#"\[("(\\u(0000|d83d|de00|00e9)|\\[\\"nx]|[é\x00\t\x7f\[]){0,4}"|-?[019]{1,3}(\.[01]?)?([eE][+-]?[019]{0,7})?)[ \n\x0c]?\]"#;
    let nearly_json = proptest::string::string_regex(nearly_json).unwrap();
    let mut runner = TestRunner::default();
    let random = Vec::from_iter((0..by_tier(500, 1000)).map(|_| nearly_json.new_tree(&mut runner).unwrap().current()));

    let mut ledger = Ledger::founded(0);
    for (prefix, values) in [("valid", &valid), ("invalid", &invalid), ("random", &random)] {
        let puts = values.iter().zip(0..).map(|(value, index)| put(SPREAD, &format!("{prefix}{index}"), value));
        assert_eq!(ledger.send(BOB, Vec::from_iter(puts)), Ok(()));
    }
    mirror(&mut tables.open(), &ledger.chain.recorded()).unwrap();
    let json = tables.rows("SELECT value_text FROM state WHERE value_json IS NOT NULL AND key_text LIKE '%valid%'");
    assert_eq!(BTreeSet::from_iter(json), BTreeSet::from_iter(valid));
    let differs = tables.pick(
        "value_json->>0 IS NOT value_text->>0 OR json_type(value_json) <> json_type(value_text)",
        "value_json <> value_text::jsonb",
    );
    let changed = format!("SELECT count(*) FROM state WHERE CASE WHEN value_json IS NOT NULL THEN {differs} END");
    assert_eq!(tables.rows(&changed), ["0"]);
    let reasons = tables.rows("SELECT reason, count(*) FROM json_omissions WHERE key_text LIKE '%valid%' GROUP BY 1");
    assert_eq!(reasons, ["depth|2", "nul|2", "number|4", "surrogate|3"]);
}

/// Objects whose field names repeat in several spellings. `serde_json` also keeps the last.
fn json_is_normalised(tables: &Tables<'_>) {
    let name = r#""(a|\\u0061|é|\\u00e9|/|\\/)" ?: ?"#;
    let object = |value: &str| format!(r"\{{ ?({name}({value}), ?){{0,4}}{name}({value})\}}");
    let pattern = object(&format!(r#"[0-9]|\[{},"a"\]"#, object(r#"[0-9]|"[},]"|\{\}"#)));
    let values = proptest::string::string_regex(&pattern).unwrap();
    let mut runner = TestRunner::default();
    let puts = (0..300).map(|key: u32| put(SPREAD, &key.to_string(), &values.new_tree(&mut runner).unwrap().current()));
    let mut ledger = Ledger::founded(0);
    assert_eq!(ledger.send(BOB, Vec::from_iter(puts)), Ok(()));
    mirror(&mut tables.open(), &ledger.chain.recorded()).unwrap();
    let rows = tables.rows(&format!("SELECT value_text, value_json FROM state WHERE namespace = '{SPREAD}'"));
    assert_eq!(rows.len(), 300);
    for row in rows {
        let (raw, normal) = row.split_once('|').unwrap();
        let [expected, found] = [raw, normal].map(|text| text.parse::<serde_json::Value>().unwrap());
        assert_eq!((found, normal.replace(' ', "").len()), (expected.clone(), expected.to_string().len()), "{row}");
    }
}

#[test]
fn a_batch_ends_at_10_000_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = Tables::Sqlite(dir.path().join("db")).open();
    let mut chain = Ledger::founded(0).chain;
    let transaction = chain.sign(BOB, 30_000, vec![delete(SPREAD, "k")]);
    for _ in 0..3 {
        chain.append(vec![transaction.clone(); 3_300]);
    }
    let recorded = chain.recorded();
    let batch = batch(position(&mut database, &recorded).unwrap(), &recorded);
    let room = 10_000 - recorded.iter().map(|block| block.outcomes().len()).sum::<usize>();
    let has_room = [room, room + 1].map(|count| {
        chain.append(vec![transaction.clone(); count]);
        batch.has_room_for(chain.recorded().last().unwrap())
    });
    assert_eq!(has_room, [true, false]);
}

#[test]
fn a_batch_ends_at_16_mib_of_blocks_or_32_mib_of_rows() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = Tables::Sqlite(dir.path().join("db")).open();
    // A refused value is in no row. Text is twice in `writes` and twice in `state`.
    for (space, fitting) in [("deeds", 65), (SPREAD, 33)] {
        let mut chain = Ledger::founded(0).chain;
        for _ in 0..=fitting {
            let outcomes = chain.send([(BOB, put_bytes(space, b"key", &[b'x'; 250 * 1024]))]);
            assert_eq!(outcomes == [Outcome::Applied], space == SPREAD);
        }
        let chain = chain.recorded();
        let start = position(&mut database, &chain).unwrap();
        let has_room =
            [chain.len() - 2, chain.len() - 1].map(|end| batch(start.clone(), &chain[..end]).has_room_for(&chain[end]));
        assert_eq!(has_room, [true, false]);
    }
}
