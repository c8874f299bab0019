//! The names of places and segments, and the settings for S3. Nothing here sends a request.

use std::time::Duration;

use proptest::prelude::*;
use quipu_archive::{Archive, ArchiveError, Location, S3Credentials, S3Settings, SegmentLength};
use quipu_crypto::id::Height;

use crate::harness::{Chain, file, settings};
use crate::memory::Memory;

#[test]
fn places_are_parsed() {
    for (text, shown) in [
        ("s3://bucket", "s3://bucket"),
        ("s3://bucket/", "s3://bucket"),
        ("s3://my.bucket-1/a/b c/", "s3://my.bucket-1/a/b c"),
    ] {
        let location = Location::parse(text).unwrap();
        assert!(matches!(location, Location::S3 { .. }));
        assert_eq!(location.to_string(), shown);
    }
    for path in ["archive", "/mnt/archive", "./s3://bucket", "s3"] {
        assert_eq!(Location::parse(path).unwrap(), Location::Directory(path.into()));
    }
    let long = format!("s3://bucket/{}", "x".repeat(961));
    let urls = ["s3://", "s3://ab", "s3://key:secret@bucket", "s3://bucket/a//b", "s3://bucket/..", "s3://bucket/\n"];
    for text in urls.into_iter().chain(["", "https://host/bucket", "gs://bucket", "s3:/bucket/path", &long]) {
        assert!(matches!(Location::parse(text), Err(ArchiveError::Settings(_))), "{text}");
    }
}

#[test]
fn a_segment_length_is_a_power_of_two_up_to_1024() {
    let valid = (0..5000).filter(|blocks| SegmentLength::new(*blocks).is_ok());
    assert!(valid.eq((0..=10).map(|power| 1 << power)));
    assert!("-1".parse::<SegmentLength>().is_err());
    let name = SegmentLength::DEFAULT.segment_of(Height(2047));
    assert_eq!((name.to_string().as_str(), name.blocks()), ("000000001024-000000002047.qseg", 1024));
}

#[test]
fn a_segment_has_exactly_one_name() {
    let memory = Memory::of(&Chain::plain(3, true), 4);
    let odd = ["4-7.qseg", "+00000000004-000000000007.qseg", "\u{1b}[2J.qseg", ".qseg.qseg"].map(str::to_owned);
    let ranges = [file(4, 8), file(5, 7), file(4, 3), file(u64::MAX - 3, u64::MAX)];
    for name in odd.into_iter().chain(ranges) {
        let listing = Archive::open(memory.with(&name, Some(vec![])).backend()).unwrap().list().unwrap();
        assert_eq!((listing.segments.len(), listing.gaps.len()), (1, 0), "{name}");
        assert_eq!(listing.strays.len(), usize::from(!name.starts_with('.')), "{name}");
        assert!(listing.strays.iter().all(|stray| !stray.to_string().contains('\u{1b}')));
    }
}

#[test]
fn invalid_settings_are_named_but_not_quoted() {
    let check = |setting: &str, change: &dyn Fn(&mut S3Settings)| {
        let mut settings = settings("http://127.0.0.1:9", "id", "hunter2");
        assert!(!format!("{settings:?}").contains("hunter2"));
        change(&mut settings);
        let Err(ArchiveError::Settings(text)) = Location::parse("s3://bucket").unwrap().connect(|| Ok(settings)) else {
            panic!("an invalid {setting} was accepted");
        };
        assert!(text.starts_with(&format!("invalid S3 {setting}: ")) && !text.contains("hunter2"), "{text}");
    };
    let long = format!("http://host/{}", "x".repeat(70_000));
    let urls =
        ["http://", "http://a b", "http://a{b", "http://host:99999", "http://id:hunter2@host", "http://host/?hunter2"];
    for endpoint in urls.into_iter().chain(["", "hunter2", "localhost:9000", "ftp://host", &long]) {
        check("endpoint", &|settings| settings.endpoint = Some(endpoint.to_owned()));
    }
    for region in ["", "eu west", "eu\nwest", "hunter2/", "host.example#", "zürich", "xn--a"] {
        check("region", &|settings| settings.region = region.to_owned());
    }
    check("time limit", &|settings| settings.timeout = Duration::ZERO);
    for bad in ["", "hunter2\n", "hunter2\0", "hunter2é"] {
        for (setting, [id, secret, token]) in [
            ("access key id", [bad, "secret", "token"]),
            ("secret access key", ["id", bad, "token"]),
            ("session token", ["id", "secret", bad]),
        ] {
            let id = id.to_owned();
            let secret = secret.to_owned();
            let token = Some(token.to_owned());
            let key = S3Credentials::Key { id, secret, token };
            check(setting, &|settings| settings.credentials = key.clone());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_place_is_shown_as_text_that_names_it_again(text in "(s3://(bucket/)?)?(?s:.){0,20}") {
        if let Ok(location) = Location::parse(&text) {
            prop_assert_eq!(Location::parse(&location.to_string()).unwrap(), location);
        }
    }
}
