//! Clients and nodes on slow links, and the benchmark of fail-overs that `docs/deployment.md` names.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use quipu_testkit::{by_tier, wait_until};

use crate::run::daemon::free_address;
use crate::run::number;
use crate::site::Site;
use crate::site::link::{Links, Quality};

/// Makes a node that clients and other nodes reach over a link of this quality. Returns the address that bypasses the link.
pub(crate) fn init_behind(site: &mut Site, links: &Links, name: &str, quality: Quality) -> String {
    let direct = free_address();
    site.init(name, &links.to(&direct, quality), &["--listen", &direct]);
    direct
}

/// Imports that many values of 2 kB that do not compress, at `contact`.
pub(crate) fn fill(site: &Site, contact: &str, count: usize) {
    let mut rows = "key,value\n".to_owned();
    for index in 0..count {
        let value: Vec<u8> = rand::random_iter().take(1_000).collect();
        writeln!(rows, "k{index:06},{}", hex::encode(value)).unwrap();
    }
    site.write("rows.csv", rows);
    let import = format!("tx import rows.csv --key key --value value --timeout 300s --contact {contact}");
    site.run(&import).expect(0);
}

#[test]
fn an_answer_that_takes_seconds_to_arrive_is_waited_for() {
    let mut site = Site::new();
    let links = Links::new();
    // Either response takes as long.
    let (count, bits_per_second) = by_tier((250, 1_250_000), (1_000, 5_000_000));
    let quality = Quality::lossless(50, bits_per_second);
    let direct = init_behind(&mut site, &links, "a", quality);
    site.found();
    site.start_all();
    fill(&site, &format!("{}@{direct}", site.key("a")), count);
    let scan = site.ok("scan --limit 1000 --timeout 120s");
    assert_eq!(scan["entries"].as_array().unwrap().len(), count);
}

/// The search for the request reads two blocks for each later change, which together take longer than the timeout.
#[test]
fn a_request_that_is_sent_again_after_many_changes_is_found_applied() {
    let mut site = Site::new();
    let links = Links::new();
    let direct = init_behind(&mut site, &links, "a", Quality::lossless(300, 100_000_000));
    site.found();
    site.start_all();
    let nearby = format!("--contact {}@{direct} --administrator administrator.key", site.key("a"));
    site.ok(&format!("namespace add first --writers everyone --sign first.request {nearby}"));
    site.ok("request send first.request");
    for number in 0..12 {
        site.ok(&format!("namespace add later{number} --writers everyone {nearby}"));
    }
    site.run("request send first.request --timeout 4s").complains(6, "already applied");
}

#[test]
fn a_network_with_round_trips_above_the_default_election_timeout_works_with_longer_timeouts() {
    let mut site = Site::new();
    let links = Links::new();
    let quality = Quality::lossless(650, 10_000_000);
    for name in ["a", "b"] {
        init_behind(&mut site, &links, name, quality);
        site.configure(name, |config| config + "\n[timing]\nelection_ms = 2000\nheartbeat_ms = 200\n");
    }
    site.found();
    site.start_all();
    site.put("key");
}

/// Regression: the leader sent its blocks again whenever 300 ms passed without an acknowledgement, and the copies
/// filled the link until nothing committed.
#[test]
fn blocks_that_take_seconds_to_reach_a_follower_are_sent_once() {
    let mut site = Site::new();
    let links = Links::new();
    let quality = Quality::lossless(50, 1_000_000);
    // The follower is a learner, so there can be no election, after which blocks would rightly be sent again.
    let leader = init_behind(&mut site, &links, "a", quality);
    site.found();
    let follower = init_behind(&mut site, &links, "b", quality);
    site.start_all();
    site.ok("node add b/node.pub.toml --timeout 60s");
    // The client bypasses both links.
    let contacts = format!("{}@{leader},{}@{follower}", site.key("a"), site.key("b"));
    site.variables.push(("QUIPU_CONTACTS", contacts));
    let catch_up = || {
        let leader = site.status().swap_remove(0);
        wait_until("the follower has the leader's blocks", || {
            // If no node sends the membership in time, the status lists only those of the genesis.
            site.status().get(1).is_some_and(|follower| {
                follower["role"] == "learner" && number(&follower["height"]) >= number(&leader["height"])
            })
        });
        leader["term"].clone()
    };
    let term = catch_up();
    fill(&site, &format!("{}@{leader}", site.key("a")), 400);
    assert_eq!(catch_up(), term);
    let bytes = links.bytes(&leader, &follower);
    println!("the leader sent {bytes} bytes");
    // The values take 800 kB, and half of that if they are compressed.
    assert!((400_000..4_000_000).contains(&bytes));
}

#[test]
#[ignore = "a benchmark: it prints figures and takes minutes"]
fn measure_a_wide_area_network() {
    let quality = Quality { loss: 0.01, ..Quality::lossless(150, 100_000_000) };
    for _ in 0..quipu_testkit::number("QUIPU_ROUNDS", 1) {
        for (election_ms, heartbeat_ms) in [(300, 50), (1_000, 100)] {
            let timing = format!("\n[timing]\nelection_ms = {election_ms}\nheartbeat_ms = {heartbeat_ms}\n");
            println!("election_ms {election_ms}: {}", measure(quality, &timing));
        }
    }
}

/// Commits, fail-overs and a join in a new network. The client is next to the nodes; only their links are slow.
fn measure(quality: Quality, timing: &str) -> String {
    let mut site = Site::new();
    let links = Links::new();
    let mut contacts = Vec::new();
    for name in ["a", "b", "c", "d"] {
        if name == "d" {
            site.found();
            site.start_all();
        }
        let direct = init_behind(&mut site, &links, name, quality);
        site.configure(name, |config| config.replace("snapshot_blocks = 10000", "snapshot_blocks = 20") + timing);
        contacts.push(format!("{}@{direct}", site.key(name)));
    }
    site.variables.push(("QUIPU_CONTACTS", contacts[..3].join(",")));
    site.put("first");
    let term = |site: &Site| -> u64 {
        let terms = site.status().into_iter().filter_map(|node| node["term"].as_str()?.parse().ok());
        terms.max().unwrap()
    };
    let before = term(&site);
    let commits = site.run("bench --clients 1 --transactions 100").expect(0).out;
    let load = site.run("bench --clients 200 --seconds 10").expect(0).out;
    fill(&site, &contacts[0], 2_000);
    let elections = term(&site) - before;

    let mut failovers = Vec::new();
    for _ in 0..5 {
        let leader = site.leader();
        site.kill(&leader);
        let killed = Instant::now();
        site.put("failover");
        failovers.push(killed.elapsed());
        site.start(&leader);
        wait_until("the node is back", || {
            let status = site.status();
            status.iter().filter(|node| node["role"] == "follower").count() == 2
        });
    }

    site.ok("node add d/node.pub.toml --timeout 120s");
    let started = Instant::now();
    site.start("d");
    while !site.log("d").contains("node started") {
        assert!(started.elapsed() < Duration::from_secs(900), "{}", site.log("d"));
        std::thread::sleep(Duration::from_millis(100));
    }
    let join = started.elapsed();
    assert!(site.log("d").contains("state sync complete"), "{}", site.log("d"));
    format!("{elections} elections under load, fail-overs {failovers:.2?}, join {join:.1?}\n{commits}{load}")
}
