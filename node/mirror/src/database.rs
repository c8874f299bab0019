//! Reads positions and commits batches. What differs between the databases is behind [`Connection`].

mod migration;
mod postgres;
mod setup;
mod sqlite;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use quipu_analytics::tables::ColumnType;
use quipu_crypto::id::NetworkId;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::recorded::MAX_CONTEXT_BYTES;

use crate::batch::{BalanceChanges, Batch, Changes, HOLD_KEY, StateChange};
use crate::error::MirrorError;
use crate::position::Position;
use crate::row::Row;
use crate::schema::{
    BALANCES, CHAIN_TABLES, Column, Dialect, OMISSIONS, POSITIONS, SCHEMA_VERSION, STATE, Sql, SqlTable, names,
};
use crate::target::Target;

/// How long a statement waits for a lock, such as that of another mirror or of a user's `CREATE INDEX`.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

type Result<T, E = MirrorError> = std::result::Result<T, E>;

/// Takes a warning for the user.
pub(crate) type Warn = Arc<dyn Fn(String) + Send + Sync>;

/// What a transaction does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
    /// Creates or migrates the tables, or adds a ledger to them. Such transactions run one at a time.
    Create,
}

/// A connection to either database. Dropping it rolls its transaction back.
trait Connection: Send {
    /// Runs statements without parameters.
    fn execute(&self, statements: &str) -> Result<()>;

    /// Runs a statement on input rows with these columns (see [`Sql`]), and returns all resulting rows.
    fn query(&self, statement: &str, columns: &[Column], rows: &[&Row]) -> Result<Vec<Row>>;

    /// Inserts rows in the fastest way.
    fn append(&self, sql: &Sql, table: &SqlTable, rows: &[&Row]) -> Result<()>;

    /// Inserts rows, or updates those with the same key.
    fn upsert(&self, sql: &Sql, table: &SqlTable, rows: &[&Row]) -> Result<()>;

    /// Begins a transaction. Reads need one too, because PostgreSQL's timeouts are set for each transaction.
    fn begin(&self, access: Access) -> Result<()>;

    /// A row for each table, view and index: its name, and a field that is NULL unless it is a table of the mirror.
    fn relations(&self) -> Result<Vec<Row>>;

    /// Makes the database ready for the tables. It is called only once no foreign table is in the way.
    fn prepare(&self) -> Result<()>;

    /// A value that changes if the tables are replaced. `None` while they are missing, or a restore is incomplete.
    fn identity(&self) -> Result<Option<Vec<u8>>>;

    /// Whether a restore may be running, although the tables have an identity.
    fn is_restoring(&self) -> Result<bool> {
        Ok(false)
    }

    /// Until the transaction ends, new tables get the owner of the others, and a query fails rather than hides rows.
    fn act_as_owner(&self) -> Result<()> {
        Ok(())
    }

    /// Gives the tables an identity and protects their rows, if necessary. `has_new_tables` holds after a migration.
    fn complete(&self, _sql: &Sql, _has_new_tables: bool) -> Result<()> {
        Ok(())
    }

    fn select(&self, statement: &str) -> Result<Vec<Row>> {
        self.query(statement, &[], &[&Row::default()])
    }
}

/// The database of a mirror.
///
/// Each method connects if necessary, and then creates, migrates or checks the tables. Any error closes the connection, so
/// a retry is just another call. Once it has had tables it creates no others, but is unavailable until they are restored.
///
/// The methods block, and must not be called from an async task.
pub struct Database {
    target: Target,
    session: Option<Session>,
    /// `None` until there have been tables. Then their [identity](Connection::identity), which is empty if they are lost.
    known: Option<Vec<u8>>,
    warn: Option<Warn>,
}

impl Database {
    /// A database that is not connected yet.
    #[must_use]
    pub const fn new(target: Target) -> Self {
        Self { target, session: None, known: None, warn: None }
    }

    pub(crate) fn with_options(mut self, warn: Warn, expects_tables: bool) -> Self {
        self.warn = Some(warn);
        self.known = expects_tables.then(Vec::new);
        self
    }

    pub(crate) fn disconnect(&mut self) {
        self.session = None;
    }

    /// The positions of all ledgers of which the tables have a block.
    ///
    /// # Errors
    /// If the database cannot be used, or its tables are not a mirror's of this version.
    pub fn positions(&mut self) -> Result<Vec<Position>> {
        self.transaction(Access::Read, Session::positions)
    }

    /// The position of the ledger `network`. A ledger that is new to the tables gets `name`, or its network id if that
    /// name is empty, too long or taken. `shards` are the ledgers with which it may share the tables.
    ///
    /// # Errors
    /// Like [`Self::positions`], and if the tables have only other ledgers.
    pub fn position(&mut self, name: &str, network: NetworkId, shards: &[NetworkId]) -> Result<Position> {
        self.transaction(Access::Read, |session| {
            Position::before_genesis(session.sql.dialect, name, network, shards).among(&session.positions()?)
        })
    }

    /// Writes a batch in one transaction. Returns `false` and writes nothing if the ledger is not at the batch's start,
    /// because another mirror was faster or the database was restored. The caller then reads the position again.
    ///
    /// # Errors
    /// Like [`Self::position`]. The batch may have been committed nonetheless, so the caller reads the position again.
    pub fn commit(&mut self, batch: &Batch) -> Result<bool> {
        let Some(end) = batch.end().row().filter(|_| !batch.is_empty()) else {
            return Ok(true);
        };
        // The next start could not read such a position.
        if end.fields().last().flatten().is_some_and(|context| context.len() > MAX_CONTEXT_BYTES) {
            let error = format!("the chain's policies and replaced keys exceed the limit of {MAX_CONTEXT_BYTES} bytes");
            return Err(MirrorError::Usage(error));
        }
        let access = batch.start.context().map_or(Access::Create, |_| Access::Write);
        self.transaction(access, |session| {
            let is_next = session.move_position(&batch.start, &end)?;
            if is_next {
                session.write(&batch.changes)?;
            } else {
                // Commits an empty transaction instead, because a user's statement trigger has run nonetheless.
                session.connection.execute("ROLLBACK; BEGIN")?;
            }
            Ok(is_next)
        })
    }

    /// The keys and values of the ledger's ring records in `state`, which list the shards of each sharded namespace.
    pub(crate) fn rings(&mut self, position: &Position) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let columns = ["ledger", "namespace"].map(|name| Column::new(name, ColumnType::Text));
        let rows = self.transaction(Access::Read, |Session { connection, sql }| {
            let binary = if sql.dialect == Dialect::Postgres { "bytea" } else { "BLOB" };
            let range = format!("key >= CAST('ring/' AS {binary}) AND key < CAST('ring0' AS {binary})");
            let statement = format!("SELECT key, value {} AND {range}", sql.matching(STATE.name, &columns));
            connection.query(&statement, &columns, &[&Row::of(&[position.name(), SYSTEM_NAMESPACE])])
        })?;
        let pair = |row: &Row| Some((row.fields().next()??.to_vec(), row.fields().last()??.to_vec()));
        Ok(rows.iter().filter_map(pair).collect())
    }

    fn transaction<T>(&mut self, access: Access, work: impl FnOnce(&Session) -> Result<T>) -> Result<T> {
        let session = self.session.take().map_or_else(|| self.open(), Ok)?;
        // The check follows the work, whose locks then keep a restore from dropping the tables.
        let checked = |session: &Session| work(session).and_then(|result| self.require_known(session).map(|()| result));
        match session.transaction(access, checked) {
            Ok(result) => {
                self.session = Some(session);
                Ok(result)
            }
            Err(error) => Err(self.diagnose(session, error)),
        }
    }
}

/// A connection to a database that has the mirror's tables.
struct Session {
    connection: Box<dyn Connection>,
    sql: Sql,
}

impl Session {
    /// After an error, the transaction may still be open.
    fn transaction<T>(&self, access: Access, work: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        self.connection.begin(access)?;
        let result = work(self)?;
        self.connection.execute("COMMIT").map(|()| result)
    }

    /// Fails if a position was renamed or deleted, or has outlived its rows. One statement sees both tables at one moment.
    fn check_last_blocks(&self) -> Result<()> {
        let prefix = &self.sql.prefix;
        let mismatches = self.connection.select(&format!(
            "SELECT 1 FROM {prefix}quipu_mirror AS m
            WHERE height <> coalesce((SELECT max(height) FROM {prefix}blocks WHERE ledger = m.ledger), -1)
            UNION ALL
            SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM {prefix}quipu_mirror) AND EXISTS (SELECT 1 FROM {prefix}blocks)"
        ))?;
        let damaged = || MirrorError::Damaged("`quipu_mirror` does not match `blocks`".to_owned());
        mismatches.is_empty().then_some(()).ok_or_else(damaged)
    }

    fn positions(&self) -> Result<Vec<Position>> {
        if self.version()?.is_some_and(|version| version < SCHEMA_VERSION) {
            return Err(MirrorError::Unavailable("its tables have gone back to an earlier schema version".to_owned()));
        }
        self.check_last_blocks()?;
        let prefix = &self.sql.prefix;
        let columns = names(&POSITIONS.columns);
        let rows = self.connection.select(&format!("SELECT {columns} FROM {prefix}quipu_mirror ORDER BY ledger"))?;
        rows.iter().map(|row| Position::of_row(self.sql.dialect, row)).collect()
    }

    /// Compare-and-swap of the ledger's position. The row stays locked until the transaction ends.
    fn move_position(&self, start: &Position, end: &Row) -> Result<bool> {
        let prefix = &self.sql.prefix;
        let columns = &POSITIONS.columns;
        let statement = if let Some(context) = start.context() {
            let names = names(columns);
            let input = self.sql.input(columns);
            let hash = context.tip().id().hash;
            // A block's hash, which is hex digits, also identifies its network and its height.
            format!(
                "UPDATE {prefix}quipu_mirror SET ({names}) = ({input}) \
                 WHERE hash = '{hash}' AND schema_version = {SCHEMA_VERSION}"
            )
        } else {
            // Under `Access::Create`, no mirror of another network can pass this check at the same time.
            let current = start.clone().among(&self.positions()?)?;
            if current.context.is_some() || current.name != start.name {
                return Ok(false);
            }
            self.sql.insert(&POSITIONS)
        };
        let moved = self.connection.query(&format!("{statement} RETURNING 1"), columns, &[end]);
        let is_moved = !moved.map_err(|error| error.in_table(POSITIONS.name))?.is_empty();
        let last_block = |position: &Position| position.context().map(|context| context.tip().id());
        let is_start = |stored: &Position| last_block(stored) == last_block(start);
        // Unless the position has changed, the caller would repeat this batch for ever.
        if !is_moved && (start.context.is_none() || self.positions()?.iter().any(is_start)) {
            return Err(MirrorError::Refused("the database ignored the change".to_owned()).in_table(POSITIONS.name));
        }
        Ok(is_moved)
    }

    fn write(&self, changes: &Changes) -> Result<()> {
        for (source, table) in CHAIN_TABLES.iter() {
            let rows = Vec::from_iter(changes.appended.get(source).into_iter().flatten());
            self.connection.append(&self.sql, table, &rows).map_err(|error| error.in_table(table.name))?;
        }
        let omitted = self.connection.append(&self.sql, &OMISSIONS, &Vec::from_iter(&changes.omissions));
        omitted.map_err(|error| error.in_table(OMISSIONS.name))?;
        self.write_state(changes).map_err(|error| error.in_table(STATE.name))?;
        self.write_balances(&changes.balances).map_err(|error| error.in_table(BALANCES.name))
    }

    fn write_state(&self, changes: &Changes) -> Result<()> {
        let mut deleted = Vec::new();
        let mut put = Vec::new();
        for change in changes.state.values() {
            match change {
                StateChange::Delete(key) => deleted.push(key),
                StateChange::Put(row) => put.push(row),
            }
        }
        // Deletes come first, so that a value can pass to another key under a user's unique index.
        let delete = format!("DELETE {}", self.sql.matching(STATE.name, &STATE.key));
        self.connection.query(&delete, &STATE.key, &deleted)?;
        self.connection.upsert(&self.sql, &STATE, &put)
    }

    /// `holds` has the batch's own rows by now.
    fn write_balances(&self, changes: &BalanceChanges) -> Result<()> {
        let select = |amounts: &str, table: &str, key: &[Column], rows: &[Row]| {
            let statement = format!("SELECT {}, {amounts} {}", names(&BALANCES.key), self.sql.matching(table, key));
            self.connection.query(&statement, key, &Vec::from_iter(rows))
        };
        let balance = "CAST(available AS text), CAST(held AS text)";
        let release = "CAST(amount AS text), '-' || amount";
        let mut stored = select(balance, BALANCES.name, &BALANCES.key, &changes.keys())?;
        stored.extend(select(release, "holds", &HOLD_KEY, &changes.closed_holds)?);
        let damaged = || MirrorError::Damaged("a row of `balances` or `holds` has been changed or deleted".to_owned());
        let rows = changes.clone().into_rows(self.sql.dialect, &stored).ok_or_else(damaged)?;
        self.connection.upsert(&self.sql, &BALANCES, &Vec::from_iter(&rows))
    }
}
