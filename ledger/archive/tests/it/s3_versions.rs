//! Erasure in S3: a real bucket with versioning, and scripted servers that refuse or lack parts of the API.

use std::io::{self, ErrorKind};

use proptest::prelude::*;
use quipu_testkit::{S3Server, ScriptedServer};

use crate::harness::{connect, settings};
use crate::s3::open;

const DENIED: (u16, &str) = (403, "<Error><Code>AccessDenied</Code></Error>");
const UNKNOWN: (u16, &str) = (501, "<Error><Code>NotImplemented</Code></Error>");
/// From a server that ignores the query.
const PLAIN: (u16, &str) = (200, "<ListBucketResult/>");
const NEVER: (u16, &str) = (200, "<VersioningConfiguration/>");
const SUSPENDED: (u16, &str) = (200, "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>");
const VERSION: &str = "<Version><Key>v/a</Key><VersionId>1</VersionId></Version>";

/// Turns on versioning and Object Lock, so it must be the server's last use.
pub fn an_erasure_leaves_no_version(server: &S3Server) {
    let backend = open(&server.endpoint(), "vault +ü&");
    let write = |name| backend.write(name, &mut &b"secret"[..]).unwrap();
    assert!(!backend.exists().unwrap());
    for name in ["plain", "a", "ab"] {
        write(name);
    }
    assert!(backend.exists().unwrap());
    backend.erase("plain").unwrap();
    server.set_versioning("Enabled");
    for name in ["a", "a", "hidden", "suspended"] {
        write(name);
    }
    backend.delete("hidden").unwrap();
    assert_eq!(backend.list_versioned("h").unwrap(), ["hidden"; 2]);
    backend.erase("a").unwrap();
    backend.erase("hidden").unwrap();
    server.set_versioning("Suspended");
    write("suspended");
    backend.erase("suspended").unwrap();
    assert_eq!(backend.list_versioned("").unwrap(), ["ab"]);
    assert_eq!(server.count_versions("vault"), 1);

    server.set_versioning("Enabled");
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
    let in_s3 = |xml: &str| xml.replacen('>', r#" xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#, 1);
    server.request("PUT", "?object-lock=", &in_s3(lock));
    let backend = open(&server.endpoint(), "locked");
    backend.write("a", &mut &b"secret"[..]).unwrap();
    let hold = in_s3("<LegalHold><Status>ON</Status></LegalHold>");
    server.request("PUT", "/locked/a?legal-hold=", &hold);
    for _ in 0..2 {
        assert_refused(backend.erase("a"), "Object Lock");
        assert_eq!(server.count_versions("locked"), 2, "the version, and one marker");
    }
}

#[track_caller]
fn assert_refused(result: io::Result<()>, text: &str) {
    let error = result.unwrap_err();
    assert!(error.kind() == ErrorKind::PermissionDenied && error.to_string().contains(text), "{error}");
}

/// Erases `a` on a server with these answers about versions and versioning, whose deletions have `headers`.
fn erase(versions: (u16, &str), versioning: (u16, &str), headers: &str) -> io::Result<()> {
    let [versions, versioning] = [versions, versioning].map(|(status, body)| ScriptedServer::answer(status, "", body));
    let deletion = ScriptedServer::answer(204, headers, "");
    let server = ScriptedServer::start(move |_, head| {
        Some(match head {
            _ if head.contains("?versions=") => versions.clone(),
            _ if head.contains("?versioning=") => versioning.clone(),
            _ => deletion.clone(),
        })
    });
    connect("s3://bucket/v", settings(&server?.endpoint, "id", "secret")).erase("a")
}

#[test]
fn without_a_listing_of_versions_only_a_bucket_that_never_had_them_is_erased() {
    for refusal in [DENIED, UNKNOWN, PLAIN] {
        erase(refusal, NEVER, "").unwrap();
        erase(refusal, refusal, "").unwrap();
        assert_refused(erase(refusal, SUSPENDED, ""), "s3:ListBucketVersions");
        assert_refused(erase(refusal, refusal, "x-amz-delete-marker: true\r\n"), "s3:ListBucketVersions");
    }
}

#[test]
fn a_version_that_outlives_its_deletion_or_an_endless_listing_fails_the_erasure() {
    let page = |rest: &str| format!("<ListVersionsResult>{VERSION}{rest}</ListVersionsResult>");
    assert_refused(erase((200, &page("")), SUSPENDED, ""), "still lists");
    for next in ["", "<NextKeyMarker>same</NextKeyMarker>"] {
        let endless = page(&format!("<IsTruncated>true</IsTruncated>{next}"));
        let error = erase((200, &endless), SUSPENDED, "").unwrap_err();
        assert!(error.to_string().ends_with("does not end"), "{error}");
    }
}

#[test]
fn a_file_that_is_not_found_can_still_have_versions() {
    let page = ScriptedServer::answer(200, "", &format!("<ListVersionsResult>{VERSION}</ListVersionsResult>"));
    let gone = ScriptedServer::answer(404, "", "<Error><Code>NoSuchKey</Code></Error>");
    let answer = move |_, head: &str| Some(if head.contains("?versions=") { &page } else { &gone }.clone());
    let server = ScriptedServer::start(answer).unwrap();
    let backend = connect("s3://bucket/v", settings(&server.endpoint, "id", "secret"));
    assert_refused(backend.erase("a"), "still lists");
}

#[test]
fn no_listing_of_versions_causes_a_panic() {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(16) };
    proptest!(config, |(id in "[^<&]{0,12}", rest in "(<IsTruncated>|<Version>)?(?s:.){0,8}")| {
        let version = VERSION.replace('1', &id);
        let page = format!("<ListVersionsResult>{version}{rest}</ListVersionsResult>");
        prop_assert!(erase((200, &page), SUSPENDED, "").is_err());
    });
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: it writes over a thousand versions"]
    fn versions_are_erased_beyond_the_first_page() {
        let Some(server) = S3Server::start() else { return };
        server.set_versioning("Enabled");
        let backend = open(&server.endpoint(), "vault");
        for name in ["a"; 1010].into_iter().chain(["b"]) {
            backend.write(name, &mut &b"secret"[..]).unwrap();
        }
        assert_eq!(backend.list_versioned("").unwrap().len(), 1011);
        backend.erase("a").unwrap();
        assert_eq!(server.count_versions("vault"), 1);
    }
}
