//! Tests of the access log's encoding, and of its file when that is rotated, torn, unusable or stalled.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};

use proptest::prelude::*;
use quipu_ledger::limits::MAX_KEY_BYTES;
use quipu_testkit::wait_until;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::{Value, json};

use super::*;

fn begin(log: &AccessLog, operation: &str) -> Access {
    let access = log.begin("http", "[::ffff:127.0.0.1]:1".parse().unwrap());
    access.line().set("operation", operation);
    access
}

async fn write(log: &AccessLog, operation: &str) -> bool {
    begin(log, operation).finish("ok").wait().await
}

/// One field of each line, or `torn` for a line that is not JSON.
fn column(path: &Path, field: &str) -> Value {
    let text = fs::read_to_string(path).unwrap();
    let cell = |line| serde_json::from_str::<Value>(line).map_or(json!("torn"), |line| line[field].clone());
    text.lines().map(cell).collect()
}

fn bytes_of(value: &Value) -> Vec<u8> {
    value.as_str().map_or_else(|| hex::decode(value["hex"].as_str().unwrap()).unwrap(), Vec::from)
}

fn hostile_text() -> impl Strategy<Value = String> {
    "([\"\\\\\\x00-\\x1f\\x7f\u{85}\u{2028}\u{2029}\u{202e}\u{1f600}{}:,]|\",\"caller\":\"x|.){0,12}"
}

proptest! {
    #[test]
    fn any_text_stays_in_its_field_and_on_its_line(
        text in hostile_text(),
        key in prop_oneof![any::<Vec<u8>>(), hostile_text().prop_map(String::into_bytes)],
    ) {
        let mut line = AccessLine::now();
        line.set("caller", &text);
        line.set_target("caller", &key);
        line.add_key(&text, &key);
        let encoded = line.encode();
        let (last, rest) = encoded.split_last().unwrap();
        assert!(*last == b'\n' && rest.iter().all(|byte| (b' '..=b'~').contains(byte)));
        let parsed: Value = serde_json::from_slice(rest).unwrap();
        assert_eq!(parsed.as_object().unwrap().len(), 4);
        assert_eq!([&parsed["caller"], &parsed["keys"][0]["namespace"]], [text.as_str(); 2]);
        assert_eq!([&parsed["target"]["caller"], &parsed["keys"][0]["key"]].map(bytes_of), [key.as_slice(); 2]);
    }
}

#[test]
fn a_large_batch_has_short_lines_that_list_every_key_in_full() {
    let keys = Vec::from_iter((0..40_u8).map(|last| [&[0; MAX_KEY_BYTES - 1][..], &[last]].concat()));
    let mut line = AccessLine::now();
    line.set_target_key("end", &vec![0; 100_000]);
    for key in &keys {
        line.add_key("n", key);
    }
    let mut listed = Vec::new();
    for text in String::from_utf8(line.encode()).unwrap().lines() {
        assert!(text.len() < 128 * 1024);
        let parsed: Value = serde_json::from_str(text).unwrap();
        assert_eq!(bytes_of(&parsed["target"]["end"]).len(), MAX_KEY_BYTES + 1);
        listed.extend(parsed["keys"].as_array().unwrap().iter().map(|entry| bytes_of(&entry["key"])));
    }
    assert_eq!(listed, keys);
}

#[tokio::test]
async fn the_log_continues_after_a_torn_line_and_each_kind_of_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let [path, old] = ["log", "old"].map(|name| dir.path().join(name));
    fs::write(&path, "{\"time\":\"20").unwrap();
    let log = AccessLog::open(&path).unwrap();
    drop(begin(&log, "dropped"));
    fs::rename(&path, &old).unwrap();
    assert!(write(&log, "renamed").await);
    log.reopen();
    assert!(write(&log, "reopened").await);
    assert_eq!(column(&old, "outcome"), json!(["torn", "abandoned", "ok"]));
    assert_eq!(column(&path, "peer"), json!(["127.0.0.1:1"]));
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o137, 0);

    fs::write(&path, "").unwrap();
    assert!(write(&log, "truncated").await);
    assert_eq!(column(&path, "operation"), json!(["truncated"]));
    fs::remove_file(&path).unwrap();
    assert!(write(&log, "deleted").await);
    assert_eq!(column(&path, "operation"), json!(["deleted"]));
}

#[tokio::test]
async fn an_abandoned_line_has_what_its_handler_adds_later_and_a_flush_writes_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = AccessLog::open(file.path()).unwrap();
    let access = begin(&log, "write");
    let detached = access.share().scope(async { CurrentAccess::note(|line| line.add_key("n", b"k")) });
    drop(access);
    detached.await;
    log.flush().await;
    assert_eq!(column(file.path(), "outcome"), json!(["abandoned"]));
    assert_eq!(column(file.path(), "keys"), json!([[{"namespace": "n", "key": "k"}]]));
}

#[tokio::test]
async fn a_log_that_a_power_cut_has_filled_with_zeros_is_continued() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), [0; 16]).unwrap();
    assert!(write(&AccessLog::open(file.path()).unwrap(), "next").await);
    assert_eq!(column(file.path(), "operation"), json!(["torn", "next"]));
}

#[tokio::test]
async fn a_log_that_cannot_be_reopened_fails_and_then_counts_what_it_has_lost() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let log = AccessLog::open(&path).unwrap();
    fs::rename(&path, dir.path().join("old")).unwrap();
    fs::create_dir(&path).unwrap();
    log.reopen();
    assert!(!write(&log, "first").await && !write(&log, "second").await);
    assert!(log.is_failing());
    fs::remove_dir(&path).unwrap();
    assert!(write(&log, "third").await && !log.is_failing());
    assert_eq!(column(&path, "operation"), json!(["gap", "third"]));
    assert_eq!(column(&path, "lost_requests"), json!([2, null]));
}

#[tokio::test]
async fn a_stalled_log_holds_a_bounded_queue_and_no_request_for_long() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    assert!(AccessLog::open(&path).is_err(), "it has no reader");
    let mut reader = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&path).unwrap();
    let log = AccessLog::open(&path).unwrap();
    // A pipe holds 16 pages.
    let capacity = usize::try_from(procfs::page_size()).unwrap().saturating_mul(16);
    let blocked = log.append(vec![b'\n'; capacity.saturating_add(1)]);
    assert!(!blocked.wait_at_most(Duration::ZERO).await && log.is_failing());
    assert!(!log.append(vec![0; MAX_QUEUED_BYTES]).wait().await);
    assert_eq!(log.lost_requests(), 1);

    log.reopen();
    let mut received = Vec::new();
    wait_until("the log has recovered", || {
        let _would_block = reader.read_to_end(&mut received);
        String::from_utf8_lossy(&received).contains("\"lost_requests\":1") && !log.is_failing()
    });
}

#[test]
fn the_check_refuses_unusable_paths_and_creates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("node.toml"), "listen = ''\n").unwrap();
    for (name, cause) in [("", "directory"), ("missing/log", "cannot create a file"), ("node.toml", "other contents")] {
        let error = check(&dir.path().join(name)).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let new = dir.path().join("new");
    assert!(check(&new).is_ok() && !new.exists());
}
