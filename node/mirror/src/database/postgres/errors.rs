//! Which of PostgreSQL's errors are worth a retry. See <https://www.postgresql.org/docs/current/errcodes-appendix.html>.

use std::error::Error as _;
use std::io;

use tokio_postgres::Error;
use tokio_postgres::error::DbError;

use crate::error::MirrorError;

/// The SQLSTATE classes and codes after which a retry can succeed.
const TRANSIENT_STATES: [&str; 13] = [
    "08",    // connection
    "25006", // a standby, or a database that is read-only for maintenance
    "25P03", // idle_in_transaction_session_timeout
    "25P04", // transaction_timeout
    "26000", // a pooler has lost a prepared statement
    "40",    // deadlock or serialization failure
    "42P05", // a pooler has kept another client's prepared statement
    "53",    // no disk space, memory or free connection
    "55006", // object in use
    "55P03", // lock timeout
    "57",    // shutdown or cancellation
    "58",    // I/O error
    "72",    // snapshot too old
];
/// PgBouncer gives every failed login the code 08P01. With these texts, the cause is no outage.
const POOLER_REFUSALS: [&str; 7] = [
    "authentication failed",
    "no such user",
    "no such database",
    "login rejected",
    "not allowed",
    "SSL required",
    "unsupported startup parameter",
];

pub(super) fn classify_login(error: &Error, has_had_tables: bool) -> MirrorError {
    let Some(refusal) = error.as_db_error() else {
        return classify(error);
    };
    let is_transient = match refusal.code().code() {
        "08P01" => has_had_tables || !POOLER_REFUSALS.iter().any(|text| refusal.message().contains(text)),
        // ALLOW_CONNECTIONS is off.
        "55000" => true,
        // The database, the role or its right to connect is gone, as during a restore or maintenance. A missing role
        // looks like a wrong password.
        "3D000" | "28000" | "28P01" | "42501" => has_had_tables,
        _ => return classify(error),
    };
    describe(refusal, is_transient)
}

fn describe(refusal: &DbError, is_transient: bool) -> MirrorError {
    let advice = (refusal.code().code() == "25P04").then_some("if this repeats, raise the role's transaction_timeout");
    let detail = refusal.detail().or(advice).map(|detail| format!(" ({detail})"));
    MirrorError::of_database(&format_args!("{}{}", refusal.message(), detail.unwrap_or_default()), is_transient)
}

pub(super) fn classify(error: &Error) -> MirrorError {
    if let Some(refusal) = error.as_db_error() {
        return match refusal.code().code() {
            // A corrupt table or index.
            "XX001" | "XX002" => MirrorError::Damaged(describe(refusal, false).to_string()),
            code => describe(refusal, TRANSIENT_STATES.iter().any(|state| code.starts_with(state))),
        };
    }
    let Some(cause) = error.source() else {
        return MirrorError::of_database(error, error.is_closed());
    };
    // These two kinds mean a wrong certificate, or a server that speaks another protocol.
    let is_transient =
        |cause: &io::Error| ![io::ErrorKind::InvalidData, io::ErrorKind::InvalidInput].contains(&cause.kind());
    // The driver has no types for these causes.
    let hint = match cause.to_string().as_str() {
        "password missing" => "; set PGPASSWORD or pass --password-file, because .pgpass and PGPASSFILE are not read",
        "server does not support TLS" => "; enable TLS on the server, or allow plain text with sslmode=disable",
        text if text.contains("peer certificate") => {
            "; name its issuer with sslrootcert=FILE, and use a host name in the certificate or sslmode=verify-ca"
        }
        _ => "",
    };
    MirrorError::of_database(&format_args!("{error}: {cause}{hint}"), cause.downcast_ref().is_some_and(is_transient))
}
