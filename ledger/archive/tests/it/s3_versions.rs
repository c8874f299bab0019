//! Erasure in S3: real buckets with versioning, and scripted servers that refuse or lack parts of the API.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use proptest::prelude::*;
use quipu_archive::Backend;
use quipu_testkit::{S3Server, ScriptedServer};

use crate::harness::{connect, settings};
use crate::s3::open;

const BUSY: (u16, &str) = (503, "<Error><Code>SlowDown</Code></Error>");
const DENIED: (u16, &str) = (403, "<Error><Code>AccessDenied</Code></Error>");
const UNKNOWN: (u16, &str) = (501, "<Error><Code>NotImplemented</Code></Error>");
/// From a server that ignores the query.
const PLAIN: (u16, &str) = (200, "<ListBucketResult/>");
const NEVER: (u16, &str) = (200, "<VersioningConfiguration/>");
const SUSPENDED: (u16, &str) = (200, "<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>");
const VERSION: &str = "<Version><Key>v/a</Key><VersionId>1</VersionId></Version>";

/// Turns on versioning and Object Lock, so it must be the server's last use.
pub fn an_erasure_leaves_no_version(server: &S3Server) {
    versions_of_every_kind_are_erased(server);
    a_legal_hold_fails_the_erasure(server);
}

fn versions_of_every_kind_are_erased(server: &S3Server) {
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
    backend.delete("ab").unwrap();
    assert!(backend.exists().unwrap(), "a hidden file is still there");
    backend.erase("ab").unwrap();
    assert!(!backend.exists().unwrap());
}

fn a_legal_hold_fails_the_erasure(server: &S3Server) {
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

/// A backend whose server gives these answers about versions and versioning, and lists no files.
fn scripted(versions: (u16, &str), versioning: (u16, &str)) -> Arc<dyn Backend> {
    let [versions, versioning, files] =
        [versions, versioning, PLAIN].map(|(status, body)| ScriptedServer::answer(status, "", body));
    let done = ScriptedServer::answer(200, "ETag: 1\r\n", "");
    serve(move |head| match head {
        _ if head.contains("?versions=") => versions.clone(),
        _ if head.contains("?versioning=") => versioning.clone(),
        _ if head.starts_with("GET") => files.clone(),
        _ => done.clone(),
    })
}

fn serve(answer: impl Fn(&str) -> String + Send + 'static) -> Arc<dyn Backend> {
    let server = ScriptedServer::start(move |_, head| Some(answer(head))).unwrap();
    let mut settings = settings(&server.endpoint, "id", "secret");
    settings.retries = 0;
    connect("s3://bucket/v", settings)
}

fn erase(versions: (u16, &str), versioning: (u16, &str)) -> io::Result<()> {
    scripted(versions, versioning).erase("a")
}

#[test]
fn without_a_listing_of_versions_only_a_bucket_that_never_had_them_is_erased() {
    let cut_off = (200, "<ListVersionsResult><IsTruncated>false</IsTruncated>");
    let with_error = (200, "<ListVersionsResult><Error><Code>InternalError</Code></Error></ListVersionsResult>");
    for fault in [BUSY, DENIED, UNKNOWN, PLAIN, cut_off, with_error] {
        erase(fault, NEVER).unwrap();
        let error = erase(fault, SUSPENDED).unwrap_err();
        assert!(error.to_string().ends_with("s3:ListBucketVersions"), "{fault:?}: {error}");
    }
    for (versions, versioning) in [(BUSY, DENIED), (DENIED, DENIED), (UNKNOWN, BUSY), (cut_off, UNKNOWN)] {
        let error = erase(versions, versioning).unwrap_err();
        assert!(error.to_string().ends_with("s3:GetBucketVersioning"), "{versions:?}: {error}");
    }
    for unsupported in [UNKNOWN, PLAIN] {
        assert_refused(erase(unsupported, unsupported), "s3:GetBucketVersioning");
    }
}

#[test]
fn the_operators_word_counts_only_if_the_server_refuses_to_tell() {
    let erase = |versions: (u16, &'static str), versioning: (u16, &'static str)| {
        let server = ScriptedServer::start(move |_, head| {
            let (status, body) = match head {
                _ if head.contains("?versions=") => versions,
                _ if head.contains("?versioning=") => versioning,
                _ => PLAIN,
            };
            Some(ScriptedServer::answer(status, "", body))
        });
        let mut settings = settings(&server.unwrap().endpoint, "id", "secret");
        settings.retries = 0;
        settings.is_unversioned = true;
        connect("s3://bucket/v", settings).erase("a")
    };
    erase(DENIED, DENIED).unwrap();
    erase(UNKNOWN, UNKNOWN).unwrap();
    erase(DENIED, SUSPENDED).unwrap_err();
    erase(BUSY, DENIED).unwrap_err();
}

#[test]
fn a_failed_listing_of_versions_does_not_pass_for_a_missing_vault() {
    scripted(BUSY, SUSPENDED).exists().unwrap_err();
    assert!(!scripted(UNKNOWN, NEVER).exists().unwrap());
}

#[test]
fn a_file_that_outlives_its_deletion_fails_the_erasure() {
    let listing = "<ListBucketResult><Contents><Key>v/a</Key><Size>1</Size></Contents></ListBucketResult>";
    let backend = serve(move |head| {
        ScriptedServer::answer(200, "", if head.contains("?versioning=") { NEVER.1 } else { listing })
    });
    assert_refused(backend.erase("a"), "still lists");
}

#[test]
fn a_refusal_names_the_permission() {
    let backend = serve(|_| ScriptedServer::answer(DENIED.0, "", DENIED.1));
    assert_refused(backend.erase("a"), "s3:DeleteObject");
    assert_refused(backend.list("").map(drop), "s3:ListBucket");
}

#[test]
fn a_version_that_outlives_its_deletion_or_an_endless_listing_fails_the_erasure() {
    let page = |rest: &str| format!("<ListVersionsResult>{VERSION}{rest}</ListVersionsResult>");
    assert_refused(erase((200, &page("")), SUSPENDED), "still lists");
    let truncated = "<IsTruncated>true</IsTruncated>";
    let next = "<NextKeyMarker>same</NextKeyMarker>";
    for end in [truncated.to_owned(), next.to_owned(), format!("{truncated}{next}")] {
        let error = erase((200, &page(&end)), SUSPENDED).unwrap_err();
        assert!(error.to_string().contains("does not end"), "{error}");
    }
}

#[test]
fn old_versions_are_erased_only_behind_a_current_one() {
    let entry = |kind, id, is_latest| {
        format!("<{kind}><Key>v/a</Key><VersionId>{id}</VersionId><IsLatest>{is_latest}</IsLatest></{kind}>")
    };
    let erase_old = |entries: &[String]| {
        let page = format!("<ListVersionsResult>{}</ListVersionsResult>", entries.concat());
        scripted((200, &page), SUSPENDED).erase_old_versions("a")
    };
    erase_old(&[entry("Version", 2, true)]).unwrap();
    assert_refused(erase_old(&[entry("Version", 2, true), entry("Version", 1, false)]), "still lists");
    assert_refused(erase_old(&[entry("Version", 2, false), entry("Version", 1, false)]), "no current version");
    assert_refused(erase_old(&[entry("Version", 1, false), entry("DeleteMarker", 2, true)]), "no current version");
}

#[test]
fn a_file_that_is_not_found_can_still_have_versions() {
    let page = ScriptedServer::answer(200, "", &format!("<ListVersionsResult>{VERSION}</ListVersionsResult>"));
    let gone = ScriptedServer::answer(404, "", "<Error><Code>NoSuchKey</Code></Error>");
    let backend = serve(move |head| if head.contains("?versions=") { page.clone() } else { gone.clone() });
    assert_refused(backend.erase("a"), "still lists");
}

#[test]
fn no_listing_of_versions_causes_a_panic() {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(16) };
    proptest!(config, |(id in "[^<&]{0,12}", rest in "(<IsTruncated>|<Version>)?(?s:.){0,8}")| {
        let version = VERSION.replace('1', &id);
        let page = format!("<ListVersionsResult>{version}{rest}</ListVersionsResult>");
        prop_assert!(erase((200, &page), SUSPENDED).is_err());
    });
}

mod full_tier {
    use quipu_archive::S3Credentials;

    use super::*;

    #[test]
    #[ignore = "full tier: needs MinIO"]
    fn an_erasure_on_minio_leaves_no_version_or_fails() {
        let Some(server) = S3Server::start_minio() else { return };
        versions_of_every_kind_are_erased(&server);

        // An anonymous client may write and delete files, but learns nothing about the bucket.
        let actions = r#""Action": ["s3:PutObject", "s3:DeleteObject"], "Resource": "arn:aws:s3:::quipu/*""#;
        let statement = format!(r#"{{"Effect": "Allow", "Principal": "*", {actions}}}"#);
        server.request("PUT", "?policy=", &format!(r#"{{"Version": "2012-10-17", "Statement": [{statement}]}}"#));
        let mut anonymous = settings(&server.endpoint(), "", "");
        anonymous.credentials = S3Credentials::Anonymous;
        let restricted = connect("s3://quipu/vault", anonymous);
        let backend = open(&server.endpoint(), "vault");
        backend.write("a", &mut &b"secret"[..]).unwrap();
        assert_refused(restricted.erase("a"), "s3:ListBucketVersions");
        assert_eq!(server.count_versions("vault"), 2, "the version, and one marker");
        backend.erase("a").unwrap();
        assert_eq!(server.count_versions("vault"), 0);
    }

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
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
