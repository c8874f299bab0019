//! Translation of log filters that name modules by the paths of earlier releases.
//!
//! The target of a log line is its module path, so a filter such as `quipu_node::http=debug` would stop matching when
//! that module moves. If you move a module that logs, add a row to [`MOVED`].

use tracing_subscriber::filter::LevelFilter;

/// The former and the current path of each module that logs and has moved. A module has a row for each of its
/// former paths.
#[rustfmt::skip]
const MOVED: &[(&str, &str)] = &[
    ("quipu_node::api::admin::archive_peer", "quipu_node::server::metrics"),
    ("quipu_node::api::http::listener", "quipu_node::server::listener"),
    ("quipu_node::api::http::tls", "quipu_node::server::tls"),
    ("quipu_node::behind", "quipu_node::sync::lag_monitor"),
    ("quipu_node::checkers", "quipu_node::validation::signature_pool"),
    ("quipu_node::client::known", "quipu_client::client::known_network"),
    ("quipu_node::client_service", "quipu_node::api::service"),
    ("quipu_node::command", "quipu_node::cli"),
    ("quipu_node::command::signals", "quipu_node::cli::signals"),
    ("quipu_node::contradiction", "quipu_node::evidence::fork"),
    ("quipu_node::damage", "quipu_node::storage::corruption"),
    ("quipu_node::door", "quipu_node::mempool::ingress"),
    ("quipu_node::executor", "quipu_node::storage::executor"),
    ("quipu_node::history", "quipu_node::sync::backfill"),
    ("quipu_node::http", "quipu_node::api::http"),
    ("quipu_node::http::listener", "quipu_node::server::listener"),
    ("quipu_node::http::tls", "quipu_node::server::tls"),
    ("quipu_node::images", "quipu_node::sync::snapshot_server"),
    ("quipu_node::inspect_peers", "quipu_node::event_loop::peer_inbound"),
    ("quipu_node::log_writer", "quipu_node::storage::log_writer"),
    ("quipu_node::logs::queue", "quipu_node::telemetry::logging::queue"),
    ("quipu_node::network::service", "quipu_node::network::client_connection"),
    ("quipu_node::network::transport", "quipu_client::transport::quic"),
    ("quipu_node::operations", "quipu_node::api::admin"),
    ("quipu_node::operations::supervisor", "quipu_node::api::admin::systemd"),
    ("quipu_node::panics", "quipu_node::threads::panics"),
    ("quipu_node::priority", "quipu_node::threads::priority"),
    ("quipu_node::prune", "quipu_node::storage::pruner"),
    ("quipu_node::reload", "quipu_node::start::reload"),
    ("quipu_node::replica::certify", "quipu_node::replica::certificates"),
    ("quipu_node::replica::follow", "quipu_node::replica::follower"),
    ("quipu_node::run", "quipu_node::event_loop"),
    ("quipu_node::run::show", "quipu_node::event_loop::status"),
    ("quipu_node::run::testify", "quipu_node::event_loop::misbehaviour"),
    ("quipu_node::scrub", "quipu_node::storage::scrubber"),
    ("quipu_node::scrub", "quipu_node::threads::priority"),
    ("quipu_node::space", "quipu_node::storage::disk_monitor"),
    ("quipu_node::start::bring_up", "quipu_node::start::state_sync"),
    ("quipu_node::start::kept", "quipu_node::start::rollback_check"),
    ("quipu_node::start::parts", "quipu_node::start::components"),
    ("quipu_node::start::place", "quipu_node::start::identity"),
    ("quipu_node::suppliers", "quipu_node::sync::peer_set"),
    ("quipu_node::suppliers::outside", "quipu_node::sync::environment"),
];

/// Returns `filter` with a further directive for each moved module, which sets the level that the module gets by any
/// of its paths. As in `EnvFilter`, a directive applies to every target that starts with its own, and the longest wins.
pub(super) fn with_current_paths(filter: &str) -> String {
    let directives: Vec<(&str, String)> = filter.split(',').filter_map(split_directive).collect();
    let mut translated = filter.to_owned();
    for (_, current) in MOVED {
        let rows = MOVED.iter().filter(|(_, path)| path == current);
        let paths = Vec::from_iter(rows.map(|(former, _)| former).chain([current]));
        let applies = |(target, _): &&(&str, String)| paths.iter().any(|path| path.starts_with(target));
        let (spans, levels): (Vec<_>, Vec<_>) =
            directives.iter().filter(applies).partition(|(_, rest)| rest.starts_with('['));
        // Always set, or the module would inherit the directive of a parent that it did not have before.
        let level = levels.into_iter().max_by_key(|(target, _)| target.len());
        translated.extend([",", current, level.map_or("=off", |(_, rest)| rest)]);
        for (_, rest) in spans.into_iter().filter(|(target, _)| !current.starts_with(target)) {
            translated.extend([",", current, rest]);
        }
    }
    translated
}

/// Splits `target[span{field=value}]=level` after the target. Every part is optional.
fn split_directive(directive: &str) -> Option<(&str, String)> {
    let directive = Some(directive.trim()).filter(|directive| !directive.is_empty())?;
    if directive.parse::<LevelFilter>().is_ok() {
        return Some(("", format!("={directive}")));
    }
    let (target, rest) = directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
    Some((target, rest.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tracing::{Level, enabled};
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::super::parse_filter;
    use super::*;

    /// Whether `filter` lets debug lines through from the HTTP listener, from the event loop and from the client.
    fn debug_lines(filter: &str) -> [bool; 3] {
        let subscriber = tracing_subscriber::registry().with(parse_filter(filter).unwrap());
        tracing::subscriber::with_default(subscriber, || {
            [
                enabled!(target: "quipu_node::server::listener", Level::DEBUG),
                enabled!(target: "quipu_node::event_loop", Level::DEBUG),
                enabled!(target: "quipu_client::client::known_network", Level::DEBUG),
            ]
        })
    }

    #[test]
    fn a_filter_selects_the_same_lines_as_before_the_modules_moved() {
        for (filter, expected) in [
            ("info", [false, false, false]),
            ("info,quipu_node=debug", [true, true, true]),
            ("info,quipu_node::http=debug", [true, false, false]),
            ("quipu_node::run", [false, true, false]),
            ("debug,quipu_node::client=warn", [true, true, false]),
            ("quipu_node::http::listener=info,quipu_node::http=debug", [false, false, false]),
            ("quipu_node::http::listener=debug,quipu_node::http=off", [true, false, false]),
            // Current paths, alone and against former ones.
            ("info,quipu_node::api=debug", [true, false, false]),
            ("info,quipu_node::server=debug", [true, false, false]),
            ("quipu_node=debug,quipu_client=warn", [true, true, false]),
        ] {
            assert_eq!(debug_lines(filter), expected, "{filter}");
        }
    }

    #[test]
    fn a_module_does_not_inherit_from_a_parent_that_it_did_not_have() {
        let subscriber = tracing_subscriber::registry().with(parse_filter("info,quipu_node::run=off").unwrap());
        tracing::subscriber::with_default(subscriber, || {
            assert!(!enabled!(target: "quipu_node::event_loop", Level::ERROR));
            assert!(enabled!(target: "quipu_node::event_loop::peer_inbound", Level::ERROR));
        });
    }

    #[test]
    fn every_current_path_is_a_module() {
        for (_, current) in MOVED {
            let file = current.replace("quipu_node", "src").replace("quipu_client", "client/src").replace("::", "/");
            assert!(Path::new(env!("CARGO_MANIFEST_DIR")).join(file + ".rs").exists(), "{current}");
        }
    }
}
