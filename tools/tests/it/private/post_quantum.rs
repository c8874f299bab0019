//! Post-quantum identities: with the real `age`, and the move of an organisation and its files to one.

use std::env;

use quipu_client::private::Identity;
use quipu_testkit::{S3Server, skip};
use serde_json::{Value, json};

use crate::private::kills::is_killed;
use crate::private::{Consortium, MARKER};
use crate::run::{assert_has, text};
use crate::site::compile_library;

/// The number of X25519 files in a vault, including temporary ones.
fn classic_files(test: &Consortium, vault: &str) -> usize {
    let is_classic = |file: &&Vec<u8>| String::from_utf8_lossy(file).contains("\n-> X25519 ");
    test.files(vault).values().filter(is_classic).count()
}

/// Syncs, and returns the number of re-encrypted files, the exposed keys, and the readers that expose them.
#[track_caller]
fn sync(test: &Consortium, organisation: &str, line: &str) -> Value {
    let report = test.private(organisation, line).expect(0).json();
    json!([report["reencrypted"], report["exposed"], report["exposed_by"]])
}

#[track_caller]
fn init(test: &Consortium, organisation: &str, options: &str) -> String {
    text(&test.private(organisation, &format!("init {options}")).expect(0).json()["recipient"])
}

#[test]
fn organisations_move_one_by_one_and_learn_what_is_still_exposed() {
    let test = Consortium::up();
    let first = test.put("price");
    let earlier = format!("price --at {}", text(&first["height"]));
    test.put("price");
    test.private("acme", "put own --value-file value").expect(0);
    test.shell("cp -r shared backup; cp -p acme.identity old.identity");
    assert_eq!(sync(&test, "acme", "sync"), json!(["0", ["own", "price"], ["acme", "bank"]]));

    test.assert_fails("acme", "init --post-quantum --identity bank.identity", 1, "wrong_identity");
    assert!(!test.read_text("bank.identity").contains("-PQ-"));
    let recipient = init(&test, "acme", "--post-quantum");
    assert_eq!(init(&test, "acme", "--post-quantum"), recipient, "a repeat adds no key");
    test.assert_reads("acme", &earlier);
    assert_has(&test.put("mixed")["warnings"].to_string(), "the files for bank use X25519");
    let shared = test.private("acme", "share mixed --with city").expect(0).json();
    assert_has(&shared["warnings"].to_string(), "the files for city use X25519");
    test.assert_reads("bank", "mixed");

    // A writer that was killed has left a whole temporary file.
    let file = test.file_of(&first, "acme");
    test.copy(&file, &format!("{}.left", file.replace("shared/", "shared/.upload-")));
    assert_eq!(sync(&test, "acme", "sync"), json!(["3", ["mixed", "price"], ["bank", "city"]]));
    assert_eq!(classic_files(&test, "shared"), 4, "three of bank, and one of city");

    // A new recipient alone protects no existing file.
    for name in ["bank", "city"] {
        init(&test, name, "--post-quantum");
    }
    let report = test.private("acme", "sync --output text").expect(0);
    assert_has(&report.out, "0 files re-encrypted, 2 values exposed\nexposed  mixed\nexposed  price");
    assert_has(&report.err, "X25519 files of bank, city");
    assert_eq!(sync(&test, "bank", "sync"), json!(["3", ["mixed"], ["city"]]));
    assert_eq!(sync(&test, "city", "sync"), json!(["1", [], []]));
    assert_eq!(classic_files(&test, "shared"), 0);
    assert!(test.put("later")["warnings"].is_null());
    test.assert_reads("bank", &earlier);
    test.assert_fails("acme", "get own --identity old.identity", 1, "wrong_identity");

    // A backup brings no X25519 file back.
    let restored = test.private("acme", "sync --vault restored --from backup").expect(4).json();
    assert_eq!(restored["copied"], "3");
    assert_eq!(restored["exposed"], json!(["own", "price"]), "the backup keeps its X25519 files");
    assert_eq!(classic_files(&test, "restored"), 0);
    test.assert_reads("acme", &format!("{earlier} --vault restored"));
    test.shell("rm old.identity");
    test.assert_no_secret_is_stored();
}

#[test]
fn only_a_new_x25519_key_that_the_user_appends_replaces_a_post_quantum_recipient() {
    let test = Consortium::up();
    test.shell("cp -p acme.identity old.identity");
    // The key is not published yet, as in a namespace that the move has left out.
    Identity::rotate_post_quantum(&test.path("acme.identity")).unwrap();
    test.shell("mkdir -p shared");
    let unmoved = test.private("acme", "sync").expect(0).json();
    assert_has(&unmoved["warnings"].to_string(), "no file was re-encrypted");

    let first = init(&test, "acme", "--post-quantum");
    test.assert_fails("acme", "init --identity old.identity", 1, "wrong_identity");
    for file in ["acme", "old", "lost"] {
        let rotated = init(&test, "acme", &format!("--rotate --identity {file}.identity"));
        assert!(rotated.starts_with("age1pq1") && rotated != first, "{file}");
    }
    test.shell("cat city.identity >> lost.identity");
    let replaced = test.private("acme", "init --identity lost.identity").expect(0).json();
    assert_has(&replaced["warnings"].to_string(), "has replaced a post-quantum recipient");

    // Moving the replaced key to the end does not undo that.
    test.shell("umask 077; cat city.identity lost.identity > reordered.identity");
    test.assert_fails("acme", "init --post-quantum --identity reordered.identity", 1, "bad_identity");
}

#[test]
fn a_move_that_is_killed_at_any_step_loses_nothing_and_is_finished_by_repeating() {
    let test = Consortium::up();
    compile_library(test.dir(), "kill");
    for key in ["a", "b"] {
        test.private("acme", &format!("put {key} --value-file value")).expect(0);
    }
    // The key has been written, but not published.
    assert!(is_killed(&test, "init --post-quantum", "fsync", 1));
    assert!(init(&test, "acme", "--post-quantum").starts_with("age1pq1"));
    assert_eq!(test.read_text("acme.identity").matches("-PQ-").count(), 1);

    test.shell("cp -r shared before");
    for number in 1.. {
        test.shell("rm -r shared; cp -r before shared");
        if !is_killed(&test, "sync", "fsync", number) {
            assert!(number > 4, "each file is synced, and then its directory");
            break;
        }
        for key in ["a", "b"] {
            test.assert_reads("acme", key);
        }
        assert_eq!(sync(&test, "acme", "sync")[1], json!([]));
        assert_eq!(classic_files(&test, "shared"), 0);
    }
}

fn check_move_in_a_bucket(server: Option<S3Server>) {
    let Some(server) = server else { return };
    let mut test = Consortium::up();
    test.s3 = Some(server);
    let server = test.s3.as_ref().unwrap();
    compile_library(test.dir(), "kill");
    let earlier = format!("price --at {}", text(&test.put("price")["height"]));
    server.set_versioning("Enabled");
    test.put("price");
    for name in ["acme", "bank"] {
        init(&test, name, "--post-quantum");
    }
    for number in 1.. {
        if !is_killed(&test, "sync", "writev", number) {
            break;
        }
        test.assert_reads("acme", &earlier);
    }
    assert_eq!([classic_files(&test, "shared"), server.count_versions("shared")], [2, 4]);

    // This leaves what a killed sync would: new files in front of X25519 versions.
    test.private("acme", &format!("share {earlier} --with bank")).expect(0);
    assert_eq!([classic_files(&test, "shared"), server.count_versions("shared")], [0, 6]);
    assert_eq!(sync(&test, "acme", "sync"), json!(["0", ["price"], ["bank"]]));
    let copy = "sync --vault copy --from @shared";
    assert_eq!(sync(&test, "bank", copy), json!(["0", ["price"], ["bank"]]), "the source keeps X25519 versions");
    assert_eq!(sync(&test, "bank", "sync"), json!(["0", [], []]));
    assert_eq!(sync(&test, "bank", copy), json!(["0", [], []]));
    assert_eq!(server.count_versions("shared"), 4);
    for key in ["price", earlier.as_str()] {
        test.assert_reads("acme", key);
        test.assert_reads("bank", key);
    }

    // A plain deletion only hides a version, whose kind a sync then cannot tell.
    for name in test.files("shared").keys() {
        server.request("DELETE", &format!("/shared/{name}"), "");
    }
    assert!(test.files("shared").is_empty());
    assert_eq!(sync(&test, "bank", copy), json!(["0", ["price"], ["bank"]]));
}

#[test]
fn a_move_leaves_no_old_version_in_a_bucket() {
    check_move_in_a_bucket(S3Server::start());
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: needs age 1.3"]
    fn age_and_quipu_use_each_others_post_quantum_keys_and_files() {
        let Ok(age) = env::var("QUIPU_TEST_AGE") else {
            return skip("QUIPU_TEST_AGE does not name the folder of age 1.3; `cargo xtask setup --full` installs it");
        };
        let test = Consortium::found(1, "--approvals 1", "raft");
        let ours = init(&test, "acme", "--post-quantum");
        test.shell(&format!("'{age}/age-keygen' -pq -o bank.identity"));
        let theirs = text(&test.private("bank", "init").expect(0).json()["recipient"]);
        let put = test.put("price");
        test.private("bank", "disclose price --out shown").expect(0);
        test.ok("receipt verify shown/receipt --genesis genesis.toml --file shown/opening");

        for (name, recipient) in [("acme", ours), ("bank", theirs)] {
            assert!(recipient.starts_with("age1pq1"));
            assert_eq!(test.shell(&format!("'{age}/age-keygen' -y {name}.identity")), recipient);
            let file = test.file_of(&put, name);
            let opening = test.shell(&format!("'{age}/age' --decrypt --identity {name}.identity {file}"));
            assert!(opening.ends_with(MARKER) && opening == test.read_text("shown/opening"));
            test.shell(&format!("rm {file}; '{age}/age' --recipient {recipient} --output {file} shown/opening"));
            test.assert_reads(name, "price");
        }
        assert_eq!(sync(&test, "bank", "sync"), json!(["0", [], []]));
    }

    #[test]
    #[ignore = "full tier: needs MinIO"]
    fn a_move_leaves_no_old_version_on_minio() {
        check_move_in_a_bucket(S3Server::start_minio());
    }
}
