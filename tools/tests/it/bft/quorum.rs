//! What the commands and the probes say while too few voters can sign.

use quipu_testkit::{http, wait_until};

use crate::bft::full_tier::found;
use crate::run::{Rows as _, assert_has, text};
use crate::site::Site;

/// Regression: `doctor` exited with 0 and `/readyz` said ready, because the full voters still answered.
#[test]
fn voters_with_full_disks_do_not_count_towards_the_quorum() {
    for (mut site, full, count) in [
        (found(&["a", "b", "c", "d"]), ["c", "d"], "2 of 4 voters can sign, and a quorum is 3"),
        (Site::of(&["a", "b", "c"]), ["b", "c"], "1 of 3 voters can sign, and a quorum is 2"),
    ] {
        let disk = rustix::fs::statvfs(site.dir()).unwrap();
        if disk.f_bavail * disk.f_frsize >= 1 << 40 {
            return quipu_testkit::skip("the disk has more free space than a node can demand");
        }
        if quipu_testkit::is_bft() && full == ["b", "c"] {
            continue;
        }
        let operations = site.with_operations("a").parse::<std::net::SocketAddr>().unwrap();
        let get = |path: &str| http::request(operations, &format!("GET {path}"), &[], b"").unwrap();
        site.start_all();
        site.put("first");
        wait_until("the node is ready", || get("/readyz").status == 200);
        assert_eq!(site.run("doctor a").json()["checks"].row("check", "quorum")["verdict"], "fine");
        for node in full {
            site.kill(node);
            site.configure(node, |config| {
                let mut config: toml::Table = config.parse().unwrap();
                config.extend("disk.min_free_mib = 1048576".parse::<toml::Table>().unwrap());
                config.to_string()
            });
            site.start(node);
        }
        wait_until("doctor names both full disks", || {
            let doctor = site.run("doctor a");
            let quorum = doctor.json()["checks"].row("check", "quorum").clone();
            let is_named = text(&quorum["detail"]).matches("has a full disk").count() == 2;
            assert!(!is_named || (doctor.code != Some(0) && quorum["verdict"] == "wrong"), "{quorum}");
            is_named
        });
        // A voter that has just restarted gives the same count while the node still takes it to be down.
        let names_both = |reason: &str| reason.contains(count) && reason.matches("has a full disk").count() == 2;
        wait_until("the node's readiness fails for that reason", || {
            get("/readyz").json()["reason"].as_str().is_some_and(names_both)
        });
        let able = count.split(' ').next().unwrap();
        assert_has(&String::from_utf8_lossy(&get("/metrics").body), &format!("\nquipu_signing_voters {able}\n"));
    }
}

#[test]
fn a_removal_is_requested_from_a_proven_membership_while_no_read_is_confirmed() {
    let mut site = found(&["a", "b", "c", "d"]);
    site.start_all();
    site.ok("parameter set max-lifetime 7min");
    wait_until("all nodes have executed the change", || {
        let nodes = site.status();
        nodes.iter().all(|node| node["executed"] == nodes[0]["height"] && node["certified"] == node["height"])
    });
    ["c", "d"].into_iter().for_each(|node| site.kill(node));
    site.ok("node remove d --sign removal --timeout 60s");
    site.start("c");
    site.ok("request send removal --timeout 60s");
    assert_eq!(site.ok("node list")["nodes"].column("name"), ["a", "b", "c"]);
}
