//! Harness: the target of a mirror, with one interface for SQLite and PostgreSQL.

use std::cell::{Ref, RefCell};
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;
use std::{fmt, fs};

use quipu_testkit::{PostgresServer, Process, wait_for};
use rusqlite::Connection;
use rusqlite::types::ValueRef;
use serde_json::{Value, json};

use crate::parquet::chains::bytes_json;
use crate::run::network::Network;
use crate::run::{CommandOutput, said};

/// A schema on a PostgreSQL server, or else an SQLite file.
#[derive(Clone)]
pub(super) struct Database {
    server: Option<Rc<RefCell<PostgresServer>>>,
    dir: PathBuf,
    name: String,
}

/// The name of each column, with its value as PostgreSQL would print it.
type Row = Vec<(String, Option<String>)>;

impl Database {
    /// A file and a schema of this name. If PostgreSQL is not installed, it is left out and reported as skipped.
    pub(super) fn both(network: &Network, name: &str) -> Vec<Self> {
        let postgres = PostgresServer::start().map(|server| Some(Rc::new(RefCell::new(server))));
        Vec::from_iter([None].into_iter().chain(postgres).map(|server| Self {
            server,
            dir: network.dir().to_owned(),
            name: name.to_owned(),
        }))
    }

    /// Another file in the same directory, or another schema on the same server.
    pub(super) fn sibling(&self, name: &str) -> Self {
        let name = name.to_owned();
        Self { name, ..self.clone() }
    }

    pub(super) fn postgres(&self) -> Option<Ref<'_, PostgresServer>> {
        self.server.as_deref().map(RefCell::borrow)
    }

    pub(super) fn file(&self) -> PathBuf {
        self.dir.join(format!("{}.db", self.name))
    }

    /// Restarts the server, if there is one.
    pub(super) fn restart(&self) {
        if let Some(server) = &self.server {
            server.borrow_mut().restart();
        }
    }

    fn command(&self, network: &Network, options: &str) -> Command {
        let mut command = network.command(&["mirror"]);
        match self.postgres() {
            Some(server) => command.args([&server.url(), "--schema", &self.name]),
            None => command.arg(self.file()),
        };
        command.args(options.split_whitespace());
        command
    }

    /// Runs `quipu mirror` until it exits.
    pub(super) fn run(&self, network: &Network, options: &str) -> CommandOutput {
        println!("mirroring to {self} {options}");
        said(&mut self.command(network, options))
    }

    /// Like [`Self::run`], for a mirror that must succeed. Returns the summary of each ledger.
    #[track_caller]
    pub(super) fn catch_up(&self, network: &Network, options: &str) -> Value {
        let output = self.run(network, &format!("--timeout 120s {options}"));
        output.expect(0).json()["ledgers"].take()
    }

    /// Starts `quipu mirror --follow`.
    pub(super) fn follow(&self, network: &Network, options: &str) -> Process {
        let log = self.dir.join(format!("{self} {:x}.log", rand::random::<u32>()));
        Process::spawn(self.command(network, &format!("--follow {options}")), &log)
    }

    /// The height of the only ledger, once the mirror has written a block.
    pub(super) fn height(&self) -> Option<u64> {
        self.try_sql("SELECT height FROM quipu_mirror").ok()?.parse().ok()
    }

    #[track_caller]
    pub(super) fn wait_for_height(&self, height: u64) {
        self.wait_for_count(&format!("quipu_mirror WHERE height >= {height}"), 1);
    }

    #[track_caller]
    pub(super) fn wait_for_count(&self, from: &str, count: u64) {
        wait_for(&format!("{self} has {count} row(s) in {from}"), || {
            match self.try_sql(&format!("SELECT count(*) FROM {from}"))? {
                found if found == count.to_string() => Ok(()),
                found => Err(found),
            }
        });
    }

    #[track_caller]
    pub(super) fn count(&self, from: &str) -> u64 {
        self.sql(&format!("SELECT count(*) FROM {from}")).parse().unwrap()
    }

    /// Runs a statement. Returns a line for each row, with `|` between the columns.
    #[track_caller]
    pub(super) fn sql(&self, statement: &str) -> String {
        self.try_sql(statement).unwrap()
    }

    fn try_sql(&self, statement: &str) -> Result<String, String> {
        if let Some(server) = self.postgres() {
            let statements = format!("SET search_path = \"{}\"; {statement}", self.name.replace('"', "\"\""));
            return server.sql(&statements).map_err(|error| error.to_string());
        }
        let rows = self.query_sqlite(statement).map_err(|error| error.to_string())?;
        let line = |row: Row| Vec::from_iter(row.into_iter().map(|(_, cell)| cell.unwrap_or_default())).join("|");
        Ok(Vec::from_iter(rows.into_iter().map(line)).join("\n"))
    }

    /// The rows of `SELECT * FROM from`, as JSON objects whose values are written as on the command line.
    #[track_caller]
    pub(super) fn rows(&self, from: &str) -> Vec<Value> {
        let rows: Vec<Row> = if self.server.is_some() {
            let cells = "SELECT jsonb_agg(ARRAY[key, value]) FROM json_each_text(row_to_json(found))";
            let lines = self.sql(&format!("SELECT ({cells}) FROM (SELECT * FROM {from}) AS found"));
            lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
        } else {
            self.query_sqlite(&format!("SELECT * FROM {from}")).unwrap()
        };
        let field = |(column, cell): (String, Option<String>)| {
            let value = cell.map(|cell| cell_json(&column, &cell));
            (column, value)
        };
        Vec::from_iter(rows.into_iter().map(|row| row.into_iter().map(field).collect()))
    }

    fn open_sqlite(&self) -> rusqlite::Result<Connection> {
        let connection = Connection::open(self.file())?;
        connection.busy_timeout(Duration::from_secs(120))?;
        Ok(connection)
    }

    fn query_sqlite(&self, statement: &str) -> rusqlite::Result<Vec<Row>> {
        let connection = self.open_sqlite()?;
        let mut statement = connection.prepare(statement)?;
        let columns = Vec::from_iter(statement.column_names().map(str::to_owned));
        let rows = statement.query_map((), |row| {
            let cells = (0..).map(|index: usize| match row.get_ref_unwrap(index) {
                ValueRef::Null => None,
                ValueRef::Integer(number) => Some(number.to_string()),
                ValueRef::Text(text) => Some(str::from_utf8(text).unwrap().to_owned()),
                ValueRef::Blob(bytes) => Some(format!("\\x{}", hex::encode(bytes))),
                ValueRef::Real(number) => panic!("{number} is rounded"),
            });
            Ok(columns.iter().cloned().zip(cells).collect())
        });
        rows?.collect()
    }

    /// Makes a backup with the database's own means.
    pub(super) fn back_up(&self) -> PathBuf {
        let backup = self.dir.join(format!("{self}.backup"));
        match self.postgres() {
            Some(server) => drop(said(server.client("pg_dump").args(["-Fc", "-f"]).arg(&backup)).expect(0)),
            None => drop(self.sql(&format!("VACUUM INTO '{}'", backup.display()))),
        }
        backup
    }

    /// Restores the result of [`Self::back_up`]. An SQLite file must not be open.
    pub(super) fn restore(&self, backup: PathBuf) {
        if let Some(server) = self.postgres() {
            let mut restore = server.client("pg_restore");
            restore.args(["--clean", "--single-transaction", "--dbname=quipu"]).arg(backup);
            // PostgreSQL may cancel it to resolve a deadlock with a running mirror.
            wait_for("the backup is restored", || match said(&mut restore) {
                CommandOutput { code: Some(0), .. } => Ok(()),
                failed => Err(failed.err),
            });
        } else {
            self.sql("PRAGMA wal_checkpoint(TRUNCATE)");
            fs::rename(backup, self.file()).unwrap();
        }
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let engine = if self.server.is_some() { "PostgreSQL" } else { "SQLite" };
        write!(f, "{engine} {}", self.name)
    }
}

fn cell_json(column: &str, cell: &str) -> Value {
    match (column, cell.strip_prefix("\\x")) {
        ("key" | "plain_key" | "value" | "memo", Some(digits)) => bytes_json(&hex::decode(digits).unwrap()),
        ("time" | "expires_at" | "deadline", _) => {
            json!(cell.parse::<jiff::Timestamp>().unwrap().as_millisecond().to_string())
        }
        ("deleted" | "moved", _) => json!(matches!(cell, "true" | "1")),
        ("roles", _) => serde_json::from_str(cell).unwrap(),
        _ => json!(cell),
    }
}
