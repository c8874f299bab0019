//! The storage of an archive as an operator meets it: network shares, the settings for S3, and `doctor`.

use std::fs;

use quipu_testkit::{ScriptedServer, http, wait_for};
use rustix::io::Errno;

use crate::run::network::Network;
use crate::run::{Rows as _, said, text};
use crate::site::{Site, compile_library, replace_file, surroundings};

/// Waits until the archive check of node `a` has this verdict, and `detail` in its text.
#[track_caller]
fn wait_for_doctor(site: &Site, verdict: &str, detail: &str) {
    wait_for("doctor gives the verdict", || {
        let report = site.run("doctor a").json();
        let check = report["checks"].row("check", "archive");
        let is_expected = check["verdict"] == verdict && text(&check["detail"]).contains(detail);
        is_expected.then_some(()).ok_or_else(|| check.to_string())
    });
}

fn fail_fsync_with(site: &mut Site, error: Errno) {
    site.variables.push(("TEST_FSYNC_ERROR", error.raw_os_error().to_string()));
}

/// A node `a` that archives to a share without fsync of directories. The share hangs while the file `hang` exists.
fn site_with_share() -> Site {
    let mut site = Site::of(&["a"]);
    fs::create_dir(site.path("share")).unwrap();
    site.variables = vec![
        ("LD_PRELOAD", compile_library(site.dir(), "mount")),
        ("TEST_MOUNT", site.path("share").canonicalize().unwrap().display().to_string()),
        ("TEST_HANG_FILE", site.path("hang").display().to_string()),
    ];
    fail_fsync_with(&mut site, Errno::INVAL);
    let section =
        "\n[archive]\nplace = '../share/a'\nsegment_blocks = 1\ninterval_seconds = 1\ndirectory_timeout_seconds = 1\n";
    site.configure("a", |config| config + section);
    site
}

#[test]
fn outputs_need_no_directory_fsync_but_a_nodes_store_does() {
    let mut site = site_with_share();
    std::os::unix::fs::symlink(site.path("share"), site.path("a/backups")).unwrap();
    site.start("a");
    site.put("key");
    let backup = text(&site.ok("backup create --node a --key administrator.key")["backup"]);
    site.kill("a");
    assert!(backup.contains("/share/"), "{backup}");
    site.ok(&format!("backup verify {backup} --genesis genesis.toml"));
    let restore = |dir: &str| format!("backup restore {backup} {dir} --genesis genesis.toml --address 127.0.0.1:1");
    site.run(&restore("share/node")).expect(1);
    site.run(&restore("node")).expect(0);
    for (error, code) in [(Errno::INVAL, 0), (Errno::NOTSUP, 0), (Errno::IO, 1)] {
        fail_fsync_with(&mut site, error);
        let commands = ["export a --out", "export a --format parquet --out", "key generate"];
        for (number, command) in commands.iter().enumerate() {
            site.run(&format!("{command} share/{number}-{}", error.raw_os_error())).expect(code);
        }
    }
}

#[test]
fn an_archive_peer_needs_no_directory_fsync() {
    let network = Network::created(1);
    network.reserve_peer_ports(&[1]);
    let mut up = network.command(&["network", "up", "--archive-peers", "1", "--detach"]);
    up.env("LD_PRELOAD", compile_library(network.dir(), "mount"))
        .env("TEST_MOUNT", network.dir().canonicalize().unwrap().join("peer1"))
        .env("TEST_HANG_FILE", network.path("hang"))
        .env("TEST_FSYNC_ERROR", Errno::INVAL.raw_os_error().to_string());
    said(&mut up).expect(0);
    network.ok("tx put key value");
    quipu_testkit::wait_until("the peer has a segment", || network.run("doctor node1").out.contains("has blocks 0 to"));
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: waits for time limits"]
    fn a_share_needs_no_directory_fsync_and_is_reported_while_it_hangs() {
        let mut site = site_with_share();
        let operations = site.with_operations("a");
        site.start("a");
        site.put("before");
        wait_for_doctor(&site, "fine", "has blocks 0 to");

        site.write("hang", "");
        site.put("meanwhile");
        wait_for_doctor(&site, "wrong", "the node reports");
        assert!(site.log("a").contains("check for a hung mount"));
        assert!(http::get(&operations, "/metrics").text().contains("\nquipu_archive_failing 1"));
        fs::remove_file(site.path("hang")).unwrap();
        wait_for_doctor(&site, "fine", "has blocks 0 to");

        for (error, code) in [(Errno::NOTSUP, 0), (Errno::IO, 1)] {
            fail_fsync_with(&mut site, error);
            site.run(&format!("archive create a --to share/{code}")).expect(code);
        }
    }

    #[test]
    #[ignore = "full tier: waits for time limits"]
    fn the_options_and_a_nodes_settings_for_s3_shape_the_requests() {
        // An empty bucket whose uploads stall.
        let server = ScriptedServer::start(|_, head| match head {
            _ if head.starts_with("PUT") => None,
            _ if head.starts_with("GET /?") => Some(ScriptedServer::answer(200, "", "<ListBucketResult/>")),
            _ => Some(ScriptedServer::answer(404, "", "<Code>NoSuchKey</Code>")),
        });
        let server = server.unwrap();
        let mut site = Site::of(&["a"]);
        let endpoint = server.endpoint.replace("127.0.0.1", "s3.localhost");
        site.variables = surroundings(site.dir());
        replace_file(&site.path("hosts"), "ledger.s3.localhost 0 127.0.0.1\n");
        let variables = [
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_SESSION_TOKEN", ""),
            ("NO_PROXY", "*"),
        ];
        site.variables.extend(variables.map(|(name, value)| (name, value.to_owned())));
        let upload = |prefix: &str| {
            let line = format!("PUT /{prefix}/quipu-archive.txt");
            let requests = server.requests();
            requests.iter().find(|head| head.starts_with(&line)).cloned().ok_or_else(|| requests.join("\n\n"))
        };
        let has = |head: &str, header: &str| {
            head.lines().any(|line| line.strip_prefix("x-amz-server-side-encryption") == Some(header))
        };

        site.with_operations("a");
        site.configure("a", |config| {
        format!(
            "{config}\n[archive]\nplace = 's3://ledger/node'\ns3_endpoint = '{endpoint}'\ns3_addressing = 'virtual'\n\
                 s3_sse_kms_key_id = 'alias/node'\ns3_timeout_seconds = 1\ns3_retries = 0\n"
        )
    });
        site.start("a");
        site.put("key");
        let head = wait_for("the node uploads", || upload("node"));
        assert!(has(&head, ": aws:kms") && has(&head, "-aws-kms-key-id: alias/node"), "{head}");
        wait_for_doctor(&site, "wrong", "did not answer in time");

        site.kill("a");
        let head = wait_for("the command uploads", || {
            let options = "--s3-addressing virtual --s3-sse AES256 --s3-timeout 500ms --s3-retries 0";
            let failed =
                site.run(&format!("archive create a --to s3://ledger/command --s3-endpoint {endpoint} {options}"));
            assert_eq!(failed.expect(1).error().0, "archive_unavailable");
            upload("command")
        });
        assert!(has(&head, ": AES256"), "{head}");
    }

    #[test]
    #[ignore = "full tier: waits for time limits"]
    fn doctor_checks_the_archive_of_a_stopped_node() {
        let mut site = site_with_share();
        site.start("a");
        site.put("key");
        site.ok("archive create a --to share/a --segment-blocks 1");
        quipu_testkit::wait_until("the node has found its archive", || site.path("a/archive.place").exists());
        site.kill("a");
        site.write("hang", "");
        wait_for_doctor(&site, "wrong", "check for a hung mount");
        fs::remove_file(site.path("hang")).unwrap();
        fs::remove_file(site.path("share/a/000000000001-000000000001.qseg")).unwrap();
        wait_for_doctor(&site, "wrong", "no segment of the archive has it");
        fs::remove_dir_all(site.path("share/a")).unwrap();
        wait_for_doctor(&site, "wrong", "is gone");
        fs::remove_file(site.path("a/archive.place")).unwrap();
        wait_for_doctor(&site, "doubtful", "has no blocks yet");
    }
}
