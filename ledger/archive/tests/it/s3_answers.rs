//! The S3 backend against answers that the real server does not give, from a scripted one.

use std::io::{self, ErrorKind, Read as _};
use std::sync::Arc;

use proptest::prelude::*;
use quipu_archive::{Archive, ArchiveError, Backend, Location, S3Credentials};
use quipu_testkit::ScriptedServer;

use crate::harness::{connect, files, settings};

/// Starts a server that gives the status and the body of `answer(N)` to request number N. Returns its URL.
fn serve(answer: impl Fn(usize) -> (u16, String) + Send + 'static) -> String {
    let server = ScriptedServer::start(move |number, _| {
        let (status, body) = answer(number);
        Some(ScriptedServer::answer(status, "", &body))
    });
    server.unwrap().endpoint
}

fn scripted(answer: impl Fn(usize) -> (u16, String) + Send + 'static) -> Arc<dyn Backend> {
    connect("s3://bucket/chain", settings(&serve(answer), "id", "secret"))
}

fn page(keys: &[&str], token: &str) -> (u16, String) {
    let rest = "<Size>1</Size><LastModified>2020-01-01T00:00:00Z</LastModified>";
    let contents = String::from_iter(keys.iter().map(|key| format!("<Contents><Key>{key}</Key>{rest}</Contents>")));
    (
        200,
        format!(
            "<ListBucketResult>{contents}<NextContinuationToken>{token}</NextContinuationToken></ListBucketResult>"
        ),
    )
}

#[test]
fn a_listing_survives_server_errors_and_empty_pages() {
    let backend = scripted(|number| match number {
        0 => (503, "<Error><Code>SlowDown</Code></Error>".to_owned()),
        1 => page(&["chain/", "chain/a"], "first"),
        2 => page(&[], "second"),
        _ => page(&["chain/b"], ""),
    });
    assert_eq!(files(&backend), ["a", "b"]);
}

#[test]
fn a_listing_that_never_ends_is_stopped() {
    for backend in [
        scripted(|_| page(&["chain/a"], "same")),
        scripted(|number| page(&[], &number.to_string())),
        scripted(|number| page(&[&format!("chain/{number}")], &number.to_string())),
        scripted(|_| page(&[], &"x".repeat(70_000))),
    ] {
        let error = backend.list("").unwrap_err();
        assert!(error.to_string().ends_with("listing does not end"), "{error}");
    }
}

#[test]
fn only_the_code_of_an_error_is_quoted() {
    for (status, body, text) in [
        (403, "<Error><Code>SignatureDoesNotMatch</Code><Request>hunter2</Request></Error>", "secret access key"),
        (404, "<html>hunter2</html>", "404 Not Found; check that the endpoint is an S3 server"),
        (400, "<Code>\u{1b}hunter2</Code>", "400 Bad Request"),
        (301, "", "check the region"),
        (500, "hunter2", "500 Internal Server Error"),
        (200, "hunter2", "unexpected answer"),
    ] {
        let error = Archive::open(scripted(move |_| (status, body.to_owned()))).err().unwrap();
        assert!(matches!(error, ArchiveError::Unavailable { .. }), "{error}");
        assert!(error.to_string().contains(text) && !format!("{error:?}").contains("hunter2"), "{error}");
    }
}

#[test]
fn an_answer_has_a_size_limit() {
    let error = scripted(|_| (200, " ".repeat(41 << 20))).list("").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    let upload = scripted(|_| (200, format!("<Result><UploadId>{}</UploadId></Result>", "x".repeat(70_000))));
    let error = upload.write("large", &mut io::repeat(0).take(9 << 20)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
}

#[test]
fn no_settings_cause_a_panic() {
    // Only the path of the endpoint varies, so every request goes to this server.
    let endpoint = serve(|_| page(&[], ""));
    let text = || prop_oneof![4 => "[a-z0-9-]{1,8}", 2 => "[ -~]{0,8}", 1 => "(?s:.){0,8}"];
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |([path, prefix, region, id, secret, token, kms] in prop::array::uniform7(text()))| {
        let mut settings = settings(&format!("{endpoint}/{path}"), "", "");
        settings.region = region;
        settings.credentials = S3Credentials::Key { id, secret, token: Some(token) };
        settings.kms_key_id = Some(kms);
        let location = Location::S3 { bucket: "bucket".to_owned(), prefix };
        match location.connect(|| Ok(settings)) {
            Ok(backend) => {
                prop_assert_eq!(backend.list("").unwrap(), []);
                backend.delete("file").unwrap();
            }
            Err(error) => prop_assert!(matches!(error, ArchiveError::Settings(_))),
        }
    });
}
