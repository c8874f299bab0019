//! Harness: DuckDB in a Python process, with the shipped views over a directory of tables.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::{Value, json};

const TOOLS: &str = env!("CARGO_MANIFEST_DIR");

pub(crate) struct DuckDb {
    process: Child,
    answers: BufReader<ChildStdout>,
}

impl DuckDb {
    /// Opens the tables, or reports the test as skipped if DuckDB is not installed.
    pub(crate) fn open(tables: &Path) -> Option<Self> {
        let probe = "import importlib.util, sys; sys.exit(importlib.util.find_spec('duckdb') is None)";
        if !quipu_testkit::can_run("python3", &["-c", probe], "no Python with duckdb") {
            return None;
        }
        let mut python = Command::new("python3");
        python.arg(format!("{TOOLS}/tests/it/parquet/run_queries.py")).arg(tables);
        let mut process = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let answers = BufReader::new(process.stdout.take().unwrap());
        let mut database = Self { process, answers };
        // The views read the tables when they are created, so the caller must not replace those before this answer.
        database.column("SELECT 1");
        Some(database)
    }

    /// The rows of a shipped query.
    #[track_caller]
    pub(crate) fn query(&mut self, name: &str, parameters: &Value) -> Vec<Value> {
        let sql = fs::read_to_string(format!("{TOOLS}/sql/duckdb/{name}.sql")).unwrap();
        self.run(&sql, parameters)
    }

    /// The rows of `sql`, which must have one column.
    #[track_caller]
    pub(super) fn column(&mut self, sql: &str) -> Value {
        let rows = self.run(&format!("FROM ({sql}) AS result(cell)"), &json!({}));
        rows.iter().map(|row| row["cell"].clone()).collect()
    }

    #[track_caller]
    pub(crate) fn run(&mut self, sql: &str, parameters: &Value) -> Vec<Value> {
        writeln!(self.process.stdin.as_ref().unwrap(), "{}", json!([sql, parameters])).unwrap();
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "DuckDB failed on {sql}");
        serde_json::from_str(&line).unwrap()
    }
}

impl Drop for DuckDb {
    fn drop(&mut self) {
        // This closes its input first, which ends it.
        let _ended = self.process.wait();
    }
}

/// The values at `paths`, such as `version/height`, of each row.
#[track_caller]
pub(crate) fn select(rows: &[Value], paths: &str) -> Value {
    let cell = |row: &Value, path| match row.pointer(&format!("/{path}")) {
        Some(cell) => cell.clone(),
        None => panic!("no {path} in {row}"),
    };
    let cells = |row| paths.split(' ').map(|path| cell(row, path)).collect::<Value>();
    rows.iter().map(cells).collect()
}
