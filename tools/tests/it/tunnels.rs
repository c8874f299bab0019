//! QUIC through TCP, among hosts whose router drops all UDP. The nodes' names are in no host's DNS.

use std::process::Command;

use quipu_testkit::{Process, SshAgent, can_run, tool, wait_until};

use crate::run::daemon::daemon;
use crate::run::{Rows as _, assert_has, said};
use crate::site::hosts::Hosts;

const PUT: &str = "tx put key value --wait certified --timeout 60s";
const PASSWORD: &str = "hunter2";

/// Hosts of these names and `edge`, without nodes.
fn without_udp(names: &[&'static str]) -> Option<Hosts> {
    let mut hosts = Hosts::new(&[], None)?;
    hosts.router.block("ip protocol udp");
    for name in names.iter().chain(&["edge"]) {
        hosts.hosts.insert(name, hosts.router.add_host());
    }
    // The machine's own proxy is out of reach.
    set(&mut hosts, &["HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"].map(|name| (name, "")));
    // So is its resolver.
    set(&mut hosts, &[("RES_OPTIONS", "timeout:1 attempts:1")]);
    Some(hosts)
}

/// Sets variables for all further commands.
fn set(hosts: &mut Hosts, variables: &[(&'static str, &str)]) {
    hosts.site.variables.extend(variables.iter().map(|(name, value)| (*name, (*value).into())));
}

fn direct_routes(hosts: &Hosts, names: &[&str]) -> Vec<String> {
    names.iter().map(|name| format!("{name}.example:7400={}:7600", hosts.hosts[name].ip)).collect()
}

/// Makes the directory of a node with a tunnel port, whose `[tcp]` goes on with `more`.
fn init(hosts: &mut Hosts, name: &str, more: &str) {
    hosts.site.init(name, &format!("{name}.example:7400"), &[]);
    hosts.site.configure(name, |config| format!("{config}\n[tcp]\nlisten = '0.0.0.0:7600'\n{more}\n"));
}

/// A running network in which all nodes and commands have direct routes to all nodes.
fn running(names: &[&'static str]) -> Option<Hosts> {
    let mut hosts = without_udp(names)?;
    let routes = direct_routes(&hosts, names);
    names.iter().for_each(|name| init(&mut hosts, name, &format!("routes = {routes:?}")));
    hosts.site.found();
    hosts.start(names);
    set(&mut hosts, &[("QUIPU_TCP_ROUTES", &routes.join(","))]);
    hosts.run("client", PUT).expect(0);
    Some(hosts)
}

/// Starts a forward to the first node at port 7000, an HTTP proxy at 3128 and a SOCKS5 proxy at 1080, all on `edge`. Only
/// they know each node's host as `NAME.inside`.
fn start_edge(hosts: &Hosts, names: &[&str]) -> Option<Vec<Process>> {
    let check = "command -v socat && command -v tinyproxy && command -v microsocks";
    can_run("sh", &["-c", check], "needs socat, tinyproxy and microsocks").then_some(())?;
    let site = &hosts.site;
    site.write(
        "hosts",
        String::from_iter(names.iter().map(|name| format!("{} {name}.inside\n", hosts.hosts[name].ip))),
    );
    site.write("tinyproxy.conf", format!("Port 3128\nListen 0.0.0.0\nBasicAuth me {PASSWORD}\nConnectPort 7600\n"));
    let start = |(port, line): (u16, String)| {
        let mut command = tool("unshare");
        command.args(["--mount", "sh", "-c", &format!("mount --bind hosts /etc/hosts && exec {line} >&2")]);
        let edge = &hosts.hosts["edge"];
        let server = Process::spawn(edge.wrap(command.current_dir(site.dir())), &site.path(&format!("{port}.log")));
        let listeners = || said(&mut edge.wrap(tool("ss").arg("-ltn"))).out;
        server.wait_until("the server listens", || listeners().contains(&format!(":{port} ")));
        server
    };
    let servers = [
        (7000, format!("socat TCP4-LISTEN:7000,fork,nodelay TCP4:{}.inside:7600,nodelay", names[0])),
        (3128, "tinyproxy -d -c tinyproxy.conf".to_owned()),
        (1080, format!("microsocks -u me -P {PASSWORD}")),
    ];
    Some(servers.map(start).into())
}

#[test]
fn commands_and_a_mirror_work_through_a_forward_and_both_kinds_of_proxy() {
    let Some(mut hosts) = running(&["a"]) else { return };
    let Some(_servers) = start_edge(&hosts, &["a"]) else { return };
    let edge = hosts.hosts["edge"].ip;
    hosts.router.block(&format!("ip saddr {} ip daddr != {edge}", hosts.hosts["client"].ip));
    for (way, target, proxy) in [
        ("forward", format!("{edge}:7000"), String::new()),
        ("http", "a.inside:7600".to_owned(), format!("http://me:{PASSWORD}@{edge}:3128")),
        ("socks", "a.inside:7600".to_owned(), format!("socks5://me:{PASSWORD}@{edge}:1080")),
    ] {
        set(&mut hosts, &[("QUIPU_TCP_ROUTES", &format!("a.example:7400={target}")), ("HTTPS_PROXY", &proxy)]);
        let _mirror = hosts.daemon(way, &format!("mirror {way}.db --follow"));
        let value = way.repeat(15_000);
        hosts.run("client", &format!("tx put through-{way} {value} --timeout 60s")).expect(0);
        assert_eq!(
            hosts.run("client", &format!("get through-{way} --proof --timeout 60s")).expect(0).json()["value"],
            value
        );
        assert_eq!(hosts.run("client", "network status --timeout 60s").expect(0).json()["nodes"][0]["role"], "leader");
        let dump = || hosts.site.tool("sqlite3", &format!("{way}.db .dump")).out;
        wait_until("the mirror has the key", || dump().contains(&format!("through-{way}")));
    }
    hosts.site.ok("key generate stranger.key");
    hosts.run("client", "get key --key stranger.key").fails(6, "stranger");

    // An agent's key has its tunnel on a thread of its own.
    let Some(agent) = SshAgent::start() else { return };
    agent.add_key(&hosts.site.path("agent.pub"), "ed25519");
    set(&mut hosts, &[("SSH_AUTH_SOCK", agent.socket().to_str().unwrap())]);
    hosts.run("client", "member add agent agent.pub --role writer --timeout 60s").expect(0);
    hosts.run("client", &format!("{PUT} --key agent:agent.pub")).expect(0);
}

#[test]
fn an_error_names_the_step_that_has_failed_and_never_a_password() {
    let Some(mut hosts) = running(&["a"]) else { return };
    let Some(_servers) = start_edge(&hosts, &["a"]) else { return };
    let [a, edge] = ["a", "edge"].map(|name| hosts.hosts[name].ip);
    hosts.router.block("tcp dport 7001");
    let proxy = |scheme, user, port| format!("{scheme}://{user}:{PASSWORD}@{edge}:{port}");
    let cases = [
        (format!("{a}:7002"), String::new(), "Connection refused".to_owned()),
        (format!("{a}:7001"), String::new(), format!("no TCP connection to {a}:7001")),
        (format!("{edge}:1080"), String::new(), "not a tunnel port".to_owned()),
        ("a.inside:7600".to_owned(), String::new(), "DNS look-up of a.inside".to_owned()),
        ("a.inside:7600".to_owned(), format!("{edge}:3128"), "407 Proxy Authentication Required".to_owned()),
        ("a.inside:7400".to_owned(), proxy("http", "me", 3128), "403 Forbidden".to_owned()),
        ("a.inside:7600".to_owned(), proxy("socks5", "other", 1080), "credentials".to_owned()),
        ("a.inside:7600".to_owned(), proxy("http", "me", 3129), format!("cannot connect to {edge}:3129")),
        // The proxy would answer 403.
        ("127.0.0.1:7001".to_owned(), proxy("http", "me", 3128), "cannot connect to 127.0.0.1:7001".to_owned()),
    ];
    std::thread::scope(|scope| {
        for (target, proxy, expected) in cases {
            let mut command =
                hosts.command("client", &format!("get key --timeout 9s --tcp-route a.example:7400={target}"));
            scope.spawn(move || {
                let message = said(command.env("https_proxy", proxy)).fails(5, "unreachable");
                assert_has(&message, &format!("through TCP {target}"));
                assert!(message.contains(&expected) && !message.contains(PASSWORD), "{expected}: {message}");
            });
        }
    });
    // Further attempts could lock the account.
    assert_eq!(hosts.site.read_text("3128.log").matches("CONNECT a.inside:7600").count(), 1);
    hosts.run("client", "--tcp-route a:1=b:1 get key --tcp-route c:1=d:1").complains(2, "both before and after");
    hosts.run("client", "get key --tcp-route a.example=edge:1").complains(2, "is not a route");
    set(&mut hosts, &[("HTTPS_PROXY", &proxy("https", "me", 3128))]);
    let refusal = hosts.run("client", "get key").expect(2).err;
    assert!(refusal.contains("HTTPS_PROXY: the proxy's URL") && !refusal.contains(PASSWORD), "{refusal}");

    // Without a route, the proxy plays no part.
    set(&mut hosts, &[("QUIPU_TCP_ROUTES", "")]);
    assert_has(&hosts.run("client", "get key --timeout 1s").expect(5).err, "--tcp-route");
    assert_has(&hosts.run("client", "network status --timeout 1s").json()["warnings"].to_string(), "--tcp-route");
}

/// Rotates the key of `b`, which `a` dials. `routes` lead to `a` and to the old address of `b`.
fn move_b_to_another_tunnel_port(hosts: &mut Hosts, routes: &[String]) {
    let moved = format!("b.example:7401={}:7601", hosts.hosts["b"].ip);
    set(hosts, &[("QUIPU_TCP_ROUTES", &format!("{},{moved}", routes.join(",")))]);
    hosts.site.configure("a", |config| config.replace(&routes[1], &format!("{}', '{moved}", routes[1])));
    hosts.nodes["a"].signal(rustix::process::Signal::HUP);
    hosts.site.configure("b", |config| config.replace("0.0.0.0:7600", "0.0.0.0:7601"));
    daemon(hosts.site.dir(), &["rotate", "--dir", "b", "--address", "b.example:7401"]).expect(0);
    hosts.run("client", "node rotate b b/node.next.pub.toml --timeout 60s").expect(0);
    hosts.run("client", PUT).expect(0);
    // The first restart only loads the key. If `b` leads, `a` may not have the block with the new address by then.
    assert_tunnel_addresses(hosts, "b", &["0.0.0.0:7600", "0.0.0.0:7601 0.0.0.0:7600", "0.0.0.0:7601"]);
}

/// Checks the addresses that a node has bound for tunnels, from one start to the next.
fn assert_tunnel_addresses(hosts: &Hosts, name: &str, expected: &[&str]) {
    let bound = |start: &str| {
        let rests = start.split("listening for tunnels address=").skip(1);
        Vec::from_iter(rests.filter_map(|rest| rest.split_whitespace().next())).join(" ")
    };
    let starts = || {
        let mut starts = Vec::from_iter(hosts.nodes[name].log().split("node started").map(bound));
        // What follows the last start is no whole start.
        starts.pop();
        starts.dedup();
        starts
    };
    wait_until("the node has left its old address", || starts().last().map(String::as_str) == expected.last().copied());
    assert_eq!(starts(), expected);
}

#[test]
fn a_node_behind_a_proxy_joins_by_a_snapshot_votes_and_rotates_its_key() {
    let Some(mut hosts) = without_udp(&["a", "b"]) else { return };
    let Some(_servers) = start_edge(&hosts, &["a", "b"]) else { return };
    init(&mut hosts, "a", "routes = ['c.example:7400=c.inside:7600']");
    hosts.site.found();
    hosts.start(&["a"]);
    let routes = direct_routes(&hosts, &["a", "b"]);
    set(&mut hosts, &[("QUIPU_TCP_ROUTES", &routes.join(","))]);
    (0..3).for_each(|_| drop(hosts.run("client", PUT).expect(0)));

    let proxy = format!("http://me:{PASSWORD}@{}:3128", hosts.hosts["edge"].ip);
    init(&mut hosts, "b", &format!("routes = ['a.example:7400=a.inside:7600']\nproxy = '{proxy}'"));
    hosts.site.configure("b", |config| config.replace("snapshot_blocks = 10000", "snapshot_blocks = 2"));
    hosts.site.copy("genesis.toml", "b/genesis.toml");
    hosts.run("client", "node add b/node.pub.toml --timeout 60s").expect(0);
    hosts.start(&["b"]);
    hosts.nodes["b"].wait_for_log("state sync complete");

    // The older node dials, so it needs the route. It gets that without a restart.
    let doctor =
        |hosts: &Hosts, name| said(hosts.command(name, &format!("doctor {name}")).env("QUIPU_TCP_ROUTES", "")).out;
    wait_until("doctor names the way out", || doctor(&hosts, "a").contains("give it a route"));
    let warnings = ["tcp.routes has c.example:7400", "has a route for b.example:7400, but the node has none"];
    wait_until("doctor warns of both routes", || {
        let found = hosts.doctor("a").out;
        warnings.iter().all(|warning| found.contains(warning))
    });
    hosts.site.configure("a", |config| config.replace("c.example:7400=c.inside:7600", &routes[1]));
    hosts.nodes["a"].signal(rustix::process::Signal::HUP);
    hosts.nodes["a"].wait_for_log(&format!("tunnel=\"TCP {}:7600\"", hosts.hosts["b"].ip));
    hosts.nodes["b"].wait_for_log("tunnel=\"incoming\"");
    assert!(!hosts.nodes["a"].log().contains("has other changes"));

    // From here on, each block needs both nodes.
    hosts.run("client", "node promote b --timeout 60s").expect(0);
    hosts.run("client", PUT).expect(0);
    move_b_to_another_tunnel_port(&mut hosts, &routes);
    // Two listeners cannot share a port, so the one for all of the host's addresses stays until the key changes.
    let narrow = format!("{}:7600", hosts.hosts["a"].ip);
    hosts.site.configure("a", |config| config.replace("0.0.0.0:7600", &narrow));
    daemon(hosts.site.dir(), &["rotate", "--dir", "a"]).expect(0);
    hosts.run("client", "node rotate a a/node.next.pub.toml --timeout 60s").expect(0);
    // A client that has only the genesis meets a new key at the end of its tunnel. The commands above have saved a
    // membership only if they happened to meet a new key too.
    std::fs::remove_dir_all(hosts.site.path(".cache")).ok();
    assert!(!hosts.site.path(".cache").exists());
    hosts.run("client", PUT).expect(0);
    assert_tunnel_addresses(&hosts, "a", &["0.0.0.0:7600", &format!("{narrow} 0.0.0.0:7600"), &narrow]);
    wait_until("doctor shows the route", || {
        let checks: serde_json::Value = serde_json::from_str(&doctor(&hosts, "b")).unwrap();
        let peer = checks["checks"].row("check", "peer");
        peer["verdict"] == "fine" && peer.to_string().contains("through TCP a.inside:7600 behind the proxy")
    });
    assert!(!(doctor(&hosts, "b") + &hosts.nodes["b"].log()).contains(PASSWORD));
}

#[test]
fn nodes_and_a_watch_replace_tunnels_that_are_reset_or_silently_dropped() {
    let Some(hosts) = running(&["a", "b"]) else { return };
    let watch = hosts.daemon("watch", "watch --from 0");
    watch.wait_for_log("key");
    for (key, action) in [("after-reset", "reject with tcp reset"), ("after-drop", "drop")] {
        let sessions = hosts.sessions("a");
        hosts.router.break_tcp_connections(action);
        let broken = std::time::Instant::now();
        wait_until("the nodes have a new session", || hosts.sessions("a") > sessions);
        eprintln!("{action}: replaced after {:?}", broken.elapsed());
        hosts.run("client", &format!("tx put {key} value --timeout 60s")).expect(0);
        watch.wait_for_log(key);
    }
    // Only the two nodes' tunnels and those of the watch remain.
    let sockets = || said(&mut hosts.hosts["b"].wrap(Command::new("ss").args(["-Htnp", "sport", "7600"]))).out;
    wait_until("the node has closed the others", || sockets().matches("quipu-node").count() <= 3);
}

#[test]
fn a_node_whose_tunnel_port_is_taken_does_not_start() {
    let site = crate::site::Site::of(&["a"]);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    site.configure("a", |config| format!("{config}\n[tcp]\nlisten = '{}'\n", taken.local_addr().unwrap()));
    site.copy("genesis.toml", "a/genesis.toml");
    daemon(site.dir(), &["run", "--dir", "a"]).complains(1, "tcp.listen: cannot listen on TCP");
}
