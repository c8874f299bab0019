//! `quipu private`: who can read a value, what a disclosure proves, and what an erasure leaves.

mod consortium;
mod erasure;
mod guards;
mod kills;
mod library;
mod lying_node;
mod post_quantum;
mod with_other_features;

use std::fs;
use std::process::Command;

use consortium::{Consortium, MARKER, ORGANISATIONS, has_secret};
use quipu_testkit::{find_program, skip};
use serde_json::json;

use crate::rules::refused_by;
use crate::run::web::python_is_there;
use crate::run::{said, text};

/// Puts, reads, shares and erases a key. bank and city have vaults of their own, and `stale` is never synced again.
fn check_lifecycle(test: &Consortium) {
    let first = test.put("price");
    let second = test.put("price");
    assert_ne!(first["hash"], second["hash"], "equal values have different hashes");
    assert_eq!(test.ok("get price --namespace deals")["value"], second["hash"]);
    test.put("price2");
    test.assert_reads("acme", "price");
    test.assert_fails("city", "get price", 4, "not_a_reader");
    test.assert_fails("bank", "get price --vault @bank", 4, "not_in_vault");
    test.assert_fails("bank", "get other", 4, "not_found");
    let sync = |name, options: &str| test.private(name, &format!("sync {options}")).expect(0).json();
    for (name, vault, files) in [("bank", "bank", "3"), ("bank", "stale", "3"), ("city", "city", "0")] {
        assert_eq!(sync(name, &format!("--vault @{vault} --from @shared"))["copied"], files);
    }
    let earlier = format!("price --at {}", text(&first["height"]));
    test.assert_reads("bank", &format!("{earlier} --vault @bank"));

    for line in ["share price --with city", "put price --value-file value", "erase price"] {
        test.assert_fails("bank", line, 6, "not_owner");
    }
    test.private("acme", "share price --with city").expect(0);
    sync("city", "--vault @city --from @shared");
    test.assert_reads("city", "price --vault @city");
    test.assert_fails("city", &format!("get {earlier}"), 4, "not_in_vault");
    test.assert_fails("acme", "erase prize", 4, "not_found");
    test.run("get .access/prize --namespace deals").expect(4);
    let vaults = || ["shared", "bank", "city", "stale"].map(|vault| test.files(vault));
    assert_eq!(vaults().map(|files| files.len()), [7, 3, 1, 3]);
    for (name, file) in vaults().iter().flatten() {
        assert!(!has_secret(&String::from_utf8_lossy(file)), "{name}");
    }

    assert_eq!(test.private("acme", "erase price").expect(0).json()["deleted"], "5");
    test.run("get price --namespace deals").expect(4);
    test.assert_fails("bank", &format!("get {earlier} --vault @stale"), 4, "erased");
    test.assert_fails("acme", "put price --value-file value", 4, "erased");
    sync("city", "--vault @city");
    sync("bank", "--vault @bank");
    assert_eq!(sync("bank", "--vault @bank --from @stale")["copied"], "0");
    assert_eq!(vaults().map(|files| files.len()), [2, 1, 0, 3]);
    test.assert_reads("bank", "price2 --vault @bank");

    // A node compresses its data when it stops. Until then, a search finds what the chain holds.
    test.assert_no_secret_is_stored();
    test.shell(&format!("grep -rqF {} node1", first["hash"]));
    test.down();
    test.ok("verify node1 --genesis genesis.toml");
    test.ok("export node1 --out chain");
    test.ok("export node1 --format ndjson --out chain.ndjson");
    if python_is_there() {
        test.verify_py(&["export", "chain"]).expect(0);
    }
    test.assert_no_secret_is_stored();
    test.shell(&format!("grep -qF {} chain", first["hash"]));
}

#[test]
fn only_readers_get_a_value_until_it_is_erased_in_a_directory() {
    check_lifecycle(&Consortium::up());
}

#[test]
fn a_disclosure_verifies_offline_and_age_opens_the_same_bytes() {
    let test = Consortium::up();
    let first = test.put("price");
    test.put("price");
    test.assert_fails("city", "disclose price --out old", 4, "not_a_reader");
    for options in [&format!("old --at {}", text(&first["height"])), "new"] {
        test.private("bank", &format!("disclose price --out {options}")).expect(0);
    }
    test.assert_fails("bank", "disclose price --out old", 1, "exists");
    assert_eq!(test.shell("stat -c %a old/opening bank.identity"), "600\n600");
    test.down();

    let verify = |file| test.run(&format!("receipt verify old/receipt --genesis genesis.toml --file {file}"));
    assert_eq!(verify("old/opening").expect(0).json()["matched"]["key"], "price");
    let opening = test.read_text("old/opening");
    assert!(opening.ends_with(&format!(" deals {}\n{MARKER}", hex::encode("price"))));
    test.write("changed", opening.replace("price-7", "price-8"));
    for file in ["changed", "new/opening", "value"] {
        assert_eq!(verify(file).expect(3).error().0, "another_file");
    }

    let Some(age) = find_program("age") else {
        return skip("`age` is not on the PATH; `cargo xtask setup` installs it");
    };
    let file = test.file_of(&first, "bank");
    let opened = ORGANISATIONS.map(|name| {
        let arguments = ["--decrypt", "--identity", &format!("{name}.identity"), &file];
        said(Command::new(&age).args(arguments).current_dir(test.dir())).out
    });
    assert_eq!(opened, ["", &opening, ""]);
    let prefix = test.shell(r"head -n 1 old/opening | cut -d ' ' -f 4- | tr -d '\n' | sha256sum | head -c 64");
    assert!(file.starts_with(&format!("shared/{prefix}.")), "{file}");
}

#[test]
fn a_changed_swapped_or_truncated_file_gives_no_output_and_sync_repairs_it() {
    let test = Consortium::up();
    // `age` authenticates each 64 KiB separately, so damage at the end leaves a readable start.
    test.write("value", MARKER.repeat(5_000));
    let [old, current, other] = ["price", "price", "other"].map(|key| test.put(key));
    test.shell("cp -r shared backup");
    let read = |put, reader| test.read(&test.file_of(put, reader));
    let path = test.file_of(&current, "bank");
    let intact = read(&current, "bank");
    let mut damaged = vec![read(&old, "bank"), read(&other, "bank"), read(&current, "acme")];
    for offset in [0, 60, intact.len() - 1] {
        let mut changed = intact.clone();
        changed[offset] ^= 1;
        damaged.extend([changed, intact[..offset].to_vec()]);
    }
    for file in damaged {
        test.write(&path, file);
        test.assert_fails("bank", "get price --raw", 3, "mismatch");
    }
    for line in ["get price --out plain", "disclose price --out plain"] {
        test.assert_fails("bank", line, 3, "mismatch");
        assert!(!test.path("plain").exists());
    }

    fs::remove_file(test.path(&test.file_of(&other, "bank"))).unwrap();
    let report = test.private("bank", "sync").expect(3).json();
    assert_eq!(json!([report["damaged"], report["missing"]]), json!([["price"], ["other"]]));
    let repaired = test.private("bank", "sync --from backup --output text").expect(0);
    assert!(repaired.err.contains("checked 0 of 2 keys"), "{}", repaired.err);
    assert!(test.files("shared") == test.files("backup"));

    // An earlier version is repaired from a backup, or by its owner.
    let at = text(&old["height"]);
    for (name, repair) in
        [("bank", "sync --from backup".to_owned()), ("acme", format!("share price --with bank --at {at}"))]
    {
        test.write(&test.file_of(&old, "bank"), "damaged");
        let report = test.private("bank", "sync").expect(0).json();
        assert_eq!(report["damaged_earlier"], json!(["price"]));
        test.private(name, &repair).expect(0);
        test.private("bank", &format!("get price --at {at} --out {name}.copy")).expect(0);
    }

    // The file matches the hash in the chain, but its first line names another key.
    let other_path = test.file_of(&other, "bank");
    test.ok(&format!("tx put price {} --namespace deals", text(&other["hash"])));
    let prefix = path.split_once('.').unwrap().0;
    let rest = other_path.split_once('.').unwrap().1;
    test.shell(&format!("cp {other_path} {prefix}.{rest}"));
    test.assert_fails("bank", "get price", 3, "mismatch");
}

#[test]
fn plain_writes_cannot_replace_a_recipient_take_a_key_or_undo_an_erasure() {
    let test = Consortium::up();
    let hash = text(&test.put("price")["hash"]);
    test.put("gone");
    test.private("acme", "erase gone").expect(0);
    let recipient = text(&test.ok("get .reader/city --namespace deals")["value"]);
    let access = |key, owner, erased| {
        let record = json!({"owner": owner, "readers": ORGANISATIONS, "erased": erased});
        format!("put .access/{key} {record}")
    };
    let send = |sender, line: &str| test.run(&format!("tx {line} --namespace deals --key {sender}.key"));
    for (sender, line, rule) in [
        ("city", format!("put .reader/bank {recipient}").as_str(), "reader"),
        ("city", "delete .reader/bank", "reader"),
        ("city", &access("price", "city", false), "access"),
        ("city", &access("price", "acme", false), "access"),
        ("bank", &access("price", "acme", true), "access"),
        ("city", &access("new", "acme", false), "access"),
        ("acme", &access("price", "bank", false), "access"),
        ("acme", &access("gone", "acme", false), "access"),
        ("acme", "delete .access/gone", "access"),
        ("bank", &format!("put price {hash}"), "value"),
        ("acme", &format!("put gone {hash}"), "value"),
        ("acme", &format!("put new {hash}"), "value"),
        ("acme", "delete price", "value"),
    ] {
        refused_by(send(sender, line), &format!("private-{rule}"));
    }
    send("acme", "put price 412.50").fails(6, "plain_value");
    // Those records were well formed.
    send("acme", &access("price", "acme", false)).expect(0);
    // A reader without a recipient does not block new versions.
    send("city", "delete .reader/city").expect(0);
    test.put("price");
}

#[test]
fn no_secret_reaches_an_error_a_temporary_file_or_another_process() {
    let test = Consortium::up();
    let key = test.shell("grep SECRET acme.identity");
    test.shell("umask 077; sed 's/.$//' acme.identity > cut.identity; cp value value.identity");
    for (line, exit) in [
        (format!("put price {MARKER}").as_str(), 2),
        (&format!("put price --value={MARKER}"), 2),
        (&format!("put price --value-file {MARKER}"), 1),
        (&format!("init --identity {key}"), 2),
        ("get price --identity cut.identity", 1),
        ("get price --identity value.identity", 1),
        ("get price --key acme.identity", 1),
    ] {
        test.private("acme", line).expect(exit);
    }

    if !quipu_testkit::can_run("strace", &["-o", "/dev/null", "true"], "strace cannot run") {
        return;
    }
    for (line, expected) in [
        ("put price --value-file value", 0),
        ("share price --with city", 0),
        ("sync --vault copy --from shared", 0),
        ("get price --raw", 1),
        ("erase price", 0),
    ] {
        let command = test.private_command("acme", line);
        let mut strace = Command::new("strace");
        strace.args(["-fv", "-s", "65536", "-o", "trace", "-e", "trace=%file,/write|send"]);
        strace.arg(command.get_program()).args(command.get_args()).env_clear();
        strace.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        said(strace.current_dir(test.dir())).expect(0);
        let trace = test.read_text("trace");
        let revealing = Vec::from_iter(trace.lines().filter(|call| has_secret(call)));
        assert_eq!(revealing.len(), expected, "{line}: {revealing:?}");
    }
}
