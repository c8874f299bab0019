//! The connection to an SQLite file.

use std::path::Path;

use quipu_analytics::tables::ColumnType;
use rusqlite::ErrorCode;
use rusqlite::types::ValueRef;

use super::{Access, Connection, LOCK_TIMEOUT, Result};
use crate::error::MirrorError;
use crate::row::Row;
use crate::schema::{Column, Sql, SqlTable};

pub(super) fn open(path: &Path) -> Result<rusqlite::Connection> {
    // SQLite takes a file of one byte for an empty database, and would overwrite it.
    if path.metadata().is_ok_and(|file| file.len() == 1) {
        return Err(MirrorError::Refused("file is not a database".to_owned()));
    }
    let connection = rusqlite::Connection::open(path).map_err(|error| {
        classify(error).explained("SQLite", "name a file in a directory that exists and is writable")
    })?;
    connection.busy_timeout(LOCK_TIMEOUT).map_err(classify)?;
    connection.set_prepared_statement_cache_capacity(32);
    // In a UTF-16 file, text that is cast to a BLOB never equals a key, so the mirror would not find the shards.
    if connection
        .select("SELECT 1 FROM pragma_encoding WHERE encoding = 'UTF-8'")?
        .is_empty()
    {
        return Err(MirrorError::Refused(
            "the file's encoding is not UTF-8; use a new file".to_owned(),
        ));
    }
    Ok(connection)
}

impl Connection for rusqlite::Connection {
    fn execute(&self, statements: &str) -> Result<()> {
        self.execute_batch(statements).map_err(classify)
    }

    fn query(&self, statement: &str, columns: &[Column], rows: &[&Row]) -> Result<Vec<Row>> {
        let mut statement = self.prepare_cached(statement).map_err(classify)?;
        let (width, mut results) = (statement.column_count(), Vec::new());
        for row in rows {
            for ((column, field), number) in columns.iter().zip(row.fields()).zip(1_usize..) {
                let value = field.map_or(ValueRef::Null, |bytes| value(column.kind, bytes));
                statement.raw_bind_parameter(number, value).map_err(classify)?;
            }
            for result in statement.raw_query().mapped(|result| read_row(result, width)) {
                results.push(result.map_err(classify)?);
            }
        }
        Ok(results)
    }

    fn append(&self, sql: &Sql, table: &SqlTable, rows: &[&Row]) -> Result<()> {
        self.query(&sql.insert(table), &table.columns, rows).map(drop)
    }

    fn begin(&self, access: Access) -> Result<()> {
        Connection::execute(
            self,
            if access == Access::Read {
                "BEGIN"
            } else {
                "BEGIN IMMEDIATE"
            },
        )
    }

    fn relations(&self) -> Result<Vec<Row>> {
        self.select(
            "SELECT lower(name), nullif(instr(sql, 'CONSTRAINT quipu_' || name || '_key PRIMARY KEY'), 0)
            FROM sqlite_schema WHERE type <> 'trigger'",
        )
    }

    fn prepare(&self) -> Result<()> {
        // A power cut can lose the last transactions, but only whole ones, and the mirror then writes them again.
        // The cache has 32 MiB. A checkpoint follows 64 MiB of log, so it copies a page that several batches wrote once.
        let settings = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA cache_size = -32768;
            PRAGMA wal_autocheckpoint = 16384; PRAGMA journal_size_limit = 134217728;";
        Connection::execute(self, settings)
    }
}

fn value(kind: ColumnType, field: &[u8]) -> ValueRef<'_> {
    match kind {
        ColumnType::Flag => ValueRef::Integer((field == [1]).into()),
        ColumnType::Number => ValueRef::Integer(i64::from_be_bytes(field.try_into().expect("a number has 8 bytes"))),
        ColumnType::Binary => ValueRef::Blob(field),
        ColumnType::Time | ColumnType::Decimal | ColumnType::Text | ColumnType::List => ValueRef::Text(field),
    }
}

fn read_row(result: &rusqlite::Row<'_>, width: usize) -> rusqlite::Result<Row> {
    let mut row = Row::default();
    for index in 0..width {
        match result.get_ref(index)? {
            ValueRef::Integer(number) => row.push_field(Some(&number.to_be_bytes())),
            other => row.push_field(other.as_bytes().ok()),
        }
    }
    Ok(row)
}

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn classify(error: rusqlite::Error) -> MirrorError {
    let is_locked = matches!(
        error.sqlite_error_code(),
        Some(ErrorCode::DatabaseBusy | ErrorCode::FileLockingProtocolFailed)
    );
    MirrorError::of_database(&error, is_locked)
}
