use std::fs;

use axum::http::HeaderValue;
use proptest::prelude::*;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::TimeMs;
use quipu_ledger::codec;
use quipu_ledger::intent::{Intent, SignedIntent};

use super::*;

const NETWORK: NetworkId = NetworkId(Hash::ZERO);
const HOUR: Duration = Duration::from_secs(3600);

fn headers(values: &[&str]) -> HeaderMap {
    let header =
        |value: &&str| ("idempotency-key".parse().unwrap(), HeaderValue::from_bytes(value.as_bytes()).unwrap());
    values.iter().map(header).collect()
}

fn key(caller: &str, value: &str) -> Key {
    Key::of(caller, &headers(&[value])).unwrap().unwrap()
}

fn answered() -> State {
    State::Answered { status: 200, body: vec![7; 100] }
}

#[test]
fn invalid_keys_are_refused() {
    for value in ["", "\"", "\"\"", "\"a", "\"a\"b\"", r#""a\""#, r#""\a""#, "a\tb", "é", &"a".repeat(256)] {
        assert!(Key::of("caller", &headers(&[value])).is_err(), "{value}");
    }
    assert!(Key::of("caller", &headers(&["a", "a"])).is_err());
}

proptest! {
    #[test]
    fn a_key_is_the_same_with_quotes_and_differs_between_callers(text in "[#-~][ -~]{0,253}") {
        let quoted = format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
        prop_assert_eq!(key("ab", &quoted), key("ab", &text));
        prop_assert_ne!(key("a", &text), key("ab", &text));
        prop_assert_ne!(key("a", &format!("b{text}")), key("ab", &text));
    }

    #[test]
    fn a_changed_record_is_never_read_as_the_original(at: prop::sample::Index, change in 1_u8..) {
        let record = Record::new([1; 32], answered());
        let mut bytes = codec::encode(&record);
        prop_assert_eq!(&Record::decode(&bytes)?, &record);
        *at.get_mut(&mut bytes) ^= change;
        prop_assert_ne!(Record::decode(&bytes).ok(), Some(record));
    }
}

#[tokio::test]
async fn expired_records_are_ignored_and_then_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), NETWORK, HOUR).unwrap();
    let intent = Intent { nonce: Default::default(), deadline: TimeMs(1), home: NETWORK, legs: Vec::new() };
    let signed = State::Signed { write: SignedWrite::Intent(SignedIntent::new(intent)), is_sharded: true };
    for (state, hours, is_kept) in
        [(answered(), 0, true), (answered(), 2, false), (signed.clone(), 23, true), (signed, 25, false)]
    {
        let key = Key([hours; 32]);
        let mut record = Record::new([0; 32], state);
        record.written_at -= HOUR * hours.into();
        store.put(key, &record).await.unwrap();
        store.database.with(rocksdb::DB::flush).unwrap();
        assert_eq!(store.get(key).await.unwrap(), is_kept.then_some(record));
        let compacted = store.database.with(|open| {
            open.compact_range::<&[u8], &[u8]>(None, None);
            open.get(key.0)
        });
        assert_eq!(compacted.unwrap().is_some(), is_kept);
    }
}

#[tokio::test]
async fn a_store_that_is_in_use_foreign_or_damaged_is_refused_but_a_torn_write_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let open = |network| Store::open(dir.path(), network, HOUR).map_err(|error| error.to_string());
    let store = open(NETWORK).unwrap();
    let record = Record::new([0; 32], answered());
    assert!(open(NETWORK).unwrap_err().contains("another gateway"));
    for number in 0..9 {
        store.put(Key([number; 32]), &record).await.unwrap();
    }
    drop(store);

    let mut files = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let log = files.find(|path| path.extension() == Some("log".as_ref())).unwrap();
    let intact = fs::read(&log).unwrap();
    fs::write(&log, [&intact[..200], b"damage", &intact[206..]].concat()).unwrap();
    assert!(open(NETWORK).unwrap_err().contains("Corruption"));
    fs::write(&log, &intact[..intact.len() - 9]).unwrap();
    assert!(open(NetworkId(Hash::from_bytes([1; 32]))).unwrap_err().contains("another network"));

    let store = open(NETWORK).unwrap();
    assert_eq!(store.get(Key([7; 32])).await.unwrap(), Some(record));
    store.database.with(|open| open.put("identity", "format 2")).unwrap();
    drop(store);
    assert!(open(NETWORK).unwrap_err().contains("format is unknown"));
}

/// Regression: after any error but ENOSPC, the store refused writes until the gateway was restarted.
#[tokio::test]
async fn a_store_takes_writes_again_once_its_disk_does_and_keeps_its_keys() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("store");
    let away = home.path().join("away");
    let store = Store::open(&dir, NETWORK, HOUR).unwrap();
    let record = Record::new([0; 32], answered());
    store.put(Key([1; 32]), &record).await.unwrap();
    fs::rename(&dir, &away).unwrap();
    store.database.with(rocksdb::DB::flush).unwrap_err();
    store.put(Key([2; 32]), &record).await.unwrap_err();
    assert!(store.is_failing());
    assert_eq!(store.get(Key([1; 32])).await.unwrap().as_ref(), Some(&record), "reads go on");

    fs::rename(&away, &dir).unwrap();
    quipu_testkit::wait_until("the store works again", || !store.is_failing());
    store.put(Key([2; 32]), &record).await.unwrap();
    assert_eq!(store.get(Key([1; 32])).await.unwrap(), Some(record));
}

/// A gateway wrote the fixture, and was then killed. If this fails, fix the product, and do not regenerate the fixture.
#[tokio::test]
async fn a_store_of_format_1_still_opens() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/idempotency-1");
    let dir = tempfile::tempdir().unwrap();
    for file in fs::read_dir(&fixture).unwrap().flatten() {
        fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
    }
    let seen: serde_json::Value = serde_json::from_slice(&fs::read(fixture.with_extension("json")).unwrap()).unwrap();
    let network = NetworkId(seen["network"].as_str().unwrap().parse().unwrap());
    let store = Store::open(dir.path(), network, Duration::MAX).unwrap();
    for name in ["applied", "refused", "transaction", "intent"] {
        let record = store.get(key("development", name)).await.unwrap().unwrap();
        let request = seen[name]["request"].as_str().unwrap();
        assert_eq!(record.fingerprint, fingerprint("/v1/apply", true, request.as_bytes()));
        let stored = match record.state {
            State::Answered { status, body } => format!("{status} {}", String::from_utf8(body).unwrap()),
            State::Signed { write, is_sharded } => match write {
                SignedWrite::Transaction(signed) => format!("{} {is_sharded}", signed.id()),
                SignedWrite::Intent(signed) => format!("{} {is_sharded}", signed.intent.id()),
            },
        };
        assert_eq!(stored, seen[name]["stored"]);
    }
    let id = |index| payment_id("development", &headers(&["payment"]), index).unwrap();
    assert!(id(0).as_str() == seen["payment_id"] && id(1) != id(0));
}
