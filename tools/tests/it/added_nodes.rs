//! An operator's commands know the nodes that are not in the genesis, or say that they do not.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::protocol::{RequestBody, ResponseBody, Unavailable};
use quipu_testkit::{Process, wait_until};
use serde_json::Value;

use crate::lying_node::gateway::{self, Script};
use crate::run::daemon::free_address;
use crate::run::network::Network;
use crate::run::{assert_has, command, number};
use crate::site::Site;

#[test]
fn commands_know_an_added_node_with_and_without_a_quorum() {
    let mut site = Site::of(&["a", "b"]);
    site.init("newcomer", &free_address(), &[]);
    site.start_all();
    a_running_top_shows_the_node_once_it_is_added(&site);
    let height = number(&site.ok("tx put added yes --timeout 60s")["height"]);
    wait_until("every node has executed the change", || {
        let has_executed = |node: &&Value| node["height"].is_string() && number(&node["height"]) >= height;
        site.status().iter().filter(has_executed).count() == 3
    });

    wait_until("bench has measured the added node", || {
        let report = site.ok("bench --through newcomer --transactions 20 --clients 2 --timeout 60s");
        assert_eq!(report["committed"], "20");
        report["processes"].as_array().unwrap().iter().any(|process| process["name"] == "newcomer")
    });

    site.kill("b");
    wait_until("the network has no leader", || site.status().iter().all(|node| node["role"] != "leader"));
    wait_until("the status lists the added node", || {
        site.status().get(2).is_some_and(|node| node["role"] == "learner")
    });
    wait_until("the added node is backed up", || {
        site.run("backup create --node newcomer --timeout 5s").code == Some(0)
    });

    site.kill("a");
    wait_until("doctor knows the node without any founder", || {
        let checks = site.run("doctor newcomer").out;
        checks.contains("learner") && !checks.contains("does not list this node")
    });
}

fn a_running_top_shows_the_node_once_it_is_added(site: &Site) {
    // `script` gives the program a terminal.
    let mut script = Command::new("script");
    let line = format!("stty rows 40 cols 130; {} top --network .", quipu_testkit::cli_program());
    script.args(["--quiet", "--flush", "--command", &line, "drawn"]).current_dir(site.dir());
    let top = command(site.dir(), &["top"]);
    script.envs(top.get_envs().filter_map(|(name, value)| Some((name, value?)))).env("TERM", "xterm");
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut keys = child.stdin.take().unwrap();
    let top = Process::adopt(child);
    let has_drawn =
        |text: &str| String::from_utf8_lossy(&std::fs::read(site.path("drawn")).unwrap_or_default()).contains(text);
    wait_until("top shows the founders", || has_drawn("follower"));
    assert!(!has_drawn("newcomer"));
    site.ok("node add newcomer/node.pub.toml --timeout 60s");
    wait_until("top shows the added node", || has_drawn("newcomer"));
    keys.write_all(b"q").unwrap();
    top.wait_for_exit();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn commands_say_so_if_no_node_sends_the_membership() {
    let network = Network::up(1);
    network.down();
    let script = Arc::<Mutex<Script>>::default();
    script.lock().unwrap().intercept = Some(Box::new(|request| {
        let is_withheld = matches!(request, RequestBody::Membership | RequestBody::Block { .. });
        (Duration::ZERO, is_withheld.then_some(ResponseBody::Unavailable(Unavailable::NoLeader)))
    }));
    let _node = gateway::start(&network.path("node1"), &script);
    for line in ["network status --timeout 2s", "top --once"] {
        wait_until(&format!("`{line}` warns"), || network.run(line).out.contains("only the nodes of the genesis"));
    }
    let refused = network.run("backup create --node node2 --timeout 2s").expect(5);
    assert_has(&refused.error().1, "no node sent a later membership");
}
