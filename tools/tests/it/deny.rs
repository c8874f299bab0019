//! The steps of `docs/security.md` against a dishonest node: deny it, and remove it.

use std::fs;

use quipu_testkit::{http, wait_until};

use crate::run::daemon::daemon;
use crate::site::Site;

#[test]
fn three_of_four_nodes_deny_the_leader_by_a_reload_and_remove_it() {
    let names = ["a", "b", "c", "d"];
    let mut site = Site::of(&names);
    let operations = names.map(|name| (name, site.with_operations(name)));
    site.start_all();
    site.put("before");
    let denied = site.leader();
    let honest = Vec::from_iter(names.into_iter().filter(|name| *name != denied));
    let deny = |site: &Site, name: &str, keys: &[String], logged: &str| {
        let others = |config: &str| Vec::from_iter(config.lines().filter(|line| !line.starts_with("deny"))).join("\n");
        site.configure(name, |config| format!("deny = {keys:?}\n{}", others(&config)));
        site.reload(name, logged);
    };
    deny(&site, &denied, &[site.key(&denied)], "own key");
    daemon(site.dir(), &["config", "check", "--dir", &denied]).complains(1, "own key");
    for name in &honest {
        deny(&site, name, &[site.key(&denied), "ab".repeat(32)], "no node has this key");
    }
    // The list holds after a restart too.
    site.kill(honest[0]);
    site.start(honest[0]);
    let readiness =
        |name: &str| http::get(&operations.iter().find(|(node, _)| *node == name).unwrap().1, "/readyz").text();
    wait_until("the denied node has no leader", || readiness(&denied).contains("no leader is known"));
    site.put("after");
    assert!(readiness(&denied).contains("no leader is known"));
    let doctor = site.run(&format!("doctor {denied}"));
    assert!(doctor.out.contains("own key"), "{}", doctor.out);
    let doctor = site.run(&format!("doctor {}", honest[0]));
    assert!(
        doctor.out.contains("no two receipts conflict if at most 1 voter (fewer than the largest organisation runs)"),
        "{}",
        doctor.out
    );

    site.ok(&format!("node remove {denied}"));
    site.ok("tx put removed value --wait certified");
    fs::write(site.path(honest[1]).join("contradiction-7"), "").unwrap();
    wait_until("a saved fork is a warning", || readiness(honest[1]).contains("contradiction-7"));
    deny(&site, honest[1], &[site.key(honest[0]), site.key(honest[2])], "not a quorum");
}
