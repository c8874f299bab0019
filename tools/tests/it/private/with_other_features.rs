//! Private values together with the ledger's other features, and at their limits.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use quipu_client::private::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use quipu_testkit::{S3Server, wait_until};

use super::{Consortium, MARKER, check_lifecycle};
use crate::load::write_while;
use crate::provenance::prune_below;
use crate::run::network::Network;
use crate::run::{assert_has, text};

#[test]
fn only_readers_get_a_value_until_it_is_erased_on_s3() {
    let Some(server) = S3Server::start() else { return };
    let _writes = quipu_testkit::beside_writes();
    let mut test = Consortium::up();
    test.s3 = Some(server);
    check_lifecycle(&test);
}

#[test]
fn without_certificates_everything_but_a_disclosure_works() {
    let test = Consortium::found(1, "--approvals 1 --without-certificates --namespace deals=everyone", "raft");
    test.assert_fails("acme", "init --namespace new", 6, "invalid_change");
    test.write("rules.toml", Consortium::up().run_text("rules show --namespace deals").out);
    test.ok("rules set rules.toml --namespace deals");
    let test = test.initialised();
    test.put("shown --vault other");
    test.private("bank", "disclose shown --out shown --vault other").complains(1, "certificates");
    test.private("acme", "erase shown --vault other").expect(0);
    check_lifecycle(&test);
}

#[test]
fn values_work_without_state_proofs() {
    check_lifecycle(&Consortium::found(1, "--approvals 1 --without-state-proofs", "raft").initialised());
}

#[test]
fn a_pruned_node_serves_everything_but_old_versions_and_their_receipts() {
    let test = Consortium::up();
    let first = text(&test.put("price")["height"]);
    test.put("price");
    prune_below(&test, text(&test.ok("tx put kept 1")["height"]).parse().unwrap());
    test.private("acme", "share price --with city").expect(0);
    test.assert_reads("city", "price");
    for line in [&format!("get price --at {first}"), "disclose price --out shown"] {
        let refused = test.private("bank", &format!("{line} --timeout 3s")).expect(5);
        assert_eq!(refused.error().0, "not_known_here");
    }
    test.put("price");
    test.private("bank", "disclose price --out shown").expect(0);
    test.private("acme", "erase price").expect(0);
    assert!(test.files("shared").is_empty());
}

#[test]
fn a_sharded_network_has_private_values_only_in_an_unsharded_namespace() {
    let network = Network::sharded(2);
    network.write("value", MARKER);
    let run = |line: &str, name| network.run(&format!("private {line} --namespace {name} --vault vault --identity id"));
    for shard in ["shard1", "shard2"] {
        for line in ["init", "put price --value-file value"] {
            run(&format!("{line} --network {shard}"), "deals").expect(0);
        }
    }
    // The two ledgers share the vault, but not the key.
    assert_eq!(run("erase price", "deals").expect(0).json()["deleted"], "1");
    assert_eq!(run("get price --raw --network shard2", "deals").expect(0).out, MARKER);

    let rules = network.run_text("rules show --namespace deals").expect(0).out;
    network.write("rules.toml", rules.replace("deals", "default"));
    network.ok("rules set rules.toml --namespace default");
    for line in ["init", "put price --value-file value", "erase price", "sync"] {
        assert_eq!(run(line, "default").expect(1).error().0, "not_private");
    }
}

#[test]
fn a_key_belongs_to_the_organisation_and_not_to_a_revoked_member() {
    let test = Consortium::up();
    test.private("bank", "put loan --value-file value --readers city").expect(0);
    test.ok("key generate successor.key");
    test.ok("member add successor successor.key --organisation bank");
    test.ok("member revoke bank-clerk");
    let before = test.files("shared");
    for line in ["get loan", "put loan --value-file value", "erase loan", "init --rotate"] {
        test.private("bank", line).expect(6);
    }
    assert!(test.files("shared") == before);
    test.assert_reads("bank", "loan --key successor.key");

    test.ok("organisation remove city");
    test.run("organisation add city.toml").fails(1, "name_reused");
    test.private("bank", "put loan --value-file value --key successor.key").expect(0);
    assert_eq!(test.files("shared").len(), 3, "a removed reader gets no new version");
    test.private("bank", "erase loan --key successor.key").expect(0);
    assert!(test.files("shared").is_empty());
}

#[test]
fn init_collects_approvals_and_changed_rules_stop_writes_and_deletions() {
    let test = Consortium::found(1, "--approvals 2", "raft");
    assert_ne!(test.private("acme", "init").code, Some(0));
    test.private("acme", "init --sign request").expect(0);
    test.ok("request sign request --administrator bank.administrator");
    test.ok("request send request");
    test.private("acme", "init").expect(0);
    test.assert_fails("acme", "put price --value-file value --readers bank", 1, "no_recipient");
    let test = test.initialised();
    test.put("price");

    test.write("none.toml", "[rule]");
    let approvals = "--administrator acme.administrator --administrator city.administrator";
    test.ok(&format!("rules set none.toml --namespace deals {approvals}"));
    test.assert_reads("bank", "price");
    test.ok(r#"tx put .access/price {"owner":"acme","readers":[],"erased":true} --namespace deals --key city.key"#);
    for line in ["sync", "put new --value-file value", "init", "init --namespace default"] {
        test.assert_fails("acme", line, 1, "not_private");
    }
    assert_eq!(test.files("shared").len(), 2);
}

#[test]
fn a_restored_vault_loses_only_erased_keys_and_rotation_keeps_old_files_readable() {
    let test = Consortium::up();
    for name in ["acme", "bank"] {
        test.private(name, "init --namespace staff").expect(0);
    }
    for key in ["gone", "gone --namespace staff", "old"] {
        test.put(key);
    }
    test.shell("echo notes > shared/README; cp -r shared backup; cp -p bank.identity old.identity");
    test.private("acme", "erase gone").expect(0);
    test.private("bank", "init --rotate").expect(0);
    test.put("new");
    for line in ["get new --identity old.identity", "init --identity old.identity"] {
        test.assert_fails("bank", line, 1, "wrong_identity");
    }

    let report = test.private("bank", "sync --vault backup").expect(4).json();
    assert_eq!([&report["deleted"], &report["missing"][0]], ["2", "new"]);
    for name in ["acme", "bank"] {
        test.private(name, "sync --vault backup --from shared").expect(0);
    }
    assert!(test.files("backup") == test.files("shared"));
    for key in ["gone --namespace staff", "old", "new"] {
        test.assert_reads("bank", &format!("{key} --vault backup"));
    }
    let rotated = test.private("bank", "init --rotate --identity old.identity").expect(0);
    assert_has(&rotated.json()["warnings"].to_string(), "lacks the previous key");
}

#[test]
fn a_stalled_vault_fails_each_command_and_an_erasure_is_finished_later() {
    let Some(server) = S3Server::start() else { return };
    let mut test = Consortium::up();
    test.s3 = Some(server);
    test.put("price");
    test.s3.iter().for_each(S3Server::pause);
    for line in ["get price", "sync", "erase price", "put new --value-file value --vault @other"] {
        let line = format!("{line} --s3-timeout 500ms --s3-retries 0");
        test.assert_fails("acme", &line, 5, "vault_unavailable");
    }
    test.s3.iter().for_each(S3Server::resume);
    test.assert_fails("acme", "get new", 4, "not_found");
    assert_eq!(test.private("bank", "sync").expect(0).json()["deleted"], "2");
}

#[test]
fn values_work_on_paxos_under_load_and_after_the_leader_stops() {
    let test = Consortium::found(3, "--approvals 1", "paxos").initialised();
    let writes = AtomicUsize::new(0);
    thread::scope(|scope| {
        let user = scope.spawn(|| {
            wait_until("the load runs", || writes.load(Ordering::Relaxed) > 20);
            test.put("busy");
            test.assert_reads("bank", "busy");
            test.private("bank", "sync").expect(0);
            test.private("acme", "erase busy").expect(0);
        });
        write_while(test.dir(), "client.key", 4, |_| {
            writes.fetch_add(1, Ordering::Relaxed);
            !user.is_finished()
        });
    });
    test.ok("node transfer-leader node2");
    test.ok("network stop node2");
    check_lifecycle(&test);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn the_longest_key_takes_an_empty_value_and_the_largest_one() {
        let mut test = Consortium::up();
        let key = "é".repeat(MAX_KEY_BYTES / 2);
        for server in [None, S3Server::start()] {
            test.s3 = server;
            for size in [0, MAX_VALUE_BYTES] {
                test.shell(&format!("head -c {size} /dev/urandom > value"));
                test.put(&key);
                test.private("bank", &format!("get {key} --out copy")).expect(0);
                test.shell("cmp value copy; rm copy");
            }
        }
        test.assert_fails("acme", &format!("put {key}x --value-file value"), 2, "usage");
        test.shell("echo >> value");
        test.assert_fails("acme", "put price --value-file value", 2, "usage");
        test.private("acme", &format!("erase {key}")).expect(0);
        assert!(test.files("shared").is_empty());
    }
}
