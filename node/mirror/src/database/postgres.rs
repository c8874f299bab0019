//! The connection to a PostgreSQL server.

mod errors;
mod login;

use std::error::Error;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{SinkExt, TryStreamExt};
use quipu_analytics::tables::ColumnType;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};
use tokio_postgres::Client;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

use super::{Access, Connection, LOCK_TIMEOUT, Result, Warn};
use crate::error::MirrorError;
use crate::row::Row;
use crate::schema::{
    Column, OTHER_NAMES, STATUS_VIEW, Sql, SqlTable, VALUE_JSON, names, quoted, version_1_tables, version_2_tables,
};
use crate::target::Server;

/// How long a statement runs before the mirror asks whether the server is still working on it.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// A policy without effect on `quipu_mirror`, which shows that a restore is complete: a dump has the policies after all
/// rows, indexes and triggers, and drops them first.
const RESTORED: &str = "quipu_restored";
/// How long a hung mirror keeps its locks.
const HUNG_SECONDS: u32 = 15;
/// A statement gets about this many bytes of rows, so that the timeouts do not depend on the size of a batch.
const STATEMENT_BYTES: usize = 1024 * 1024;
/// The key of the advisory lock of [`Access::Create`].
const EXCLUSIVE_LOCK: i64 = i64::from_be_bytes(*b"quipusql");
/// The signature of binary `COPY`, no flags and no header extension.
const COPY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";

type BoxedError = Box<dyn Error + Send + Sync>;

pub(super) struct Postgres {
    client: Client,
    /// Drives the socket during each call, and closes it when it is dropped.
    runtime: Runtime,
    server: Server,
    warn: Warn,
}

impl Postgres {
    pub(super) fn connect(server: &Server, has_had_tables: bool, warn: Warn) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| MirrorError::of_database(&error, true))?;
        Ok(Self {
            client: runtime.block_on(login::to_any_host(server, has_had_tables))?,
            runtime,
            server: server.clone(),
            warn,
        })
    }

    /// Waits for as long as the server works on the statement. With a time limit, a slow trigger would fail every attempt.
    fn wait<T>(&self, statement: impl Future<Output = Result<T, tokio_postgres::Error>>) -> Result<T> {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                result = statement => result.map_err(|error| errors::classify(&error)),
                error = self.stall() => {
                    self.server.stalls.fetch_add(1, Ordering::Relaxed);
                    Err(error)
                }
            }
        })
    }

    /// Returns once a second connection does not show that a statement of the mirror is running.
    async fn stall(&self) -> MirrorError {
        const RUNNING: &str = "SELECT FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND state = 'active'
            AND (datname, usename) = (current_database(), session_user) AND wait_event IS DISTINCT FROM 'ClientRead'
            AND application_name = current_setting('application_name')";
        let started = Instant::now();
        loop {
            // Some servers allow no second connection, so each stall gives later statements longer.
            sleep(PROBE_INTERVAL.saturating_mul(1 << self.server.stalls.load(Ordering::Relaxed).min(8))).await;
            let probe = async {
                let rows = login::to_any_host(&self.server, true).await?.query_typed(RUNNING, &[]).await;
                rows.map_err(|error| errors::classify(&error))
            };
            let silence = format!("the server has not answered a statement for {} s", started.elapsed().as_secs());
            match timeout(PROBE_INTERVAL, Box::pin(probe)).await {
                Ok(Ok(rows)) if !rows.is_empty() => {
                    (self.warn)(format!("{silence}; a trigger or an index may be slow"));
                }
                Ok(Err(cause)) => {
                    return MirrorError::Unavailable(format!("{silence}; on a second connection: {cause}"));
                }
                _ => return MirrorError::Unavailable(silence),
            }
        }
    }

    /// Makes the views obey the row-level security of their reader, unless the user has set that option either way.
    fn secure_views(&self, prefix: &str) -> Result<()> {
        if self.select("SELECT WHERE current_setting('server_version_num')::int >= 150000")?.is_empty() {
            (self.warn)(format!(
                "before PostgreSQL 15, the views history, payments and {STATUS_VIEW} bypass row-level security; \
                 revoke them from restricted readers"
            ));
            return Ok(());
        }
        let open = self.query_catalogue(
            "SELECT relname FROM pg_class WHERE relnamespace = (TABLE own_schema) AND relkind = 'v'
                AND coalesce(reloptions::text, '') NOT LIKE '%security_invoker%'",
        )?;
        let is_open = |view: &&str| open.iter().any(|row| row.first() == Some(view.as_bytes()));
        let mut views = OTHER_NAMES.into_iter().chain([STATUS_VIEW]).filter(is_open);
        views.try_for_each(|view| self.execute(&format!("ALTER VIEW {prefix}{view} SET (security_invoker = true)")))
    }

    /// Runs a query on the catalogue, in which `own_schema` has the `oid` of the mirror's schema if that exists.
    fn query_catalogue(&self, query: &str) -> Result<Vec<Row>> {
        let statement = format!("WITH own_schema AS (SELECT oid FROM pg_namespace WHERE nspname = ANY($1)) {query}");
        self.query(&statement, &[Column::new("schema", ColumnType::Text)], &[&Row::of(&[&self.server.schema])])
    }

    /// Disconnects a mirror of these tables that has hung in the middle of sending a statement or its rows. None of the
    /// server's timeouts ends that wait. The blocked mirror gets here when it reconnects after its lock timeout.
    fn disconnect_hung_mirror(&self) -> Result<Vec<Row>> {
        self.query_catalogue(&format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
            WHERE (datname, usename) = (current_database(), session_user)
                AND application_name = current_setting('application_name') AND state = 'active'
                AND wait_event = 'ClientRead' AND state_change < now() - interval '{HUNG_SECONDS} s'
                AND pid IN (
                    SELECT pid FROM pg_locks JOIN pg_class ON pg_class.oid = relation
                    WHERE relnamespace = (TABLE own_schema) AND relname = 'quipu_mirror' AND mode = 'RowExclusiveLock'
                )"
        ))
    }
}

impl Connection for Postgres {
    fn execute(&self, statements: &str) -> Result<()> {
        self.wait(self.client.batch_execute(statements))
    }

    fn query(&self, statement: &str, columns: &[Column], rows: &[&Row]) -> Result<Vec<Row>> {
        let mut results = Vec::new();
        for rows in chunks(rows) {
            let (element_types, array_types): (Vec<_>, Vec<_>) = columns.iter().map(types).unzip();
            let mut arrays = Vec::from_iter(element_types.iter().map(|element| Row::array(element, rows.len())));
            for row in rows {
                arrays.iter_mut().zip(row.fields()).for_each(|(array, field)| array.push_field(field));
            }
            let parameters = arrays.iter().map(|array| Encoded(array.bytes())).zip(array_types);
            self.wait(async {
                let mut stream = pin!(self.client.query_typed_raw(statement, parameters).await?);
                while let Some(result) = stream.try_next().await? {
                    results.push(read_row(&result)?);
                }
                Ok(())
            })?;
        }
        Ok(results)
    }

    fn append(&self, sql: &Sql, SqlTable { name, columns, .. }: &SqlTable, rows: &[&Row]) -> Result<()> {
        let statement = format!("COPY {}{name} ({}) FROM STDIN (FORMAT binary)", sql.prefix, names(columns));
        let width = i16::try_from(columns.len()).expect("a table has few columns");
        for rows in chunks(rows) {
            let mut data = COPY_HEADER.to_vec();
            for row in rows {
                data.put_i16(width);
                data.put_slice(row.bytes());
            }
            data.put_i16(-1);
            self.wait(async {
                let mut sink = pin!(self.client.copy_in(&statement).await?);
                sink.send(Bytes::from(data)).await?;
                sink.finish().await
            })?;
        }
        Ok(())
    }

    fn upsert(&self, sql: &Sql, table: &SqlTable, rows: &[&Row]) -> Result<()> {
        self.query(&sql.upsert(table), &table.columns, rows).map(drop)
    }

    fn identity(&self) -> Result<Option<Vec<u8>>> {
        let policy = self.query_catalogue(&format!(
            "SELECT pg_policy.oid FROM pg_policy JOIN pg_class ON pg_class.oid = polrelid
            WHERE relnamespace = (TABLE own_schema) AND relname = 'quipu_mirror' AND polname = '{RESTORED}'"
        ))?;
        Ok(policy.first().map(|row| row.bytes().to_vec()))
    }

    /// `pg_restore --jobs` does not keep the order of the dump.
    fn is_restoring(&self) -> Result<bool> {
        let query =
            "SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'pg_restore'";
        Ok(!self.select(query)?.is_empty())
    }

    fn act_as_owner(&self) -> Result<()> {
        let query =
            "SELECT set_config('role', pg_get_userbyid(relowner), true), set_config('row_security', 'off', true)
            FROM pg_class WHERE relnamespace = (TABLE own_schema) AND relname = 'quipu_mirror'";
        self.query_catalogue(query).map(drop)
    }

    fn complete(&self, Sql { prefix, .. }: &Sql, has_new_tables: bool) -> Result<()> {
        if self.identity()?.is_none() {
            self.execute(&format!("CREATE POLICY {RESTORED} ON {prefix}quipu_mirror USING (false)"))?;
        }
        let restricted = "SELECT relname FROM pg_class WHERE relnamespace = (TABLE own_schema) AND relrowsecurity";
        let is_ours = |row: &Row| version_1_tables().any(|table| row.first() == Some(table.name.as_bytes()));
        // Default privileges would show a restricted reader every row of a new table.
        if has_new_tables && self.query_catalogue(restricted)?.iter().any(is_ours) {
            for SqlTable { name, .. } in version_2_tables() {
                self.execute(&format!("ALTER TABLE {prefix}{name} ENABLE ROW LEVEL SECURITY"))?;
                (self.warn)(format!("the new table {name} has row-level security too; add a policy for its readers"));
            }
        }
        if has_new_tables {
            (self.warn)("from PostgreSQL 15 on, readers of the views also need SELECT on their tables".to_owned());
        }
        self.secure_views(prefix)
    }

    fn begin(&self, access: Access) -> Result<()> {
        let is_exclusive = access == Access::Create;
        // For the user's triggers. The schema comes last, so that it hides no other table from them.
        let schema = quoted(&self.server.schema).replace('\\', r"\\").replace('\'', "''");
        // At a stricter level, which a user can make the default, a statement would not see what the lock's last holder wrote.
        self.execute(&format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {}; SET LOCAL statement_timeout = 0;
            SET LOCAL idle_in_transaction_session_timeout = '{HUNG_SECONDS} s'; SET LOCAL jit = off;
            SELECT set_config('search_path', concat_ws(',', nullif(current_setting('search_path'), ''), E'{schema}'), true);
            SELECT pg_advisory_xact_lock({EXCLUSIVE_LOCK}) WHERE {is_exclusive}",
            LOCK_TIMEOUT.as_millis(),
        ))
    }

    fn relations(&self) -> Result<Vec<Row>> {
        self.query_catalogue(
            "SELECT relname, conname FROM pg_class
            LEFT JOIN pg_constraint ON conrelid = pg_class.oid AND conname = 'quipu_' || relname || '_key'
            WHERE relnamespace = (TABLE own_schema)",
        )
    }

    fn prepare(&self) -> Result<()> {
        // A role that may not do this can still mirror.
        drop(self.disconnect_hung_mirror());
        // `IF NOT EXISTS` would need the privilege to create schemas even if the schema exists.
        let has_schema = || self.query_catalogue("TABLE own_schema").map(|rows| !rows.is_empty());
        // The lock is shared with the mirrors of all other schemas, so a mere reconnection must not wait for it.
        if has_schema()? {
            return Ok(());
        }
        self.begin(Access::Create)?;
        if !has_schema()? {
            let statement = format!("CREATE SCHEMA {}", quoted(&self.server.schema));
            self.execute(&statement).map_err(|error| {
                error.explained(
                    &format!("cannot create schema {:?}", self.server.schema),
                    "have an administrator create it for this user, or name another one with --schema",
                )
            })?;
        }
        self.execute("COMMIT")
    }
}

/// Splits rows into the parts for one statement each.
fn chunks<'a>(rows: &'a [&'a Row]) -> impl Iterator<Item = &'a [&'a Row]> {
    let mut bytes = 0_usize;
    rows.split_inclusive(move |row| {
        bytes = bytes.saturating_add(row.bytes().len());
        let is_full = bytes >= STATEMENT_BYTES;
        bytes = if is_full { 0 } else { bytes };
        is_full
    })
}

/// The type of a column of input rows, and that of its array. Lists are only ever appended.
fn types(column: &Column) -> (Type, Type) {
    match column.kind {
        ColumnType::Flag => (Type::BOOL, Type::BOOL_ARRAY),
        ColumnType::Number => (Type::INT8, Type::INT8_ARRAY),
        ColumnType::Time => (Type::TIMESTAMPTZ, Type::TIMESTAMPTZ_ARRAY),
        ColumnType::Decimal => (Type::NUMERIC, Type::NUMERIC_ARRAY),
        ColumnType::Binary => (Type::BYTEA, Type::BYTEA_ARRAY),
        ColumnType::Text if column.name == VALUE_JSON => (Type::JSONB, Type::JSONB_ARRAY),
        ColumnType::Text | ColumnType::List => (Type::TEXT, Type::TEXT_ARRAY),
    }
}

fn read_row(result: &tokio_postgres::Row) -> Result<Row, tokio_postgres::Error> {
    let mut row = Row::default();
    for index in 0..result.len() {
        row.push_field(result.try_get::<_, Option<Encoded<'_>>>(index)?.map(|field| field.0));
    }
    Ok(row)
}

/// A value of any type in PostgreSQL's binary format.
#[derive(Debug)]
struct Encoded<'a>(&'a [u8]);

impl ToSql for Encoded<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, BoxedError> {
        out.put_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

impl<'a> FromSql<'a> for Encoded<'a> {
    fn from_sql(_: &Type, bytes: &'a [u8]) -> Result<Self, BoxedError> {
        Ok(Self(bytes))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}
