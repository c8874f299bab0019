//! The reasons for which the contents of `node.toml` are rejected.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use super::DATA_DIR;

/// The file cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyntaxError {
    #[error("the file is in UTF-16 or UTF-32; save it as UTF-8")]
    WideEncoding,
    #[error("line {line} is not UTF-8; save the file as UTF-8")]
    NotUtf8 { line: usize },
    /// `cause` is the probable cause, if the line has one that is hard to see.
    #[error("{}", super::text::with_cause(error.to_string(), *cause))]
    Toml { error: Box<toml::de::Error>, cause: Option<&'static str> },
}

/// A setting has a value that is not allowed. The message names the setting and says how to correct it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidSetting {
    #[error("{field}: must be between {min} and {max}")]
    OutOfRange { field: &'static str, min: u64, max: u64 },
    #[error("max_clients: must be at least 1, or no client could connect")]
    NoClients,
    #[error(
        "disk.min_free_mib: must be at least {buffers} (memory.write_buffers_mib), so that the write buffers can still \
         be flushed, or 0 to disable the limit"
    )]
    MinFreeBelowBuffers { buffers: u64 },
    #[error("backup.dir: must be a directory outside '{DATA_DIR}', which is reserved for the store")]
    BackupDir,
    #[error("archive.{field}: {reason}")]
    Archive { field: &'static str, reason: String },
    #[error("execution.threads: must be between 1 and 256, or 0 for one thread per two cores")]
    TooManyThreads,
    #[error("log: {0}")]
    LogFilter(#[from] tracing_subscriber::filter::ParseError),
    #[error(
        "http.listen: {0} can be reached from other machines, so it needs a certificate ([http.tls]) and a token \
         ([[http.tokens]]); give both, or listen on 127.0.0.1"
    )]
    HttpUnprotected(SocketAddr),
    #[error("http.max_connections: must be 1 to {max}")]
    HttpConnections { max: usize },
    #[error("http.{field}: {count} entries are listed, at most {max} are allowed")]
    HttpListTooLong { field: &'static str, count: usize, max: usize },
    #[error("http.hosts: '{0}' is not a valid host name; give it without scheme and port, like node1.example.org")]
    HttpHost(String),
    #[error(
        "http.origins: '{0}' is not a valid origin; give scheme, host and port as browsers do, like \
         https://app.example.org"
    )]
    HttpOrigin(String),
    #[error("operations.listen: {0} is already used by [http]; choose another port")]
    AdminAddressInUse(SocketAddr),
    #[error(
        "operations.tokens: {0} is reachable from other machines, and without TLS the tokens would be sent in clear \
         text; configure a certificate in [operations.tls], or remove the tokens"
    )]
    AdminTokensWithoutTls(SocketAddr),
    #[error("tcp.listen: {address} is already used by [{section}]; choose another port, such as 7600")]
    TunnelAddressInUse { address: SocketAddr, section: &'static str },
    #[error("tcp.{field}: {error}")]
    Tcp { field: &'static str, error: quipu_client::TcpRouteError },
    #[error("proxy.trusted: list at most {max} entries; use CIDR ranges")]
    TooManyProxies { max: usize },
    #[error(
        "timing.heartbeat_ms: must be between {min} and {max} (a quarter of timing.election_ms), so that a few late \
         heartbeats do not start an election"
    )]
    Heartbeat { min: u64, max: u64 },
}

pub(super) fn check_range(field: &'static str, value: u64, range: RangeInclusive<u64>) -> Result<(), InvalidSetting> {
    if range.contains(&value) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    Err(InvalidSetting::OutOfRange { field, min, max })
}
