//! A real node with a wrong wall clock. The rules between several nodes are tested in `node/src/tests/clocks.rs`.

use quipu_testkit::http;

use crate::site::{Site, replace_file, surroundings};

/// One node whose clock is a day ahead from its start, and the address of its operations listener. Commands that are
/// run from now on have the right time.
fn booted_a_day_ahead() -> (Site, String) {
    let mut site = Site::of(&["a"]);
    let operations = site.with_operations("a");
    site.variables = surroundings(site.dir());
    replace_file(&site.path("clock"), "86400");
    site.start("a");
    site.variables.clear();
    site.leader();
    (site, operations)
}

#[test]
fn one_bad_boot_leaves_the_time_of_the_chain_right() {
    let (mut site, operations) = booted_a_day_ahead();
    assert_eq!(site.run("tx put key value").expect(6).error().0, "expired");
    site.kill("a");
    site.start("a");
    site.put("key");
    let ready = http::get(&operations, "/readyz").text();
    assert!(ready.ends_with(r#"{"ready":true}"#), "{ready}");
}

#[test]
fn a_chain_that_is_ahead_is_reported_and_takes_writes() {
    let (mut site, operations) = booted_a_day_ahead();
    // A client with the same wrong clock confirms it.
    site.variables = surroundings(site.dir());
    site.ok("tx put poison value --wait certified");
    site.variables.clear();
    site.kill("a");
    site.start("a");
    // The node can prove the chain's time once it has executed its blocks again.
    site.ok("get poison");

    crate::load::write_while(site.dir(), "client.key", 1, |written| written < 2);
    site.ok("tx put key value --save put.tx");
    assert_eq!(site.ok("tx show put.tx")["status"], "applied");
    site.write("rows.csv", "key,value\na,1\nb,2\n");
    site.ok("tx import rows.csv --key key --value value");
    site.ok("key generate new.key");
    site.ok("member add new new.key");

    let ready = http::get(&operations, "/readyz");
    assert_eq!(ready.status, 200, "{ready:?}");
    assert!(ready.text().contains("the chain's time is 86"), "{ready:?}");
    assert!(http::get(&operations, "/metrics").text().contains("\nquipu_chain_time_ahead_seconds 86"));
    let doctor = site.run("doctor a").expect(1).json();
    let mut checks = doctor["checks"].as_array().unwrap().iter();
    assert!(checks.any(|check| check["check"] == "chain time" && check["verdict"] == "wrong"));
}
