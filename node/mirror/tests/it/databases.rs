//! Generated chains in SQLite and in a real PostgreSQL. The checks share one server, and each has its own tables.

mod contents;
mod guards;
mod restores;
mod server;
mod stored_format;

use std::path::PathBuf;

use quipu_ledger::recorded::{ChainContext, RecordedBlock};
use quipu_mirror::{Batch, Database, MirrorError, Position, Target};
use quipu_testkit::PostgresServer;
use rusqlite::types::Value;

/// Gives the tables of a name, which do not exist at first.
type NewTables<'a> = &'a dyn Fn(&str) -> Tables<'a>;

#[test]
fn sqlite_mirrors_a_chain() {
    let dir = tempfile::tempdir().unwrap();
    check_all(&|name| Tables::Sqlite(dir.path().join(name)));
}

fn check_all(new: NewTables<'_>) {
    contents::check_all(new);
    guards::check_all(new);
    stored_format::check_all(new);
}

/// A file, or a schema.
enum Tables<'a> {
    Sqlite(PathBuf),
    Postgres(&'a PostgresServer, String),
}

impl Tables<'_> {
    fn open(&self) -> Database {
        match self {
            Self::Sqlite(path) => Database::new(Target::parse(path.as_ref(), None).unwrap()),
            Self::Postgres(server, schema) => open(&server.url(), schema),
        }
    }

    fn pick<T>(&self, sqlite: T, postgres: T) -> T {
        if matches!(self, Self::Sqlite(_)) { sqlite } else { postgres }
    }

    fn execute(&self, statements: &str) {
        match self {
            Self::Sqlite(path) => rusqlite::Connection::open(path).unwrap().execute_batch(statements).unwrap(),
            Self::Postgres(_, schema) => {
                drop(self.rows(&format!("CREATE SCHEMA IF NOT EXISTS {schema}; {statements}")));
            }
        }
    }

    /// The sorted rows as `psql` prints them: `|` between columns, nothing for NULL, and bytes as `\xHEX`.
    fn rows(&self, query: &str) -> Vec<String> {
        let text = |value| match value {
            Value::Integer(number) => number.to_string(),
            Value::Text(text) => text,
            Value::Blob(bytes) => binary(&bytes),
            _ => String::new(),
        };
        let mut rows: Vec<String> = match self {
            Self::Sqlite(path) => {
                let connection = rusqlite::Connection::open(path).unwrap();
                let mut statement = connection.prepare(query).unwrap();
                let fields =
                    |row: &rusqlite::Row<'_>| Vec::from_iter((0..).map_while(|index| row.get(index).ok()).map(text));
                statement.query_map([], |row| Ok(fields(row).join("|"))).unwrap().map(Result::unwrap).collect()
            }
            Self::Postgres(server, schema) => {
                let output = server.sql(&format!("SET search_path = {schema}; {query}")).unwrap();
                output.lines().map(str::to_owned).collect()
            }
        };
        rows.sort();
        rows
    }
}

fn binary(bytes: &[u8]) -> String {
    format!(r"\x{}", hex::encode(bytes))
}

fn open(url: &str, schema: &str) -> Database {
    Database::new(Target::parse(url.as_ref(), Some(schema)).unwrap())
}

fn position(database: &mut Database, chain: &[RecordedBlock]) -> Result<Position, MirrorError> {
    database.position("main", chain[0].block().header().network, &[])
}

/// The blocks of `chain` from `start` on.
fn batch(start: Position, chain: &[RecordedBlock]) -> Batch {
    let mut batch = Batch::new(start);
    for recorded in &chain[batch.end().next_height().get() as usize..] {
        batch.push(recorded, ChainContext::after(batch.end().context(), recorded).unwrap());
    }
    batch
}

/// Writes the blocks that the tables lack.
fn mirror(database: &mut Database, chain: &[RecordedBlock]) -> Result<(), MirrorError> {
    let batch = batch(position(database, chain)?, chain);
    database.commit(&batch).map(|is_written| assert!(is_written))
}

/// Asserts an error of this variant that mentions `detail`.
#[track_caller]
fn assert_fails<T>(result: Result<T, MirrorError>, variant: &str, detail: &str) {
    let error = result.map(drop).unwrap_err();
    assert!(format!("{error:?}").starts_with(variant) && error.to_string().contains(detail), "{error:?}");
}

#[test]
fn postgres_mirrors_a_chain() {
    let Some(mut server) = PostgresServer::start() else {
        return;
    };
    check_all(&|name| Tables::Postgres(&server, name.to_owned()));
    restores::check_all(&server);
    server::check_all(&mut server);
}
