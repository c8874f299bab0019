//! The S3 backend against a real server. The parts share one server, each under its own prefix.

use std::io::{self, ErrorKind, Read as _};
use std::sync::Arc;
use std::time::Duration;

use quipu_archive::{Archive, ArchiveError, Backend, MANIFEST_FILE, S3Credentials};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_testkit::{Relay, S3Server};

use crate::generated::chain::ExportedChain;
use crate::generated::names::{ALICE, put_bytes};
use crate::harness::{Chain, connect, damage, digests, file, files, settings};

const MIB: usize = 1024 * 1024;

fn place(prefix: &str) -> String {
    format!("s3://{}/{prefix}", S3Server::BUCKET)
}

pub fn open(endpoint: &str, prefix: &str) -> Arc<dyn Backend> {
    connect(&place(prefix), settings(endpoint, S3Server::KEY_ID, S3Server::SECRET))
}

/// Asserts that the storage failed with `kind` and a short message that has `text`.
#[track_caller]
fn assert_unavailable<T>(result: Result<T, ArchiveError>, kind: ErrorKind, text: &str) {
    let error = result.err().expect("an error");
    let message = error.to_string();
    assert!(matches!(&error, ArchiveError::Unavailable { error, .. } if error.kind() == kind), "{error:?}");
    assert!(message.contains(text) && message.len() < 240, "{message}");
    assert!(!format!("{error:?}").contains(S3Server::SECRET));
}

#[test]
fn an_archive_works_on_a_real_server() {
    let Some(server) = S3Server::start() else { return };
    let chain = Chain::small("x");
    round_trips_under_odd_prefixes(&server, &chain);
    ranges_and_empty_objects(&server, &chain);
    refused_requests(&server, &chain);
    a_paused_server_times_out(&server, &chain);
    a_listing_has_several_pages(&server);
    a_multipart_upload_is_all_or_nothing(&server);
    crate::s3_versions::an_erasure_leaves_no_version(&server);
}

fn round_trips_under_odd_prefixes(server: &S3Server, chain: &Chain) {
    // Each prefix is the start of the one before it, but must not see that one's files.
    for prefix in ["a/b c+d&e=f?g#h%2F*<ü>'~", "a/b", "a", ""] {
        let backend = open(&server.endpoint(), prefix);
        assert!(matches!(Archive::open(backend.clone()), Err(ArchiveError::NoArchive(_))), "{prefix}");
        chain.run(&backend, 4, 9).unwrap();
        assert!(files(&backend).contains(&file(4, 6)));
        chain.store(&backend, 4).unwrap();
        assert_eq!(files(&backend), [&file(0, 3), &file(4, 7), &file(8, 10), MANIFEST_FILE], "{prefix}");
        chain.assert_whole(&backend);
    }
    assert_eq!(chain.verify(&open(&server.endpoint(), "a")).unwrap().findings, []);
}

fn ranges_and_empty_objects(server: &S3Server, chain: &Chain) {
    let backend = open(&server.endpoint(), "ranges");
    backend.write("five", &mut b"01234".as_slice()).unwrap();
    for (range, expected) in [(1..3, "12"), (3..99, "34"), (5..9, ""), (2..2, "")] {
        assert_eq!(backend.read("five", range).unwrap(), expected.as_bytes());
    }
    assert_eq!(backend.read_tail("five", 2).unwrap(), (b"34".to_vec(), 5));
    assert_eq!(backend.read_tail("five", 99).unwrap(), (b"01234".to_vec(), 5));
    assert_eq!(backend.read_tail("absent", 1).unwrap_err().kind(), ErrorKind::NotFound);

    chain.store(&backend, 4).unwrap();
    backend.delete(&file(8, 10)).unwrap();
    assert_eq!(damage(&backend).kind, "truncated");
    backend.write(&file(4, 7), &mut io::empty()).unwrap();
    assert_eq!(damage(&backend).kind, "changed_file");
    backend.write(MANIFEST_FILE, &mut io::empty()).unwrap();
    assert_eq!(damage(&backend).kind, "wrong_manifest");
}

fn refused_requests(server: &S3Server, chain: &Chain) {
    let key = |id, secret| settings(&server.endpoint(), id, secret);
    let denied = ErrorKind::PermissionDenied;
    let wrong_secret = connect(&place("a"), key(S3Server::KEY_ID, "wrong"));
    assert_unavailable(Archive::open(wrong_secret), denied, "check the secret access key");
    let wrong_id = connect(&place("a"), key("wrong", S3Server::SECRET));
    assert_unavailable(Archive::open(wrong_id), denied, "check the access key id");
    let mut anonymous = key("", "");
    anonymous.credentials = S3Credentials::Anonymous;
    assert_unavailable(Archive::open(connect(&place("a"), anonymous)), denied, "403 AccessDenied");

    let read_only = |prefix| connect(&place(prefix), key(S3Server::READER_KEY_ID, S3Server::SECRET));
    chain.assert_whole(&read_only("a"));
    assert_unavailable(chain.store(&read_only("new"), 4), denied, "cannot write quipu-archive.txt");
    assert_eq!(read_only("a").delete(&file(0, 3)).unwrap_err().kind(), denied);

    let no_bucket = connect("s3://missing/a", key(S3Server::KEY_ID, S3Server::SECRET));
    assert_eq!(no_bucket.list("").unwrap_err().kind(), ErrorKind::Other);
    assert_eq!(no_bucket.read(&file(0, 3), 0..1).unwrap_err().kind(), ErrorKind::Other);
    assert_unavailable(chain.store(&no_bucket, 4), ErrorKind::Other, "check the bucket's name");

    // A socket that is bound but does not listen refuses connections, and keeps other processes off its port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let endpoint = format!("http://{}", closed.local_addr().unwrap());
    let text = format!("no connection to {endpoint}: Connection refused");
    assert_unavailable(Archive::open(open(&endpoint, "a")), ErrorKind::NotConnected, &text);
}

fn a_paused_server_times_out(server: &S3Server, chain: &Chain) {
    let mut impatient = settings(&server.endpoint(), S3Server::KEY_ID, S3Server::SECRET);
    impatient.timeout = Duration::from_millis(200);
    let patient = open(&server.endpoint(), "a");
    chain.assert_whole(&patient);
    server.pause();
    let opened = Archive::open(connect(&place("a"), impatient));
    server.resume();
    assert_unavailable(opened, ErrorKind::TimedOut, "did not answer in time");
    chain.assert_whole(&patient);
}

fn a_listing_has_several_pages(server: &S3Server) {
    let backend = open(&server.endpoint(), "pages");
    Chain::plain(2, true).store(&backend, 1).unwrap();
    // A listing looks only at names.
    for height in 3..1010 {
        backend.write(&file(height, height), &mut io::empty()).unwrap();
    }
    let listing = Archive::open(backend).unwrap().list().unwrap();
    assert_eq!((listing.last(), listing.segments.len()), (Some(Height(1009)), 1010));
}

/// Blocks 0 to 15, with 9 MiB of values that cannot be compressed.
fn large_chain() -> Chain {
    let mut chain = ExportedChain::new(2, |_| ());
    let mut hashes = (0_u32..).map(|number| Hash::of(Context::ArchiveChecksum, &[&number.to_le_bytes()]));
    chain.certificate_lag = Some(1);
    for _ in 2..15 {
        let mut value = || Vec::from_iter(hashes.by_ref().take(7_680).flat_map(|hash| *hash.as_bytes()));
        chain.send([0, 1, 2].map(|key| (ALICE, put_bytes("default", &[key], &value()))));
    }
    Chain::finish(chain)
}

fn a_multipart_upload_is_all_or_nothing(server: &S3Server) {
    let chain = large_chain();
    let backend = open(&server.endpoint(), "large");
    chain.run(&backend, 16, 5).unwrap();
    // The first part arrives, and the second is cut. The request to abort the upload does not arrive either.
    let relay = Relay::start(server.port(), 8 * MIB + MIB / 2).unwrap();
    let cut = chain.store(&open(&relay.endpoint(), "large"), 16);
    assert_unavailable(cut, ErrorKind::ConnectionAborted, &format!("cannot write {}", file(0, 15)));
    assert!(relay.is_cut());
    assert_eq!(files(&backend), [&file(0, 2), MANIFEST_FILE]);
    assert_eq!(chain.assert_prefix(&backend), 3);

    // Neither does anything appear if the contents cannot be read to their end.
    let mut failing = io::repeat(0).take(9 * MIB as u64).chain(std::fs::File::open(".").unwrap());
    assert_eq!(backend.write("other", &mut failing).unwrap_err().kind(), ErrorKind::IsADirectory);

    assert!(chain.store(&backend, 16).unwrap().totals().bytes > 9 * MIB as u64);
    assert_eq!(files(&backend), [&file(0, 15), MANIFEST_FILE]);
    let block = Archive::open(backend.clone()).unwrap().segment(Height(14)).unwrap().block(Height(14));
    assert_eq!(digests(&[block.unwrap()]), digests(&chain.blocks[14..15]));
    chain.assert_whole(&backend);
}
