//! What the daemons have in common: an HTTP listener with TLS and quotas, request bodies, error responses, metrics, and
//! the signals that stop them.
//!
//! The gateway and the daemons of the `quipu` command line also use this module. It is not a stable interface.

pub(crate) mod access;
pub(crate) mod body;
pub(crate) mod client_limits;
pub(crate) mod credentials;
pub(crate) mod json;
pub(crate) mod listener;
pub mod metrics;
pub(crate) mod problem;
mod request_log;
mod shutdown;
pub(crate) mod slots;
pub(crate) mod tls;
pub(crate) mod url;

use std::net::SocketAddr;
use std::path::PathBuf;

#[doc(hidden)]
pub use self::access::note_routes;
pub use self::body::{BodyFormat, body_format, check_write_headers, read as read_body};
pub use self::client_limits::MemoryReservation;
pub use self::json::{Binary, Digest, Number};
pub use self::listener::{Listener, Routes};
pub use self::problem::{NO_ROUTE, NOT_FOUND, Problem, ProblemType, TOO_LARGE, WRONG_MEDIA_TYPE, WRONG_METHOD};
pub use self::shutdown::Shutdown;
pub use crate::collections::rate_limiter::RateLimiter;
pub use crate::diagnostics::log_limiter::LogLimiter;
pub use crate::diagnostics::request_ids::RequestIds;
#[doc(hidden)]
pub use crate::telemetry::access_log::{AccessLine, AccessLog, CurrentAccess};

/// Why an HTTP listener could not start.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The listen address could not be bound.
    #[error(
        "cannot listen on TCP {address}: {source}; is another program using it? The addresses are set under \
             [http] and [operations] in node.toml"
    )]
    Listen {
        /// The configured listen address.
        address: SocketAddr,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The TLS certificate or key cannot be used.
    #[error("{path}: {message}")]
    Tls {
        /// The path of the certificate or key file.
        path: PathBuf,
        /// What is wrong with the file.
        message: String,
    },
    /// The runtime's threads could not be spawned.
    #[error("the threads of the HTTP API could not be started: {0}")]
    Threads(std::io::Error),
}
