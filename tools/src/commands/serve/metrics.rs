//! The metrics server behind the daemons' option `--metrics`.

use std::fmt;
use std::net::SocketAddr;

use quipu_node::server::metrics::MetricsServer;

use crate::error::CliError;

/// Starts the server if `address` is given. `render` is called at each scrape.
pub(super) fn serve_metrics(
    address: Option<SocketAddr>,
    render: impl Fn() -> Result<String, fmt::Error> + Clone + Send + Sync + 'static,
) -> Result<Option<MetricsServer>, CliError> {
    let Some(address) = address else { return Ok(None) };
    MetricsServer::start(address, render).map(Some).map_err(|error| {
        CliError::general("listen", format!("cannot listen on TCP {address}: {error}"))
            .hint("choose another address with --metrics")
    })
}
