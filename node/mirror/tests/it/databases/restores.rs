//! A database is deleted, replaced or restored under a running mirror.

use std::fs;
use std::process::Stdio;

use quipu_mirror::MirrorError;
use quipu_testkit::{PostgresServer, wait_until};

use super::guards::{chain, create_trigger};
use super::{Tables, assert_fails, batch, mirror, position};

/// Restores a dump in steps, and lets the mirror try after each.
pub fn check_all(server: &PostgresServer) {
    let tables = Tables::Postgres(server, "dumped".to_owned());
    let chain = chain();
    let [mut database, mut idle] = [tables.open(), tables.open()];
    mirror(&mut database, &chain[..chain.len() - 1]).unwrap();
    let last = batch(position(&mut idle, &chain).unwrap(), &chain);
    tables.execute("CREATE TABLE seen (height bigint)");
    create_trigger(&tables, "AFTER INSERT ON writes", "INSERT INTO seen VALUES (NEW.height)");
    let dump = server.client("pg_dump").args(["--inserts", "--schema=dumped"]).output();
    let dump = String::from_utf8(dump.unwrap().stdout).unwrap();
    // The lines with a backslash are commands of psql.
    let dump = String::from_iter(dump.split_inclusive('\n').filter(|line| !line.starts_with('\\')));
    server.sql("DROP SCHEMA dumped CASCADE").unwrap();
    let mut rest = dump.as_str();
    for next in ["CREATE SCHEMA", "CREATE TABLE dumped.state", "INSERT INTO dumped.writes", "CREATE TRIGGER"] {
        let step;
        (step, rest) = rest.split_at(rest.find(next).unwrap());
        server.sql(step).unwrap();
        for _ in 0..2 {
            assert_fails(mirror(&mut database, &chain), "Unavailable", "restored");
        }
    }
    // This connection has not seen that the tables were gone.
    assert_fails(idle.commit(&last), "Unavailable", "restored");
    server.sql(rest).unwrap();

    let mut psql = server.client("psql");
    let mut restore = psql.env("PGAPPNAME", "pg_restore").stdin(Stdio::piped()).spawn().unwrap();
    let is_restoring = |error: MirrorError| error.to_string().contains("pg_restore");
    wait_until("the restore is connected", || tables.open().positions().is_err_and(is_restoring));
    assert_fails(mirror(&mut database, &chain), "Unavailable", "pg_restore");
    restore.wait().unwrap();
    wait_until("the mirror continues", || mirror(&mut database, &chain).is_ok());
    assert_eq!(tables.rows("SELECT count(*) FROM seen"), ["3"]);
}

#[test]
fn a_deleted_file_is_awaited_and_its_log_does_not_reach_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let chain = chain();
    let [file, backup] = ["db", "backup"].map(|name| dir.path().join(name));
    let tables = Tables::Sqlite(file.clone());
    let mut database = tables.open();
    mirror(&mut database, &chain[..2]).unwrap();
    tables.execute(&format!("VACUUM INTO '{}'", backup.display()));
    mirror(&mut database, &chain).unwrap();
    let report = rusqlite::Connection::open(&file).unwrap();
    report.execute_batch("BEGIN; SELECT 1 FROM blocks WHERE height < 0").unwrap();
    fs::remove_file(&file).unwrap();
    for _ in 0..2 {
        assert_fails(database.positions(), "Unavailable", "deleted or replaced");
    }
    assert!(!file.exists());
    fs::rename(backup, file).unwrap();
    assert_eq!(position(&mut database, &chain).unwrap().next_height().get(), 2);
    mirror(&mut database, &chain).unwrap();
    assert_eq!(tables.rows("PRAGMA integrity_check"), ["ok"]);

    // Like a reader without write access, this one cannot create the file `db-shm`.
    drop(database);
    let uri = format!("file:{}/db?mode=ro&readonly_shm=1", dir.path().display());
    assert_eq!(Tables::Sqlite(uri.into()).rows("SELECT count(*) FROM balances"), ["3"]);
}
