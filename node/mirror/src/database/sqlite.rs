//! The connection to an SQLite file.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quipu_analytics::tables::ColumnType;
use rusqlite::types::ValueRef;
use rusqlite::{ErrorCode, FileControl, MAIN_DB, Statement};

use super::setup::awaiting_restore;
use super::{Access, Connection, LOCK_TIMEOUT, Result};
use crate::error::MirrorError;
use crate::row::Row;
use crate::schema::{Column, Sql, SqlTable};

pub(super) struct Sqlite {
    inner: rusqlite::Connection,
    path: PathBuf,
    /// The inode of the file's write-ahead log.
    log: Cell<Option<u64>>,
}

pub(super) fn open(path: &Path, has_had_tables: bool) -> Result<Sqlite> {
    match path.metadata().map_or(0, |file| file.len()) {
        0 if has_had_tables => return Err(awaiting_restore()),
        // SQLite takes a file of one byte for an empty database, and would overwrite it.
        1 => return Err(MirrorError::Refused("file is not a database".to_owned())),
        _ => {}
    }
    let inner = rusqlite::Connection::open(path).map_err(|error| {
        classify(error).explained("SQLite", "name a file in a directory that exists and is writable")
    })?;
    inner.busy_timeout(LOCK_TIMEOUT).map_err(classify)?;
    inner.set_prepared_statement_cache_capacity(32);
    // A reader needs the files `-wal` and `-shm`, and cannot create them without write access to the directory.
    inner.file_control(Some(MAIN_DB), FileControl::PersistWal(&mut 1)).map_err(classify)?;
    // The log is beside the target of a symbolic link.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    Ok(Sqlite { inner, path, log: Cell::default() })
}

impl Sqlite {
    fn path_with(&self, suffix: &str) -> PathBuf {
        let mut path = self.path.clone();
        path.as_mut_os_string().push(suffix);
        path
    }

    fn inode(&self, suffix: &str) -> Option<u64> {
        self.path_with(suffix).metadata().ok().map(|file| file.ino())
    }

    /// Whether the open file has been deleted, renamed or replaced.
    fn has_moved(&self) -> bool {
        let mut has_moved = 0;
        let asked = self.inner.file_control(Some(MAIN_DB), FileControl::HasMoved(&mut has_moved));
        asked.is_ok() && has_moved != 0
    }
}

impl Drop for Sqlite {
    fn drop(&mut self) {
        // SQLite would leave the log of the old file behind, and then apply it to the file that has taken its name.
        if self.has_moved() {
            drop(self.execute("ROLLBACK"));
            drop(self.execute("PRAGMA wal_checkpoint(PASSIVE)"));
            if self.inode("-wal") == self.log.get() {
                let _removed = ["-wal", "-shm"].map(|suffix| fs::remove_file(self.path_with(suffix)));
            }
        }
    }
}

impl Connection for Sqlite {
    fn execute(&self, statements: &str) -> Result<()> {
        self.inner.execute_batch(statements).map_err(classify)
    }

    fn query(&self, statement: &str, columns: &[Column], rows: &[&Row]) -> Result<Vec<Row>> {
        let mut statement = self.inner.prepare_cached(statement).map_err(classify)?;
        let width = statement.column_count();
        let mut results = Vec::new();
        for row in rows {
            bind(&mut statement, columns, row)?;
            for result in statement.raw_query().mapped(|result| read_row(result, width)) {
                results.push(result.map_err(classify)?);
            }
        }
        Ok(results)
    }

    fn append(&self, sql: &Sql, table: &SqlTable, rows: &[&Row]) -> Result<()> {
        self.query(&sql.insert(table), &table.columns, rows).map(drop)
    }

    /// Under `ON CONFLICT DO UPDATE`, SQLite would ignore `OR REPLACE` and `OR IGNORE` in a user's trigger.
    fn upsert(&self, sql: &Sql, table: &SqlTable, rows: &[&Row]) -> Result<()> {
        let prepare = |statement: String| self.inner.prepare_cached(&statement).map_err(classify);
        let mut statements = [prepare(Sql::update(table))?, prepare(sql.insert(table))?];
        for row in rows {
            for statement in &mut statements {
                bind(statement, &table.columns, row)?;
                if statement.raw_execute().map_err(classify)? > 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    fn identity(&self) -> Result<Option<Vec<u8>>> {
        self.log.update(|known| known.or_else(|| self.inode("-wal")));
        Ok(self.inode("").filter(|_| !self.has_moved()).map(|inode| inode.to_be_bytes().into()))
    }

    fn begin(&self, access: Access) -> Result<()> {
        self.execute(if access == Access::Read { "BEGIN" } else { "BEGIN IMMEDIATE" })
    }

    fn relations(&self) -> Result<Vec<Row>> {
        self.select(
            "SELECT lower(name), nullif(instr(sql, 'CONSTRAINT quipu_' || name || '_key PRIMARY KEY'), 0)
            FROM sqlite_schema WHERE type <> 'trigger'",
        )
    }

    fn prepare(&self) -> Result<()> {
        // In a UTF-16 file, text that is cast to a BLOB never equals a key, so the mirror would not find the shards.
        if self.select("SELECT 1 FROM pragma_encoding WHERE encoding = 'UTF-8'")?.is_empty() {
            return Err(MirrorError::Refused("the file's encoding is not UTF-8; use a new file".to_owned()));
        }
        // A power cut can lose the last transactions, but only whole ones, and the mirror then writes them again.
        // The cache has 32 MiB. A checkpoint follows 64 MiB of log, so it copies a page that several batches wrote once.
        let settings = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA cache_size = -32768;
            PRAGMA wal_autocheckpoint = 16384; PRAGMA journal_size_limit = 134217728;";
        self.execute(settings)
    }
}

fn bind(statement: &mut Statement<'_>, columns: &[Column], row: &Row) -> Result<()> {
    for ((column, field), number) in columns.iter().zip(row.fields()).zip(1_usize..) {
        let value = field.map_or(ValueRef::Null, |bytes| value(column.kind, bytes));
        statement.raw_bind_parameter(number, value).map_err(classify)?;
    }
    Ok(())
}

fn value(kind: ColumnType, field: &[u8]) -> ValueRef<'_> {
    match kind {
        ColumnType::Flag => ValueRef::Integer((field == [1]).into()),
        ColumnType::Number => {
            field.try_into().map_or(ValueRef::Null, |bytes| ValueRef::Integer(i64::from_be_bytes(bytes)))
        }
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
    // See https://sqlite.org/rescode.html. A quota or a full disk can also show as an I/O error.
    match error.sqlite_error_code() {
        Some(
            ErrorCode::DatabaseBusy
            | ErrorCode::DatabaseLocked
            | ErrorCode::FileLockingProtocolFailed
            | ErrorCode::SchemaChanged
            | ErrorCode::DiskFull
            | ErrorCode::SystemIoFailure
            | ErrorCode::OutOfMemory,
        ) => MirrorError::of_database(&error, true),
        Some(ErrorCode::DatabaseCorrupt) => MirrorError::Damaged(MirrorError::of_database(&error, false).to_string()),
        _ => MirrorError::of_database(&error, false),
    }
}
