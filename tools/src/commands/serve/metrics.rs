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

#[cfg(test)]
mod tests {
    use quipu_node::server::metrics::Metric;

    use crate::commands::serve::{feeder, mirror, relay};

    fn assert_listed<T>(table: &[Metric<T>], page: &str) {
        for Metric { name, .. } in table {
            assert!(page.contains(&format!("`{name}`")), "the manual lacks {name}");
        }
    }

    #[test]
    fn the_manual_lists_every_metric() {
        assert_listed(feeder::metrics::METRICS, include_str!("../../../../docs/witnesses.md"));
        assert_listed(mirror::metrics::METRICS, include_str!("../../../../docs/mirror.md"));
        assert_listed(relay::metrics::METRICS, include_str!("../../../../docs/intents.md"));
    }
}
