//! What operators see of real nodes: health, metrics, logs, and what a supervisor is told.

mod logs;
mod reference;
mod slow_writes;
mod supervisor;
mod upgrade;

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use quipu_client::protocol::ResponseBody;
use quipu_node::api::admin::metrics::CATALOGUE;
use quipu_node::config::ConfigFile;
use quipu_node::config::http::{HttpSettings, Tls, Token};
use quipu_node::start;
use quipu_testkit::http::{self, Connection, Response};
use quipu_testkit::reserve_address;

use crate::http::access::token;
use crate::processes::Processes;

/// The host name is not one of the node's, because read-only requests may use any.
fn try_get(address: SocketAddr, path: &str) -> io::Result<Response> {
    http::request(address, &format!("GET {path}"), &[("Host", "x")], b"")
}

fn get(address: SocketAddr, path: &str) -> Response {
    try_get(address, path).unwrap()
}

/// A node's metrics, or `None` if it does not serve them yet.
pub(crate) fn metrics(address: SocketAddr) -> Option<String> {
    let answer = try_get(address, "/metrics").ok()?;
    (answer.status == 200).then(|| answer.text())
}

/// Asks again until the answer has this status and holds this text.
pub(crate) fn wait_for(address: SocketAddr, path: &str, status: u16, text: &str) {
    let what = format!("{path} answers {status} with '{text}'");
    quipu_testkit::wait_for(&what, || match try_get(address, path) {
        Ok(told) if told.status == status && told.text().contains(text) => Ok(()),
        other => Err(other),
    });
}

/// A network whose nodes tell operators of themselves, and where.
pub(crate) fn watched(count: usize) -> (Processes, Vec<SocketAddr>) {
    let addresses: Vec<SocketAddr> = (0..count).map(|_| reserve_address()).collect();
    let next = std::cell::Cell::new(0);
    let tune = |config: &mut ConfigFile| {
        config.operations.listen = Some(addresses[next.replace(next.get() + 1)]);
        config.operations.tokens = vec![Token { name: "tester".to_owned(), ..token("secret") }];
    };
    let network = Processes::make(count, |_| {}, tune);
    (network, addresses)
}

/// The value of a metric without labels, or with exactly these.
pub(crate) fn value(metrics: &str, name: &str) -> f64 {
    let line = metrics.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
    line.unwrap_or_else(|| panic!("no {name} in {metrics}")).parse().unwrap()
}

#[test]
fn a_node_says_that_it_is_ready_or_which_part_fails() {
    let (mut network, addresses) = watched(3);
    network.launch(0);
    wait_for(addresses[0], "/livez", 200, "true");
    wait_for(addresses[0], "/readyz", 503, r#""part":"leader""#);
    let told = get(addresses[0], "/readyz");
    assert!(
        told.header("content-type").unwrap().contains("application/json") && told.text().contains("no leader is known"),
        "{told:?}"
    );
    (1..3).for_each(|node| network.launch(node));
    for address in &addresses {
        wait_for(*address, "/readyz", 200, "true");
    }
    (1..3).for_each(|node| network.kill(node));
    wait_for(addresses[0], "/readyz", 503, r#""part":"leader""#);
    assert_eq!(get(addresses[0], "/livez").status, 200, "a new start would not help it");
}

#[test]
fn a_silent_peer_is_unreachable_long_before_its_connection_times_out() {
    let (mut network, addresses) = watched(2);
    for node in 0..2 {
        let path = network.dir(node).join("node.toml");
        let config = std::fs::read_to_string(&path).unwrap();
        let config = format!("engine = 'paxos'\n{config}\n[timing]\nelection_ms = 10000\n");
        std::fs::write(path, config).unwrap();
        network.launch(node);
    }
    wait_for(addresses[0], "/metrics", 200, r#"quipu_peer_reachable{peer="node2"} 1"#);
    wait_for(addresses[0], "/version", 200, r#""engine":"paxos""#);
    network.kill(1);
    wait_for(addresses[0], "/metrics", 200, r#"quipu_peer_reachable{peer="node2"} 0"#);
    let metrics = get(addresses[0], "/metrics").text();
    assert_eq!(value(&metrics, r#"quipu_peer_connected{peer="node2"}"#), 1.0);
    assert_eq!(value(&metrics, r#"quipu_peer_link_cut{peer="node2"}"#), 0.0);
    assert_eq!(value(&metrics, r#"quipu_engine_info{engine="paxos"}"#), 1.0);
}

#[test]
fn every_metric_is_there_and_says_what_happened() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (mut network, addresses) = watched(3);
    (0..3).for_each(|node| network.launch(node));
    let converged_height = || runtime.block_on(async { network.converged(&network.client()).await[0].executed.height });
    runtime.block_on(async {
        let client = network.client();
        for round in 0..20 {
            let transaction = network.put("colour", &round.to_string());
            let answer = client.submit(&transaction, Duration::from_secs(60)).await;
            assert!(matches!(answer, Ok(ResponseBody::Executed(_))), "{answer:?}");
        }
    });
    // After an election, the new leader adds a block.
    let before = converged_height();
    let all: Vec<String> = addresses.iter().map(|address| get(*address, "/metrics").text()).collect();
    let executed = before.get() as f64..=converged_height().get() as f64;
    for metrics in &all {
        assert!(metrics.ends_with("# EOF\n"));
        let is_optional = |name: &str| {
            name == "quipu_arrival_left"
                || ["quipu_archive_", "quipu_shard_", "quipu_bft_"].iter().any(|prefix| name.starts_with(prefix))
        };
        for metric in CATALOGUE.iter().filter(|metric| !is_optional(metric.name)) {
            let family = metric.name.strip_suffix("_total").unwrap_or(metric.name);
            let described = format!("# HELP {family} {}\n# TYPE {family} {}\n", metric.help, metric.kind.name());
            assert!(metrics.contains(&described), "{family}: {metrics}");
            let samples = metrics.lines().filter(|line| line.starts_with(metric.name)).count();
            assert!(samples > 0, "no value of {}", metric.name);
        }
        let height = value(metrics, "quipu_executed_height");
        assert!(executed.contains(&height), "{height} is not in {executed:?}");
        assert_eq!(value(metrics, r#"quipu_transactions_total{result="applied"}"#), 20.0);
        assert_eq!(value(metrics, r#"quipu_transactions_total{result="failed"}"#), 0.0);
        assert_eq!(value(metrics, r#"quipu_stage_seconds_count{stage="execution"}"#), 20.0);
        assert_eq!(value(metrics, r#"quipu_stage_seconds_bucket{le="+Inf",stage="execution"}"#), 20.0);
        assert!(value(metrics, "quipu_store_bytes{in=\"buffers\"}") > 0.0);
        assert!(value(metrics, "quipu_disk_free_bytes") > value(metrics, "quipu_disk_floor_bytes"));
        assert_eq!(metrics.matches("quipu_peer_connected{").count(), 2);
    }
    let leaders: f64 = all.iter().map(|metrics| value(metrics, "quipu_is_leader")).sum();
    assert_eq!(leaders, 1.0);
}

#[test]
fn the_log_filter_is_changed_from_this_machine_or_with_a_token_and_by_no_web_page() {
    let (mut network, addresses) = watched(1);
    network.launch(0);
    let address = addresses[0];
    wait_for(address, "/readyz", 200, "true");
    let send = |headers: &[(&str, &str)], body: &str| {
        let response = http::request(address, "PUT /log", headers, body.as_bytes());
        response.unwrap().status
    };
    let local = ("Host", "localhost");
    let remote = ("Host", "ledger.example");
    assert_eq!(send(&[remote], "trace"), 421);
    assert_eq!(send(&[local, ("Origin", "http://ledger.example")], "trace"), 403);
    assert_eq!(send(&[local, ("Authorization", "Bearer guess")], "trace"), 401);
    assert_eq!(send(&[remote, ("Authorization", "Bearer secret")], "warn"), 200);
    assert_eq!(send(&[local], "info"), 200);
    assert_eq!(send(&[local], "quipu_node=loud"), 400);
    assert_eq!(send(&[local], &"a".repeat(10_000)), 413);
    assert!(get(address, "/log").text().contains(r#""filter":"info""#));
    assert!(!network.logged(0).contains("DEBUG"));
    assert_eq!(send(&[local], "info,quipu_node::api::http=debug"), 200);
    assert!(get(address, "/log").text().contains("quipu_node::api::http=debug"));
    // What is no request is worth a line at that level.
    let mut connection = Connection::open(address).unwrap();
    connection.write(b"nonsense\r\n\r\n");
    network.wait_for_log(0, "DEBUG");
}

#[test]
fn a_malformed_or_endless_request_costs_only_its_own_connection() {
    let (mut network, addresses) = watched(1);
    network.launch(0);
    let address = addresses[0];
    wait_for(address, "/readyz", 200, "true");
    assert_eq!(get(address, "/").status, 404);
    assert_eq!(get(address, "/metrics/../../etc/passwd").status, 404);
    let deletion = http::request(address, "DELETE /log", &[("Host", "x")], b"");
    assert_eq!(deletion.unwrap().status, 405);
    let told = http::request(address, "GET /livez", &[("Cookie", &"a".repeat(1 << 20))], b"").ok();
    assert!(told.is_none_or(|told| told.status == 431));
    // Each begins a request and never ends it.
    let silent: Vec<TcpStream> = (0..40)
        .map(|_| {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(b"GET /livez HTTP/1.1\r\nHost").unwrap();
            stream
        })
        .collect();
    wait_for(address, "/readyz", 200, "true");
    drop(silent);
}

#[test]
fn settings_that_would_fail_later_are_reported_before_the_start() {
    let refused = |tune: &dyn Fn(&mut ConfigFile)| {
        let network = Processes::make(1, |_| {}, tune);
        let checked = start::prepare(&network.dir(0), None).map(drop);
        checked.unwrap_err().to_string()
    };
    let missing = refused(&|config| {
        config.operations.listen = Some(reserve_address());
        config.operations.tls = Some(Tls { certificate: "missing.pem".into(), key: "missing.key".into() });
    });
    assert!(missing.contains("missing.pem"), "{missing}");
    let shared = refused(&|config| {
        let address = reserve_address();
        config.operations.listen = Some(address);
        config.http = Some(HttpSettings::local(address.port()));
    });
    assert!(shared.contains("choose another port"), "{shared}");
}
