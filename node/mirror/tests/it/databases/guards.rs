//! Other mirrors and users work in the same database.

use std::{fs, thread};

use quipu_fixtures::linked::{Ledger, SPREAD, pay};
use quipu_ledger::recorded::RecordedBlock;
use quipu_mirror::MirrorError;

use super::{NewTables, Tables, assert_fails, batch, mirror, position};
use crate::fixture::put;
use crate::generated::names::ALICE;

pub fn check_all(new: NewTables<'_>) {
    let chain = chain();
    a_batch_applies_only_at_its_start(new, &chain);
    racing_mirrors_write_each_block_once(&new("race"), &chain);
    a_users_index_can_stop_the_mirror_until_it_is_dropped(&new("indexed"), &chain);
    a_users_trigger_commits_or_fails_with_the_batch(&new("triggered"), &chain);
    a_trigger_that_skips_the_position_is_an_error(new, &chain);
    foreign_tables_are_left_alone(new, &chain);
    changed_tables_are_reported(new, &chain);
}

/// Its last block has a payment, and two keys with the same value.
pub fn chain() -> Vec<RecordedBlock> {
    let mut chain = Ledger::new(0).chain;
    let [first, second] = ["a", "b"].map(|key| put(SPREAD, key, r#"{"name": "\u00e9\u001b"}"#));
    chain.send([first, second, pay("rent", "alice", "bob", 7)].map(|write| (ALICE, write)));
    chain.recorded()
}

fn a_batch_applies_only_at_its_start(new: NewTables<'_>, chain: &[RecordedBlock]) {
    let mut database = new("once").open();
    let mut restored = new("restored").open();
    let other = Ledger::founded(1).chain.recorded();
    let foreign = batch(position(&mut database, &other).unwrap(), &other);
    let first = batch(position(&mut database, chain).unwrap(), &chain[..3]);
    let second = batch(first.end().clone(), chain);
    let written = [&second, &first, &first, &second, &second].map(|batch| database.commit(batch).unwrap());
    assert_eq!(written, [false, true, false, true, false]);
    assert_fails(database.commit(&foreign), "OtherNetwork", "another schema");
    assert_fails(position(&mut database, &other), "OtherNetwork", "another schema");
    mirror(&mut restored, &chain[..2]).unwrap();
    assert!(!restored.commit(&second).unwrap());
}

fn racing_mirrors_write_each_block_once(tables: &Tables<'_>, chain: &[RecordedBlock]) {
    let run = || {
        let mut database = tables.open();
        let mut written = 0;
        loop {
            let result = position(&mut database, chain).and_then(|start| {
                let blocks = chain.get(..=start.next_height().get() as usize);
                blocks.map(|blocks| database.commit(&batch(start, blocks))).transpose()
            });
            match result {
                Ok(None) => return written,
                Ok(Some(is_written)) => written += usize::from(is_written),
                Err(error) => assert!(matches!(error, MirrorError::Unavailable(_)), "{error:?}"),
            }
        }
    };
    let written = thread::scope(|scope| [(); 4].map(|()| scope.spawn(run)).map(|mirror| mirror.join().unwrap()));
    assert_eq!(written.iter().sum::<usize>(), chain.len());
    assert_eq!(tables.rows("SELECT available FROM balances"), ["-200", "107", "93"]);
}

fn a_users_index_can_stop_the_mirror_until_it_is_dropped(tables: &Tables<'_>, chain: &[RecordedBlock]) {
    let mut database = tables.open();
    mirror(&mut database, &chain[..1]).unwrap();
    tables.execute(
        "CREATE UNIQUE INDEX by_name ON state ((value_json->>'name')); ALTER TABLE state ADD note text;
        CREATE VIEW named AS SELECT key_text FROM state WHERE value_json->>'name' LIKE 'é_'",
    );
    let error = mirror(&mut database, chain).unwrap_err();
    assert!(error.to_string().contains("by_name") && !error.to_string().contains('\x1b'), "{error:?}");
    assert_fails(Err::<(), _>(error), "Refused", "table `state`");
    assert_eq!(tables.rows("SELECT height FROM blocks UNION SELECT height FROM quipu_mirror"), ["0"]);
    tables.execute("DROP INDEX by_name");
    mirror(&mut database, chain).unwrap();
    assert_eq!(tables.rows("SELECT * FROM named"), ["a", "b"]);
}

/// Creates a row trigger that runs `statement`. In PostgreSQL, a `BEFORE` trigger then skips the row.
pub fn create_trigger(tables: &Tables<'_>, event: &str, statement: &str) {
    tables.execute(&tables.pick(
        format!("CREATE TRIGGER own {event} BEGIN {statement}; END"),
        format!(
            "CREATE FUNCTION own() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN {statement}; RETURN NULL; END $$;
            CREATE TRIGGER own {event} FOR EACH ROW EXECUTE FUNCTION own()"
        ),
    ));
}

fn a_users_trigger_commits_or_fails_with_the_batch(tables: &Tables<'_>, chain: &[RecordedBlock]) {
    let mut database = tables.open();
    mirror(&mut database, &chain[..chain.len() - 1]).unwrap();
    tables.execute("CREATE TABLE outbox (name text UNIQUE); INSERT INTO outbox VALUES ('b')");
    let copy = format!("INSERT INTO outbox SELECT NEW.key_text WHERE NEW.namespace = '{SPREAD}'");
    create_trigger(tables, "AFTER INSERT ON writes", &copy);
    let last = batch(position(&mut database, chain).unwrap(), chain);
    assert_fails(database.commit(&last), "Refused", "table `writes`");
    assert_eq!(tables.rows("DELETE FROM outbox RETURNING name"), ["b"]);
    assert_eq!([(); 2].map(|()| database.commit(&last).unwrap()), [true, false]);
    assert_eq!(tables.rows("SELECT name FROM outbox"), ["a", "b"]);
}

fn a_trigger_that_skips_the_position_is_an_error(new: NewTables<'_>, chain: &[RecordedBlock]) {
    for (event, blocks) in [("insert", 0), ("update", 1)] {
        let tables = new(&format!("skipped_{event}"));
        let mut database = tables.open();
        let first = batch(position(&mut database, chain).unwrap(), &chain[..blocks]);
        assert!(database.commit(&first).unwrap());
        let skip = tables.pick("SELECT RAISE(IGNORE)", "NULL");
        create_trigger(&tables, &format!("BEFORE {event} ON quipu_mirror"), skip);
        assert_fails(mirror(&mut database, chain), "Refused", "`quipu_mirror`: the database ignored");
    }
}

fn foreign_tables_are_left_alone(new: NewTables<'_>, chain: &[RecordedBlock]) {
    for name in ["Accounts", "payments", "quipu_mirror", "unrelated"] {
        let tables = new(&format!("with_{}", name.to_lowercase()));
        tables.execute(&format!("CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (7)"));
        let file = || {
            if let Tables::Sqlite(path) = &tables { fs::read(path).ok() } else { None }
        };
        let before = file();
        let result = mirror(&mut tables.open(), chain);
        if name == "unrelated" {
            result.unwrap();
        } else {
            assert_fails(result, "ForeignTable", &name.to_lowercase());
            assert_eq!(file(), before);
        }
        assert_eq!(tables.rows(&format!("SELECT * FROM {name}")), ["7"]);
    }
}

fn changed_tables_are_reported(new: NewTables<'_>, chain: &[RecordedBlock]) {
    let cases = [
        ("DROP TABLE state", "Damaged", "`state` is missing"),
        ("DROP TABLE quipu_mirror", "Damaged", "`quipu_mirror` is missing"),
        ("DROP TABLE state; CREATE TABLE state (id int)", "ForeignTable", "state"),
        ("DELETE FROM balances", "Damaged", "balances"),
        ("DELETE FROM blocks", "Damaged", "does not match"),
        ("DELETE FROM quipu_mirror", "Damaged", "does not match"),
        ("UPDATE quipu_mirror SET ledger = 'x'", "Damaged", "does not match"),
        ("UPDATE quipu_mirror SET hash = 'x'", "Damaged", "quipu_mirror"),
        ("UPDATE quipu_mirror SET height = 1", "Damaged", "quipu_mirror"),
        ("UPDATE quipu_mirror SET context = 'x'", "Damaged", "quipu_mirror"),
        ("UPDATE quipu_mirror SET schema_version = 3; DROP TABLE state", "NewerSchema", "version 3"),
    ];
    for (index, (change, variant, detail)) in cases.into_iter().enumerate() {
        let tables = new(&format!("changed{index}"));
        let mut running = tables.open();
        mirror(&mut running, &chain[..chain.len() - 1]).unwrap();
        tables.execute(change);
        if tables.pick(false, change == "DROP TABLE quipu_mirror") {
            assert_fails(mirror(&mut running, chain), "Unavailable", "restored");
        } else {
            assert_fails(mirror(&mut running, chain), variant, detail);
        }
        assert_fails(mirror(&mut tables.open(), chain), variant, detail);
    }
}

#[test]
fn sqlite_runs_mathematical_functions_and_a_triggers_own_conflict_policy() {
    let dir = tempfile::tempdir().unwrap();
    let tables = Tables::Sqlite(dir.path().join("db"));
    let chain = chain();
    mirror(&mut tables.open(), &chain[..chain.len() - 1]).unwrap();
    tables.execute("CREATE TABLE tens (id TEXT PRIMARY KEY, n INT); INSERT INTO tens VALUES ('member:bob', 0)");
    let copy = "INSERT OR REPLACE INTO tens VALUES (NEW.account_id, floor(NEW.available / 10.0))";
    create_trigger(&tables, "AFTER UPDATE ON balances", copy);
    mirror(&mut tables.open(), &chain).unwrap();
    assert_eq!(tables.rows("SELECT * FROM tens"), ["member:alice|9", "member:bob|10"]);
}

#[test]
fn an_unusable_file_is_refused_with_advice() {
    let dir = tempfile::tempdir().unwrap();
    let [wide, lost] = ["wide", "missing/db"].map(|name| Tables::Sqlite(dir.path().join(name)));
    wide.execute("PRAGMA encoding = 'UTF-16'; CREATE TABLE own (id int)");
    assert_fails(wide.open().positions(), "Refused", "not UTF-8");
    assert_fails(lost.open().positions(), "Refused", "directory that exists");
}

#[test]
fn a_file_that_is_not_a_database_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notes");
    for text in ["x".to_owned(), "some notes".to_owned(), "x".repeat(8192)] {
        fs::write(&path, &text).unwrap();
        assert_fails(Tables::Sqlite(path.clone()).open().positions(), "Refused", "not a database");
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }
}
