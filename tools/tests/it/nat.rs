//! Nodes, clients and daemons on hosts behind a router that translates addresses, forgets flows and drops packets.

use std::process::Command;

use quipu_testkit::{Router, wait_until};
use serde_json::json;

use crate::run::{assert_has, said, text};
use crate::site::hosts::Hosts;

const PUT: &str = "tx put key value --timeout 60s";

#[test]
fn a_voter_returns_although_the_router_keeps_the_flows_of_a_missing_port_forward() {
    let Some(mut hosts) = Hosts::new(&["a", "b"], Some("b")) else { return };
    hosts.site.found();
    hosts.start(&["a", "b"]);
    hosts.run("client", PUT).expect(0);

    hosts.nodes.remove("b").unwrap().stop();
    hosts.router.stop_forwarding();
    hosts.router.forget_flows();
    let dead_flow = format!("dst={} sport=7400 dport=7400 [UNREPLIED]", Router::PUBLIC);
    wait_until("the router has a dead flow of the listening port", || hosts.router.flows().contains(&dead_flow));
    hosts.router.forward_to(&hosts.hosts["b"]);
    hosts.start(&["b"]);
    hosts.run("client", PUT).expect(0);
    assert_has(&hosts.router.flows(), &dead_flow);
}

#[test]
fn a_firewall_that_admits_only_the_listening_port_is_passed_after_a_long_outage() {
    let Some(mut hosts) = Hosts::new(&["a", "b"], None) else { return };
    hosts.site.found();
    let [a, b] = ["a", "b"].map(|name| hosts.hosts[name].ip);
    hosts.start(&["a"]);
    wait_until("a dials from two ports", || hosts.router.flows().matches(&format!("src={a} dst={b}")).count() > 2);
    hosts.router.block(&format!("ip saddr {a} ip daddr {b} udp sport != 7400"));
    hosts.start(&["b"]);
    hosts.run("client", PUT).expect(0);
    assert_has(&hosts.nodes["b"].log(), &format!("from={a}:7400"));
}

#[test]
fn nodes_a_watch_a_mirror_and_a_gateway_leave_flows_that_are_dropped() {
    let Some(mut hosts) = Hosts::new(&["a", "b"], None) else { return };
    hosts.site.found();
    hosts.start(&["a", "b"]);
    let add = "gateway token add app --dir gateway --key client.key --namespace default --access write";
    hosts.run("client", PUT).expect(0);
    let token = text(&hosts.run("client", add).expect(0).json()["token"]);
    let gateway = hosts.daemon("gateway", "gateway --dir gateway --listen 127.0.0.1:7300");
    let watch = hosts.daemon("watch", "watch --from 0");
    let _mirror = hosts.daemon("mirror", "mirror copy.db --follow");
    gateway.wait_for_log("the gateway has started");
    let arrives = |key: &str| {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--fail",
            "--noproxy",
            "*",
            "--oauth2-bearer",
            &token,
            "http://127.0.0.1:7300/v1/apply",
        ]);
        curl.arg("--json").arg(json!({"operations": [{"op": "put", "key": key, "value": "1"}]}).to_string());
        wait_until("the gateway writes", || said(&mut hosts.hosts["client"].wrap(&curl)).code == Some(0));
        watch.wait_for_log(key);
        wait_until("the mirror has the key", || hosts.site.tool("sqlite3", "copy.db .dump").out.contains(key));
    };
    arrives("before-the-fault");
    hosts.router.drop_current_flows();
    arrives("after-the-fault");
    assert!(hosts.sessions("a") > 1, "the nodes have not met the fault");
}

#[test]
fn connections_outlast_new_source_ports_and_the_access_log_keeps_the_proven_address() {
    let Some(mut hosts) = Hosts::new(&["a", "b"], None) else { return };
    hosts.router.translate_sources();
    hosts.site.found();
    for name in ["a", "b"] {
        // With these, a session outlasts a stalled machine too.
        let timing = "[timing]\nelection_ms = 2500\nheartbeat_ms = 100\n[access_log]\npath = 'access.log'";
        hosts.site.configure(name, |config| format!("{config}\n{timing}\n"));
    }
    hosts.start(&["a", "b"]);
    hosts.run("client", PUT).expect(0);
    let watch = hosts.daemon("watch", "watch --from 0");
    watch.wait_for_log("key");
    let sessions = hosts.sessions("b");
    let mut moved = None;
    wait_until("a read is logged after its connection has moved", || {
        hosts.router.forget_flows();
        hosts.run("client", PUT).expect(0);
        let logs = hosts.site.read_text("a/access.log") + &hosts.site.read_text("b/access.log");
        let line = logs.lines().find(|line| line.contains("unverified_address") && line.ends_with('}'));
        moved = line.map(|line| (serde_json::from_str::<serde_json::Value>(line).unwrap(), logs.clone()));
        moved.is_some()
    });
    let (line, logs) = moved.unwrap();
    assert_ne!(line["peer"], line["unverified_address"]);
    assert!(logs.matches(&format!(r#""peer":{}"#, line["peer"])).count() > 1, "{logs}");
    assert_eq!(hosts.sessions("b"), sessions);
}

#[test]
fn large_writes_reach_both_nodes_through_links_that_reorder_packets() {
    let Some(mut hosts) = Hosts::new(&["a", "b"], None) else { return };
    hosts.site.found();
    hosts.hosts.values().for_each(|host| hosts.router.reorder_packets_to(host));
    hosts.start(&["a", "b"]);
    let value = "0123456789".repeat(10_000);
    hosts
        .site
        .write("rows.csv", format!("id,value\n{}", String::from_iter((0..10).map(|key| format!("{key},{value}\n")))));
    wait_until("packets to both nodes have been late", || {
        hosts.run("client", "tx import rows.csv --key id --value value --timeout 60s").expect(0);
        ["a", "b"].iter().all(|name| hosts.router.late_packets_to(&hosts.hosts[name]) > 0)
    });
    assert_eq!(hosts.run("client", "get 9 --proof --timeout 60s").expect(0).json()["value"], value);
}

#[test]
fn a_client_that_may_reach_only_the_last_of_many_nodes_is_served() {
    let Some(mut hosts) = Hosts::new(&["own"], None) else { return };
    hosts.router.block(&format!("ip saddr {} ip daddr != {}", hosts.hosts["client"].ip, hosts.hosts["own"].ip));
    // One connect timeout for each of these would take twice as long as the commands may.
    let mut learners = String::new();
    for number in 100..160 {
        hosts.site.init(&format!("n{number}"), &format!("10.0.1.{number}:7400"), &[]);
        learners += &format!(" --learner n{number}/node.pub.toml");
    }
    for line in [
        "key generate first.key",
        "key generate last.key",
        "key generate client.key",
        &format!("genesis organisation first --administrator first.key --out first.toml{learners}"),
        "genesis organisation last --administrator last.key --member app=client.key:writer --node own/node.pub.toml --out last.toml",
        "genesis new --name trial --approvals 1 first.toml last.toml --out genesis.toml",
        "genesis sign genesis.toml --administrator first.key",
        "genesis sign genesis.toml --administrator last.key",
    ] {
        hosts.site.ok(line);
    }
    hosts.site.copy("genesis.toml", "own/genesis.toml");
    hosts.start(&["own"]);
    hosts.nodes["own"].wait_for_log("role=\"leader\"");
    hosts.run("client", "tx put key value --timeout 30s").expect(0);

    // A round that begins at this node must not wait for each of the others either.
    hosts.nodes.remove("own").unwrap().stop();
    let (_, error) = hosts.run("client", "get key --timeout 15s").expect(5).error();
    assert!(!error.contains("before it was contacted"), "{error}");
}

#[test]
fn doctor_passes_a_node_behind_nat_that_its_peers_reach_and_fails_one_that_they_do_not() {
    let Some(mut hosts) = Hosts::new(&["a", "b", "c"], Some("b")) else { return };
    hosts.site.found();
    hosts.start(&["a", "b", "c"]);
    hosts.run("client", PUT).expect(0);
    wait_until("doctor is content", || {
        let found = hosts.doctor("b");
        found.code == Some(0) && found.out.contains("as is usual behind NAT")
    });
    hosts.router.stop_forwarding();
    hosts.router.forget_flows();
    // b still dials c, which says nothing about its own address.
    let [a, b] = ["a", "b"].map(|name| hosts.hosts[name].ip);
    hosts.router.block(&format!("ip saddr {b} ip daddr {a} udp sport 7400"));
    wait_until("doctor names the address", || hosts.doctor("b").out.contains("the other nodes do not reach it either"));
}

#[test]
fn a_packet_that_the_machine_cannot_send_is_not_called_unanswered() {
    let Some(mut hosts) = Hosts::new(&["a", "b"], None) else { return };
    hosts.site.found();
    hosts.hosts["a"].ip_commands("link set eth0 mtu 1220");
    hosts.hosts["client"].ip_commands("route delete default");
    hosts.start(&["a", "b"]);
    hosts.nodes["a"].wait_for_log("QUIC needs an MTU");
    wait_until("doctor names the MTU", || hosts.doctor("a").out.contains("QUIC needs an MTU"));
    assert_has(&hosts.run("client", "get key --timeout 5s").expect(5).error().1, "check its routes");
}
