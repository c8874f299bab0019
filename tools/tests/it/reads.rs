//! Paged reads stay at one height, and readers get fresh proofs from a quiet network.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quipu_crypto::id::TimeMs;
use quipu_genesis::development::ORGANISATION;
use quipu_genesis::text::write_time;
use quipu_testkit::http::{self, Connection};
use serde_json::{Value, json};

use crate::organisations;
use crate::run::Rows as _;
use crate::run::network::Network;
use crate::run::{CommandOutput, assert_has, number, said, text};

fn put(network: &Network, key: &[u8], value: &str) -> Value {
    let key = hex::encode(key);
    let value = hex::encode(value);
    network.quipu(&["tx", "put", "--hex", &key, &value]).expect(0).json()
}

fn values(page: &Value) -> Vec<String> {
    page["entries"].column("value")
}

fn get_bytes(node: &Value, path: &str, status: u16) -> Vec<u8> {
    let response = http::get(text(&node["http"]), path);
    assert_eq!(response.status, status, "{path}: {}", response.text());
    response.body
}

fn get(node: &Value, path: &str, status: u16) -> Value {
    serde_json::from_slice(&get_bytes(node, path, status)).unwrap()
}

/// Runs `quipu` with arguments that a shell splits.
fn in_shell(network: &Network, arguments: &str) -> CommandOutput {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("\"$0\" {arguments}"), quipu_testkit::cli_program()]);
    shell.env("QUIPU_NETWORK", network.dir());
    said(shell.env_remove("QUIPU_KEY").env_remove("QUIPU_OUTPUT"))
}

/// Appends each printed continuation to `command`, and calls `between` before each later page. Returns the values.
fn follow(network: &Network, command: &str, between: impl Fn()) -> Vec<String> {
    let mut command = command.to_owned();
    let mut values = Vec::new();
    for _ in 0..20 {
        let page = in_shell(network, &command).expect(0);
        // The value is the second and last column of `scan`, and the third of `history`.
        let value = |line: &str| line.split('\t').take(3).last().unwrap().to_owned();
        values.extend(page.out.lines().map(value));
        let Some(more) = page.err.lines().find_map(|line| line.strip_prefix("there is more:")) else {
            return values;
        };
        command.push_str(more);
        between();
    }
    panic!("the pages do not end: {command}");
}

#[test]
fn a_long_scan_under_writes_is_of_one_height_without_state_proofs() {
    let network = organisations::Network::found_with(&["acme"], &["--without-state-proofs"]);
    network.ok("tx put a 0");
    // A page ends at 2 MiB, so these values put `a` and `z` on different pages.
    network.write("filler", "x".repeat(240_000));
    for number in 0..10 {
        let key = format!("m{number}");
        network.quipu(&["tx", "put", &key, "--value-file", "filler"]).expect(0);
    }
    let done = AtomicBool::new(false);
    let write = |key| {
        let counts = (0..).take_while(|_| !done.load(Ordering::Relaxed));
        counts.for_each(|count: u32| drop(network.quipu(&["tx", "put", key, &count.to_string()])));
    };
    let scans: Vec<CommandOutput> = std::thread::scope(|scope| {
        let _writers = ["a", "z"].map(|key| scope.spawn(move || write(key)));
        let scans = (0..4).map(|_| network.run("scan --timeout 60s")).collect();
        done.store(true, Ordering::Relaxed);
        scans
    });
    for scan in scans {
        let scan = scan.expect(0).json();
        let height = text(&scan["height"]);
        let entries = scan["entries"].as_array().unwrap();
        for key in ["a", "z"] {
            let scanned = entries.iter().find(|entry| entry["key"] == key);
            let then = network.quipu(&["get", key, "--at", &height]);
            let then = (then.code != Some(4)).then(|| then.expect(0).json());
            assert_eq!(scanned, then.as_ref(), "at height {height}");
        }
    }
}

#[test]
fn a_printed_continuation_works_for_every_key_and_keeps_the_height() {
    let _writes = quipu_testkit::beside_writes();
    let network = Network::up(1);
    let keys: [&[u8]; 7] = [b"\0", b"\x1b\n", b"$x \"y\"", b"-a", b"hex:ff", b"it's", b"\xff\xfe"];
    let numbers: Vec<String> = (0..keys.len()).map(|number| number.to_string()).collect();
    for (key, number) in keys.iter().zip(&numbers) {
        put(&network, key, number);
    }
    let last = b"\xff\xff";
    let expected = [numbers, vec!["old".to_owned()]].concat();
    for command in ["scan --limit 1", "scan --limit 5 --hex", "scan --limit 4 --proof --max-age 1h"] {
        put(&network, last, "old");
        let change = || {
            network.ok("tx put --hex ffff 00 --wait certified");
        };
        assert_eq!(follow(&network, command, change), expected, "{command}");
    }

    // Each change is to a key that the reverse scan has yet to reach.
    let change = || drop(put(&network, keys[0], "new"));
    let descending = ["5", "4", "3", "2", "1", "0"];
    assert_eq!(follow(&network, "scan --reverse --hex --end fffe --limit 4", change), descending);
    assert_eq!(follow(&network, "scan --reverse --end hex:ff --limit 1", || ()), ["3", "2", "1", "new"]);
    network.ok("tx put z 9 --wait certified");
    for command in ["scan --after '#' --end hex:ff --limit 1", "scan --after '#' --end hex:ff --limit 1 --proof"] {
        assert_eq!(follow(&network, command, || ()), ["2", "3"], "{command}");
    }
    in_shell(&network, "scan --after '#' --end hex:ff --proof").complains(0, "at or after --end are not listed");
    for (options, message) in [("--reverse", "ascending order"), ("--end k --out p", "would reveal")] {
        in_shell(&network, &format!("scan --proof {options}")).complains(2, message);
    }

    put(&network, b"it's", "second");
    let history = follow(&network, "history \"it's\" --limit 1", || {
        drop(put(&network, b"it's", "late"));
    });
    assert_eq!(history, ["5", "second"]);
    check_reads_by_time(&network);
}

fn check_reads_by_time(network: &Network) {
    for value in ["one", "two", "three", "four"] {
        network.ok(&format!("tx put timed {value} --wait certified"));
    }
    let all = network.ok("history timed");
    let [_, second, third, fourth] = [0, 1, 2, 3].map(|index| number(&all["entries"][index]["time"]));
    let time = |ms| write_time(TimeMs(ms));

    // A time includes its own blocks, and the answer names the last of them.
    let read = network.ok(&format!("get timed --at {}", time(second)));
    assert!(read["value"] == "two" && read.get("warnings").is_none(), "{read}");
    let block = network.ok(&format!("block show {}", time(second)));
    assert_eq!(block["height"], read["height"]);
    let scan = network.ok(&format!("scan timed --at {}", time(second - 1)));
    assert_eq!(values(&scan), ["one"]);
    let proven = network.ok(&format!("get timed --proof --timeout 60s --at {}", time(second)));
    assert_eq!([&proven["value"], &proven["proof"]["height"]], [&read["value"], &read["height"]]);
    assert_eq!(proven["proof"]["period"]["from"], block["time"]);

    let future = network.ok("get timed --at 2999-01-01");
    assert_eq!(future["value"], "four");
    assert_has(&text(&future["warnings"][0]), "can still change");
    network.run("get timed --at 2001-01-01").complains(4, "at height 0");
    network.run("get timed --at 2030-01-31T17:00:00").complains(2, "with its offset");

    let period = format!("history timed --since {} --until {} --limit 1", time(second), time(fourth));
    assert_eq!(follow(network, &period, || ()), ["two", "three"]);
    assert_eq!(values(&network.ok(&format!("history timed --at {}", time(third)))), ["one", "two", "three"]);
    for period in ["--since 2999-01-01", "--until 2001-01-01"] {
        assert!(values(&network.ok(&format!("history timed {period}"))).is_empty());
        network.run(&format!("history never {period}")).expect(4);
    }
    network.run("history timed --since 2030-01-31 --until 2030-01-31").complains(2, "exclusive");
}

#[test]
fn http_pages_keep_their_height_on_other_nodes_and_a_lagging_node_does_not_cut_them_short() {
    let network = Network::up(3);
    let nodes = network.status();
    put(&network, b"a", "1");
    network.ok("network stop node3");
    for (key, value) in [(b"a", "2"), (b"a", "3"), (b"b", "old"), (b"c", "same")] {
        put(&network, key, value);
    }
    let routes = ["/v1/state/default?limit=1", "/v1/history/default/a?limit=1"];
    let [scan, history] = routes.map(|route| get(&nodes[0], route, 200));
    let reverse = "/v1/state/default?limit=1&reverse=true&end=d";
    let descending = get(&nodes[0], reverse, 200);
    put(&network, b"a", "4");
    put(&network, b"b", "new");
    put(&network, b"bb", "new");

    let rest = |route: &str, first: &Value| {
        let mut page = first.clone();
        let mut found = Vec::new();
        while let Some(next) = page["next"].as_str() {
            page = get(&nodes[1], &format!("{route}&after={next}"), 200);
            assert_eq!(page["height"], first["height"]);
            found.extend(values(&page));
        }
        found
    };
    assert_eq!(rest(routes[0], &scan), ["old", "same"]);
    assert_eq!(rest(routes[1], &history), ["2", "3"]);
    assert_eq!([values(&descending), rest(reverse, &descending)].concat(), ["same", "old", "3"]);
    assert_eq!(values(&get(&nodes[0], "/v1/state/default?end=%62b", 200)), ["4", "new"]);
    get(&nodes[0], "/v1/state/default?reverse=yes", 400);

    // The node that missed those blocks is the only one left.
    network.down();
    network.ok("network start node3");
    let height = text(&history["height"]);
    let after = text(&history["next"]);
    let paths = [
        format!("{}&consistency=local&after={}", routes[0], text(&scan["next"])),
        format!("{}&consistency=local&after={after}", routes[1]),
        format!("/v1/blocks?before={height}"),
    ];
    std::thread::scope(|scope| {
        for path in &paths {
            scope.spawn(|| assert_eq!(get(&nodes[2], path, 503)["code"], "no_leader"));
        }
        let version = after.split('-').next().unwrap();
        let local = ["--consistency", "local", "--timeout", "2s"];
        let words = [&["history", "a", "--after", version, "--at", &height], &local[..]].concat();
        network.quipu(&words).expect(5);
    });
}

#[test]
fn a_quiet_network_certifies_a_fresh_block_on_request_and_only_then() {
    quipu_testkit::needs_quiet("it expects two answers to have the same height");
    let network = Network::up(3);
    let node = &network.status()[0];
    let written = network.run("tx put k v --wait certified");
    let id = text(&written.expect(0).json()["id"]);
    let latest = || get(node, "/v1/blocks/latest", 200);
    let height = |block: &Value| text(&block["height"]).parse::<u64>().unwrap();
    let proof = ["get", "k", "--proof", "--timeout", "60s", "--max-age"];
    let receipt = ["receipt", "get", &id, "--timeout", "60s", "--max-age"];

    for command in [proof, receipt] {
        let certified = |max_age| {
            let proven = network.quipu(&[&command[..], &[max_age]].concat()).expect(0).json();
            height(&proven.get("proof").unwrap_or(&proven)["certified"])
        };
        let before = certified("1h");
        std::thread::sleep(Duration::from_millis(1100));
        let quiet = latest();
        certified("1h");
        assert_eq!(latest(), quiet, "a block that is fresh enough is reused");
        assert!(certified("1s") > before);
    }

    let routes = [("proof", "/v1/proof/default/k".to_owned()), ("receipt", format!("/v1/transactions/{id}/receipt"))];
    for (kind, route) in routes {
        get_bytes(node, &format!("{route}?max_age=3600"), 200);
        let before = height(&latest());
        network.write(kind, get_bytes(node, &format!("{route}?max_age=0"), 200));
        let proven = network.quipu(&[kind, "verify", kind, "--genesis", "genesis.toml"]);
        assert!(height(&proven.expect(0).json()["certified"]) > before, "{kind}");
    }
    get(node, "/v1/proof/default/k?max_age=1&at=1", 400);
}

#[test]
fn reads_name_missing_namespaces_and_certified_events() {
    let network = Network::up(1);
    a_missing_namespace_is_named_and_a_removed_one_stays_readable(&network);
    an_event_says_whether_its_transaction_is_certified(&network);
}

fn an_event_says_whether_its_transaction_is_certified(network: &Network) {
    let node = &network.status()[0];
    let written = put(network, b"k", "v");
    let id = text(&written["id"]);
    let height = text(&written["height"]);
    get(node, &format!("/v1/transactions/{id}?wait=certified"), 200);
    let path = format!("/v1/events?from={height}&only=transactions");
    let mut stream = Connection::open(text(&node["http"])).unwrap().subscribe(&path, &[]);
    let event = stream.events("transaction").next().unwrap().data;
    assert_eq!(event["certified"], true, "{event}");

    let block = get(node, &format!("/v1/blocks/{}", text(&event["height"])), 200);
    let fields = ["time", "member", "organisation", "failed_operation"].map(|name| event.get(name).unwrap());
    assert_eq!(json!(fields), json!([block["time"], "client", ORGANISATION, null]));
}

fn a_missing_namespace_is_named_and_a_removed_one_stays_readable(network: &Network) {
    let node = &network.status()[0];
    let run = |line: &str| in_shell(network, line);
    // The chain has no transaction yet, so the first proof needs a new block.
    for read in ["scan", "get k", "scan --consistency local", "scan --proof", "get k --proof"] {
        let missing = run(&format!("{read} --namespace old")).expect(4);
        let expected =
            "error: there is no namespace 'old' in this network\nhint: pass one of these with --namespace: default";
        assert!(missing.err.contains(expected), "{read}: {}", missing.err);
    }
    let detail = |path| text(&get(node, path, 404)["detail"]);
    assert!(detail("/v1/state/old/k").contains("no namespace 'old'"));
    assert!(!detail("/v1/state/default/k").contains("no namespace"));

    run("namespace add old --writers everyone").expect(0);
    assert_eq!(run("scan --namespace old").expect(0).out, "");
    assert_eq!(get(node, "/v1/state/old", 200)["namespace_exists"], true);
    run("tx put k v --namespace old").expect(0);

    run("namespace remove old").expect(0);
    assert_eq!(run("scan --namespace old").expect(0).out, "k\tv\n");
    assert_eq!(run("scan other --namespace old").expect(0).out, "");
    run("get other --namespace old").complains(4, "no key 'other'");
    let page = get(node, "/v1/state/old", 200);
    assert_eq!((values(&page).concat(), &page["namespace_exists"]), ("v".to_owned(), &false.into()));
}
