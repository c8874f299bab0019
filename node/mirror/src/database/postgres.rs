//! The connection to a PostgreSQL server.

use std::error::Error;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{SinkExt, TryStreamExt};
use quipu_analytics::tables::ColumnType;
use tokio::runtime::{Builder, Runtime};
use tokio_postgres::Client;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

use super::{Access, Connection, LOCK_TIMEOUT, Result, tls};
use crate::error::MirrorError;
use crate::row::Row;
use crate::schema::{Column, Sql, SqlTable, VALUE_JSON, names, quoted};
use crate::target::Server;

/// How long the mirror waits for the answer to a statement. It needs no TCP keepalive, because it never waits otherwise.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a hung mirror keeps its locks.
const HUNG_SECONDS: u32 = 15;
/// A statement gets about this many bytes of rows, so that the timeouts do not depend on the size of a batch.
const STATEMENT_BYTES: usize = 1024 * 1024;
/// The key of the advisory lock of [`Access::Create`].
const EXCLUSIVE_LOCK: i64 = i64::from_be_bytes(*b"quipusql");
/// The signature of binary `COPY`, no flags and no header extension.
const COPY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
/// The SQLSTATE classes and codes after which a retry can succeed: connection, deadlock, resources, shutdown or
/// cancellation, lock timeout, idle timeout, and a standby that has not been promoted yet.
const TRANSIENT_STATES: [&str; 7] = ["08", "40", "53", "57", "55P03", "25P03", "25006"];

type BoxedError = Box<dyn Error + Send + Sync>;

pub(super) struct Postgres {
    client: Client,
    /// Drives the socket during each call, and closes it when it is dropped.
    runtime: Runtime,
    schema: String,
}

impl Postgres {
    pub(super) fn connect(server: &Server) -> Result<Self> {
        let (config, tls) = (server.config_with_password()?, tls::connector(server)?);
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| MirrorError::of_database(&error, true))?;
        let (client, socket) = wait(&runtime, server.connect_timeout, config.connect(tls))?;
        if let Some(encoding) = socket
            .parameter("server_encoding")
            .filter(|name| !["UTF8", "SQL_ASCII"].contains(name))
        {
            return Err(MirrorError::Refused(format!(
                "the database's encoding {encoding:?} cannot hold every key and value; create one with ENCODING 'UTF8'"
            )));
        }
        runtime.spawn(socket);
        Ok(Self {
            client,
            runtime,
            schema: server.schema.clone(),
        })
    }

    fn wait<T>(&self, statement: impl Future<Output = Result<T, tokio_postgres::Error>>) -> Result<T> {
        wait(&self.runtime, STATEMENT_TIMEOUT, statement)
    }

    /// Runs a query on the catalogue, in which `own_schema` has the `oid` of the mirror's schema if that exists.
    fn query_catalogue(&self, query: &str) -> Result<Vec<Row>> {
        let statement = format!("WITH own_schema AS (SELECT oid FROM pg_namespace WHERE nspname = ANY($1)) {query}");
        self.query(
            &statement,
            &[Column::new("schema", ColumnType::Text)],
            &[&Row::of(&[&self.schema])],
        )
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
                arrays
                    .iter_mut()
                    .zip(row.fields())
                    .for_each(|(array, field)| array.push_field(field));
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
        let statement = format!(
            "COPY {}{name} ({}) FROM STDIN (FORMAT binary)",
            sql.prefix,
            names(columns)
        );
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

    fn begin(&self, access: Access) -> Result<()> {
        let is_exclusive = access == Access::Create;
        // At a stricter level, which a user can make the default, a statement would not see what the lock's last holder wrote.
        self.execute(&format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {}; SET LOCAL statement_timeout = {};
            SET LOCAL idle_in_transaction_session_timeout = '{HUNG_SECONDS} s'; SET LOCAL jit = off;
            SELECT pg_advisory_xact_lock({EXCLUSIVE_LOCK}) WHERE {is_exclusive}",
            LOCK_TIMEOUT.as_millis(),
            STATEMENT_TIMEOUT.as_millis(),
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
            let statement = format!("CREATE SCHEMA {}", quoted(&self.schema));
            self.execute(&statement).map_err(|error| {
                error.explained(
                    &format!("cannot create schema {:?}", self.schema),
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

fn wait<T>(
    runtime: &Runtime,
    limit: Duration,
    work: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T> {
    let stalled = |_| MirrorError::Unavailable(format!("the server did not answer within {} s", limit.as_secs()));
    let result = runtime.block_on(async { tokio::time::timeout(limit, work).await });
    result.map_err(stalled)?.map_err(|error| classify(&error))
}

fn classify(error: &tokio_postgres::Error) -> MirrorError {
    if let Some(refusal) = error.as_db_error() {
        let is_transient = TRANSIENT_STATES
            .iter()
            .any(|state| refusal.code().code().starts_with(state));
        let detail = refusal
            .detail()
            .map(|detail| format!(" ({detail})"))
            .unwrap_or_default();
        return MirrorError::of_database(&format_args!("{}{detail}", refusal.message()), is_transient);
    }
    let Some(cause) = error.source() else {
        return MirrorError::of_database(error, error.is_closed());
    };
    // These two kinds mean a wrong certificate, or a server that speaks another protocol.
    let is_transient =
        |cause: &io::Error| ![io::ErrorKind::InvalidData, io::ErrorKind::InvalidInput].contains(&cause.kind());
    // The driver has no types for these causes.
    let hint = match cause.to_string().as_str() {
        "password missing" => "; set PGPASSWORD or pass --password-file",
        "server does not support TLS" => "; enable TLS on the server, or allow plain text with sslmode=disable",
        text if text.contains("peer certificate") => {
            "; use a host name in the certificate, and its issuer as sslrootcert=FILE"
        }
        _ => "",
    };
    MirrorError::of_database(
        &format_args!("{error}: {cause}{hint}"),
        cause.downcast_ref().is_some_and(is_transient),
    )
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
