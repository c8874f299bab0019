//! The S3 backend against scripted servers that throttle, stall, cut answers short, or have rules for uploads.

use std::io::{self, ErrorKind, Read as _};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use proptest::prelude::*;
use quipu_archive::Backend;
use quipu_testkit::ScriptedServer;

use crate::harness::{connect, files, settings};

const PLACE: &str = "s3://bucket/chain";

fn start(retries: u8, answer: impl Fn(usize, &str) -> String + Send + 'static) -> (ScriptedServer, Arc<dyn Backend>) {
    let server = ScriptedServer::start(move |number, head| Some(answer(number, head))).unwrap();
    let mut settings = settings(&server.endpoint, "id", "secret");
    settings.retries = retries;
    (server, connect(PLACE, settings))
}

fn ok(body: &str) -> String {
    ScriptedServer::answer(200, "ETag: \"1\"\r\n", body)
}

/// A success for any request of an upload.
fn stored() -> String {
    ok("<Result><UploadId>1</UploadId><ETag>1</ETag></Result>")
}

fn error(status: u16, code: &str) -> String {
    ScriptedServer::answer(status, "", &format!("<Error><Code>{code}</Code></Error>"))
}

fn partial(range: &str, body: &str) -> String {
    ScriptedServer::answer(206, &format!("Content-Range: bytes {range}\r\n"), body)
}

fn listing(names: &[&str], size: usize, rest: &str) -> String {
    let fields = format!("<Size>{size}</Size><LastModified>2020-01-01T00:00:00Z</LastModified>");
    let entry = |name| format!("<Contents><Key>chain/{name}</Key>{fields}</Contents>");
    let contents = String::from_iter(names.iter().map(entry));
    ok(&format!("<ListBucketResult>{contents}{rest}</ListBucketResult>"))
}

/// A bucket that lists `file` with this size, and gives `answer` to every read.
fn with_file(size: usize, answer: String) -> Arc<dyn Backend> {
    let listed = listing(&["file"], size, "");
    start(0, move |_, head| if head.contains("list-type") { &listed } else { &answer }.clone()).1
}

fn write(backend: &Arc<dyn Backend>, bytes: u64) -> io::Result<()> {
    backend.write("file", &mut io::repeat(0).take(bytes))
}

#[test]
fn transient_failures_are_retried_and_others_are_not() {
    let check = |failure: String, is_transient: bool| {
        let answers = [failure.clone(), stored()];
        let (server, backend) = start(1, move |number, _| answers[number].clone());
        assert_eq!(backend.delete("file").is_ok(), is_transient, "{failure}");
        assert_eq!(server.requests().len(), 1 + usize::from(is_transient), "{failure}");
    };
    thread::scope(|scope| {
        for failure in [
            error(503, "SlowDown"),
            error(429, ""),
            error(502, ""),
            error(400, "RequestTimeout"),
            error(400, "BadDigest"),
            error(400, "KMS.ThrottlingException"),
            error(403, "RequestThrottled"),
            error(409, "OperationAborted"),
            error(200, "InternalError"),
            ok("cut off").replace(" off", ""),
            "not HTTP".to_owned(),
            String::new(),
        ] {
            scope.spawn(move || check(failure, true));
        }
    });
    for (status, code) in [(403, "AccessDenied"), (501, "NotImplemented"), (200, "InvalidPart")] {
        check(error(status, code), false);
    }
}

#[test]
fn a_stalled_request_is_sent_again() {
    let server = ScriptedServer::start(|number, _| (number > 0).then(stored)).unwrap();
    let mut settings = settings(&server.endpoint, "id", "secret");
    settings.timeout = Duration::from_millis(300);
    settings.retries = 100;
    write(&connect(PLACE, settings), 1).unwrap();
}

#[test]
fn an_error_names_the_kms_code_the_region_or_the_addressing() {
    for (answer, text) in [
        (error(400, "KMS.DisabledException"), "KMS.DisabledException; check the KMS key"),
        (ScriptedServer::answer(301, "x-amz-bucket-region: eu-west-1\r\n", ""), "the bucket is in eu-west-1"),
        (error(404, "NoSuchKey"), "addressing to virtual"),
    ] {
        let error = start(0, move |_, _| answer.clone()).1.list("").unwrap_err();
        assert!(error.to_string().contains(text) && error.kind() != ErrorKind::NotFound, "{error}");
    }
}

#[test]
fn uploads_have_a_checksum_unless_the_server_refuses_it() {
    let has_checksum = |head: &str| head.contains("\nx-amz-checksum-sha256: ");
    for bytes in [1, 9 << 20] {
        let (_, locked) = start(0, move |_, head| match head.starts_with("PUT") && !has_checksum(head) {
            true => error(400, "InvalidRequest"),
            false => stored(),
        });
        write(&locked, bytes).unwrap();
        let (server, old) = start(0, move |_, head| match has_checksum(head) {
            true => error(501, "NotImplemented"),
            false => stored(),
        });
        write(&old, bytes).unwrap();
        write(&old, 1).unwrap();
        assert_eq!(server.requests().iter().filter(|head| has_checksum(head)).count(), 1);
    }
}

#[test]
fn an_upload_whose_completion_got_no_answer_succeeds_if_the_object_is_there() {
    for (size, is_stored) in [(9 << 20, true), (5, false)] {
        let (_, backend) = start(1, move |number, _| match number {
            3 => String::new(),
            4 => error(404, "NoSuchUpload"),
            5 => partial(&format!("{0}-{0}/{size}", size - 1), "0"),
            _ => stored(),
        });
        assert_eq!(write(&backend, 9 << 20).is_ok(), is_stored);
    }
}

#[test]
fn foreign_keys_do_not_break_a_listing() {
    let names = ["", "/notes", "old.qseg/", "..", "a&#x1;", "b&#x0;", "c&amp;", "d "];
    let folder = "<CommonPrefixes><Prefix>chain//</Prefix></CommonPrefixes>";
    let (_, backend) = start(0, move |_, _| listing(&names, 1, folder));
    assert_eq!(files(&backend), ["..", "a\u{1}", "b\u{fffd}", "c&", "d "]);
}

#[test]
fn an_incomplete_listing_is_retried_and_never_taken_for_the_whole() {
    for incomplete in [
        listing(&["a"], 1, "<IsTruncated>true</IsTruncated>"),
        ok("<html><body>Please log in</body></html>"),
        ok("<ListBucketResult><Name>bucket</Name>"),
        error(200, "InternalError"),
    ] {
        let answers = [incomplete, listing(&["a", "b"], 1, "")];
        assert_eq!(files(&start(1, move |number, _| answers[number].clone()).1), ["a", "b"]);
    }
}

#[test]
fn an_answer_may_have_more_than_the_range() {
    for answer in [ok("01234"), partial("1-4/5", "1234")] {
        let backend = with_file(5, answer);
        assert_eq!(backend.read("file", 1..3).unwrap(), b"12");
        assert_eq!(backend.read("file", 5..9).unwrap(), b"");
        assert_eq!(backend.read_tail("file", 2).unwrap(), (b"34".to_vec(), 5));
    }
}

#[test]
fn a_file_is_short_or_empty_only_if_the_listing_agrees() {
    for empty in [ok(""), error(416, "InvalidRange")] {
        assert_eq!(with_file(0, empty.clone()).read_tail("file", 9).unwrap(), (vec![], 0));
        with_file(5, empty).read_tail("file", 9).unwrap_err();
    }
    for wrong in [ok("012"), ok("Please log in"), partial("0-4/5", "012"), partial("0-2/5", "012")] {
        with_file(5, wrong).read_tail("file", 9).unwrap_err();
    }
}

#[test]
fn no_answer_causes_a_panic_or_a_short_read() {
    let answer = Arc::new(Mutex::new(String::new()));
    let shared = Arc::clone(&answer);
    let (_, backend) = start(0, move |_, _| shared.lock().unwrap().clone());
    let config = quipu_fixtures::cases(64, 1024);
    let xml = "(</?(ListBucketResult|Contents|Key|Size|IsTruncated)>|&#x?[0-9];|\\PC){0,12}";
    proptest!(config, |(range in "[01]-([1-3]|18446744073709551615)/[34*]", body in "a{0,4}", xml in xml)| {
        *answer.lock().unwrap() = partial(&range, &body);
        prop_assert!(backend.read("file", 1..3).ok().is_none_or(|bytes| bytes == b"aa"));
        *answer.lock().unwrap() = ok(&format!("<ListBucketResult>{xml}"));
        prop_assert!(backend.list("").is_err() || xml.contains("</ListBucketResult>"));
    });
}
