//! `cargo xtask observe`: tests the monitoring set-up. A real Prometheus scrapes a live network, loads our alert rules,
//! and evaluates every query of our dashboard.
//!
//! The test fails if a query has no data although the network has traffic, or if an alert fires on a healthy network.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quipu_testkit::Process;
use serde_json::Value;

use crate::check::Outcome;
use crate::cleanup::CleanupGuard;
use crate::{command, programs, setup};

const ALERTS: &str = "node/packaging/prometheus/alerts.yml";
const ALERT_TESTS: &str = "node/packaging/prometheus/alerts.test.yml";
const DASHBOARD: &str = "node/packaging/grafana/quipu.json";
/// How long a query may return no data. A rate needs several scrapes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The programs of Prometheus.
struct Tools {
    prometheus: PathBuf,
    promtool: PathBuf,
}

/// `cargo xtask observe`.
pub(crate) fn run(root: &Path, built: Option<&Path>) -> anyhow::Result<()> {
    if built.is_none() {
        setup::prepare(root, setup::Purpose::Tests, false)?;
    }
    check(root, &programs::given_or_built(root, built, programs::Profile::Test)?)?
        .report(quipu_testkit::is_ci())
        .map(drop)
}

/// Runs the test with the programs in `programs`. Skipped if Prometheus is not installed.
pub(crate) fn check(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    let target = setup::target_directory(root)?;
    let tools = setup::downloads::prometheus(&target).zip(setup::downloads::promtool(&target));
    let Some((prometheus, promtool)) = tools else {
        return Ok(Outcome::Skipped("Prometheus is not installed"));
    };
    let tools = Tools { prometheus, promtool };
    for arguments in [["check", "rules", ALERTS], ["test", "rules", ALERT_TESTS]] {
        let mut check = Command::new(&tools.promtool);
        ensure!(command::succeeds(check.args(arguments).current_dir(root))?, "promtool {} failed", arguments.join(" "));
    }
    let quipu = programs.join("quipu");
    CleanupGuard::scope("observe", &quipu, |folder| check_live_network(root, &tools, &quipu, folder))?;
    Ok(Outcome::Passed)
}

fn check_live_network(root: &Path, tools: &Tools, quipu: &Path, folder: &Path) -> anyhow::Result<()> {
    let network = folder.join("network");
    let run = |words: &[&str]| {
        let mut command = Command::new(quipu);
        command.args(words).env("QUIPU_NETWORK", &network).stdout(Stdio::null());
        ensure!(command::succeeds(&mut command)?, "quipu {} failed", words.join(" "));
        Ok(())
    };
    run(&["network", "up", "--nodes", "3", "--detach"])?;
    // Only a node with an archive has the metrics of the archive's panels.
    run(&["network", "down"])?;
    let config = network.join("node1/node.toml");
    std::fs::write(&config, std::fs::read_to_string(&config)? + "\n[archive]\nplace = 'archive'\n")?;
    run(&["network", "up", "--detach"])?;
    let targets = ["node1", "node2", "node3"].map(|node| operations_address(&network.join(node)));
    let targets = targets.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    let address = quipu_testkit::reserve_address().to_string();
    let _server = start_prometheus(root, tools, folder, &targets, &address)?;
    let url = format!("http://{address}");
    let queries = dashboard_queries(root)?;
    for query in &queries {
        let started = Instant::now();
        while evaluate(tools, &url, query)?.is_empty() {
            ensure!(
                started.elapsed() < QUERY_TIMEOUT,
                "this dashboard query returns no data for a live network: {query}"
            );
            // Rates have data only if there is traffic.
            run(&["tx", "put", "greeting", "hello"])?;
        }
    }
    let firing = evaluate(tools, &url, r#"ALERTS{alertstate="firing"}"#)?;
    ensure!(firing.is_empty(), "an alert fires on a healthy network: {firing}");
    let failures = evaluate(tools, &url, "prometheus_rule_evaluation_failures_total > 0")?;
    ensure!(failures.is_empty(), "alerts cannot be evaluated: {failures}");
    println!("   all {} dashboard queries return data, and no alert fires", queries.len());
    Ok(())
}

fn operations_address(node: &Path) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(node.join("node.toml"))?;
    let config: toml::Table = toml::from_str(&text)?;
    let listen = config.get("operations").and_then(|section| section.get("listen"));
    let listen = listen.and_then(toml::Value::as_str).context("node.toml has no `operations.listen`")?;
    Ok(listen.to_owned())
}

fn start_prometheus(
    root: &Path,
    tools: &Tools,
    folder: &Path,
    targets: &[String],
    address: &str,
) -> anyhow::Result<Process> {
    let config = serde_json::json!({
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [root.join(ALERTS)],
        "scrape_configs": [
            {"job_name": "quipu", "static_configs": [{"targets": targets}]},
            {"job_name": "prometheus", "static_configs": [{"targets": [address]}]},
        ],
    });
    // JSON is YAML.
    let file = folder.join("prometheus.yml");
    std::fs::write(&file, config.to_string())?;
    let mut server = Command::new(&tools.prometheus);
    server
        .arg(format!("--config.file={}", file.display()))
        .arg(format!("--storage.tsdb.path={}", folder.join("prometheus").display()))
        .arg(format!("--web.listen-address={address}"))
        .args(["--log.level=error"])
        .current_dir(folder);
    let server = Process::adopt(server.spawn().context("cannot start prometheus")?);
    let started = Instant::now();
    while evaluate(tools, &format!("http://{address}"), "vector(1)").is_err() {
        ensure!(started.elapsed() < QUERY_TIMEOUT, "prometheus did not start in time");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(server)
}

/// Returns the dashboard's queries, with Grafana's variables filled in.
fn dashboard_queries(root: &Path) -> anyhow::Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(&std::fs::read_to_string(root.join(DASHBOARD))?)?;
    let panels = dashboard.get("panels").and_then(Value::as_array).context("the dashboard has no panels")?;
    let targets = panels.iter().filter_map(|panel| panel.get("targets")?.as_array()).flatten();
    let expressions = targets.filter_map(|target| target.get("expr")?.as_str());
    let expressions: Vec<String> =
        expressions.map(|expression| expression.replace("$__rate_interval", "5s").replace("$node", ".*")).collect();
    match expressions.is_empty() {
        true => bail!("{DASHBOARD} has no queries"),
        false => Ok(expressions),
    }
}

/// Evaluates a PromQL query. The result is empty if there is no data.
fn evaluate(tools: &Tools, url: &str, query: &str) -> anyhow::Result<String> {
    let output = Command::new(&tools.promtool).args(["query", "instant", url, query]).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{query}: {}", errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
