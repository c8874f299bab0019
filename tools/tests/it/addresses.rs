//! Host names, IPv6, and nodes that move: real nodes on loopback, with a resolver that the test controls.

use std::net::UdpSocket;

use quipu_testkit::{reserve_address, wait_until};

use crate::run::daemon::free_address;
use crate::site::{Site, replace_file, surroundings};

fn has_ipv6() -> bool {
    let has = UdpSocket::bind("[::1]:0").is_ok();
    if !has {
        quipu_testkit::skip("this machine has no IPv6 loopback address");
    }
    has
}

/// Two nodes that are known as `a.test` and `b.test`, and listen on 127.0.0.1.
fn named() -> Site {
    let mut site = Site::new();
    for name in ["a", "b"] {
        let port = reserve_address().port();
        site.init(name, &format!("{name}.test:{port}"), &["--listen", &format!("127.0.0.1:{port}")]);
    }
    site.found();
    site.variables = surroundings(site.dir());
    site
}

#[test]
fn a_slow_resolver_only_delays_nodes_and_clients_and_every_address_is_tried() {
    let mut site = named();
    // Nothing listens at the first address of either name.
    let hosts = "a.test 1500 127.0.0.9\na.test 0 127.0.0.1\nb.test 1500 127.0.0.9\nb.test 0 127.0.0.1\n";
    replace_file(&site.path("hosts"), hosts);
    site.start_all();
    site.put("key");
}

#[test]
fn a_dead_resolver_is_named_and_the_last_good_address_is_used() {
    let mut site = named();
    site.start_all();
    wait_until("the log names DNS", || site.log("a").contains("DNS look-up of b.test failed"));
    let (_, failed) = site.run("get key --timeout 500ms").expect(5).error();
    assert!(failed.contains("DNS look-up of a.test failed"), "{failed}");
    replace_file(&site.path("hosts"), "a.test 0 127.0.0.1\nb.test 0 127.0.0.1\n");
    site.put("before");

    replace_file(&site.path("hosts"), "a.test 600000 -\nb.test 600000 -\n");
    let (_, slow) = site.run("get before --timeout 500ms").expect(5).error();
    assert!(slow.contains("DNS look-up of a.test has not answered"), "{slow}");
    // Node a dials b, and the network needs both.
    site.kill("b");
    site.start("b");
    let config = site.read_text("a/node.toml");
    let listen = config.split('"').nth(1).unwrap();
    let put = format!("tx put after value --timeout 60s --contact {}@{listen}", site.key("a"));
    site.run(&put).expect(0);
}

#[test]
fn ipv4_and_ipv6_nodes_work_together_with_the_listen_addresses_of_init() {
    if !has_ipv6() {
        return;
    }
    // Each pair is dialled in one direction only, so both versions come first and last.
    let mut site = Site::new();
    for (name, host) in [("a", "[::1]"), ("b", "127.0.0.1"), ("c", "[::1]")] {
        site.init(name, &format!("{host}:{}", reserve_address().port()), &[]);
    }
    site.found();
    site.start_all();
    site.put("all");
    for away in ["a", "c"] {
        site.kill(away);
        site.put(away);
        site.start(away);
    }
}

#[test]
fn the_default_listen_address_has_the_ip_version_of_the_address() {
    for (address, listen) in [
        ("[::1]:7", "[::1]:7"),
        ("[2001:db8::1]:7", "[::]:7"),
        ("node.example.org:7", "[::]:7"),
        ("10.0.0.1:7", "0.0.0.0:7"),
        ("localhost:7", "127.0.0.1:7"),
    ] {
        assert_eq!(quipu_node::config::node_dir::default_listen_address(address), listen.parse().ok());
    }
}

#[test]
fn nodes_that_have_all_moved_find_each_other_by_contacts() {
    let mut site = Site::of(&["a", "b"]);
    site.start_all();
    site.put("before");
    site.kill("a");
    site.kill("b");
    let moved = ["a", "b"].map(|name| (name, free_address()));
    let contacts = moved.clone().map(|(name, address)| format!("{}@{address}", site.key(name)));
    for (name, address) in moved {
        site.configure(name, |config| {
            let rest = config.lines().skip_while(|line| !line.starts_with("listen")).skip(1);
            let rest = rest.collect::<Vec<_>>().join("\n");
            format!("listen = {address:?}\ncontacts = {contacts:?}\n{rest}")
        });
    }
    site.start_all();
    let (_, lost) = site.run("get before --timeout 300ms").expect(5).error();
    assert!(lost.contains("no node answered"), "{lost}");
    site.variables.push(("QUIPU_CONTACTS", contacts.join(",")));
    site.put("after");
    site.leader();
    site.ok("key generate new.key");
    site.ok("member add new new.key");
    let doctor = site.run("doctor a").out;
    assert!(doctor.contains("ms away"), "{doctor}");
}

#[test]
fn a_second_node_with_the_same_address_is_refused() {
    let mut site = Site::new();
    let port = reserve_address().port();
    site.init("a", &format!("127.0.0.1:{port}"), &[]);
    site.found();
    site.start_all();
    site.init("twin", &format!("localhost:{port}"), &[]);
    let (code, message) = site.run("node add twin/node.pub.toml").expect(1).error();
    assert_eq!(code, "invalid_change");
    assert!(message.contains("as node 'a'"), "{message}");
}

#[test]
fn a_port_that_a_test_has_reserved_is_not_given_out_again_while_no_server_is_bound_to_it() {
    let locks = tempfile::tempdir().unwrap();
    let ports = [(); 2].map(|()| reserve_address().port());
    let (first, _first_lock) = quipu_testkit::reserve_first(locks.path(), ports).unwrap();
    let (second, _second_lock) = quipu_testkit::reserve_first(locks.path(), ports).unwrap();
    assert_eq!([first.port(), second.port()], ports);
    assert!(quipu_testkit::reserve_first(locks.path(), ports).is_err());
}
