//! The three rules, evaluated by the ledger's own code against plain transactions.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use quipu_crypto::id::TimeMs;
use quipu_crypto::key::SecretKey;
use quipu_ledger::membership::Member;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::rule_list::{DryRunInput, dry_run};

use crate::private::records::decode_hash;
use crate::private::{Access, MAX_KEY_BYTES, MAX_READERS, rules};

type State = BTreeMap<Vec<u8>, Vec<u8>>;
/// A put, or without a value a delete.
type Write<'a> = (&'a str, Option<String>);

fn hash(digit: &str) -> Option<String> {
    Some(format!("sha256:{}", digit.repeat(64)))
}

fn access(owner: &str, readers: &[&str], erased: bool) -> Option<String> {
    Some(serde_json::json!({"owner": owner, "readers": readers, "erased": erased}).to_string())
}

/// Applies a transaction of a member of `organisation`, or returns the name of the rule that refuses it.
fn apply(state: &mut State, organisation: &str, writes: &[Write<'_>]) -> Result<(), String> {
    let namespace = Namespace::new("prices").unwrap();
    let member = Member {
        key: SecretKey::generate().unwrap().public(),
        name: "clerk".into(),
        organisation: organisation.into(),
        roles: Vec::new(),
    };
    let operations = Vec::from_iter(writes.iter().cloned().map(|(key, value)| {
        let namespace = namespace.clone();
        let key = key.into();
        match value.map(String::into_bytes) {
            Some(value) => Operation::Put { namespace, key, value },
            None => Operation::Delete { namespace, key },
        }
    }));
    let input = DryRunInput {
        legs: &[(&member, &operations)],
        rules: &[(namespace.clone(), Arc::new(rules(&namespace).compile().unwrap()))].into(),
        time: TimeMs(0),
        declare_reads: true,
        trace: false,
    };
    if let Some(refusal) = dry_run(&input, &mut |key| state.get(key.key()).cloned().into()).refusal {
        return Err(refusal.rule.name);
    }
    for (key, value) in writes.iter().cloned() {
        match value {
            Some(value) => state.insert(key.into(), value.into()),
            None => state.remove(key.as_bytes()),
        };
    }
    Ok(())
}

/// Organisation `a` has a recipient, the key `k` that `b` reads, and the erased key `gone`.
fn start() -> State {
    let mut state = State::new();
    let writes = [
        (".reader/a", Some("age1".into())),
        (".access/k", access("a", &["a", "b"], false)),
        ("k", hash("0")),
        (".access/gone", access("a", &["a"], true)),
        ("gone", None),
    ];
    apply(&mut state, "a", &writes).unwrap();
    state
}

#[test]
fn the_rules_bind_the_owner_too() {
    let text = |text: &str| Some(text.to_owned());
    let records = [
        (".access/k", None),
        (".access/k", access("b", &["a", "b"], false)),
        (".access/k", access("a", &["a"], false)),
        (".access/gone", access("a", &["a"], false)),
        (".access/", access("a", &["a"], false)),
        (".access/.reader/b", access("a", &["a"], false)),
        (".access/new", access("a", &["b"], false)),
        (".access/new", access("a", &["a"; MAX_READERS + 1], false)),
        (".access/new", access("a", &["a", &"b".repeat(4096)], false)),
        (".access/new", text(r#"{"owner":"a","readers":["a",1],"erased":false}"#)),
        (".access/new", text(r#"{"owner":"a","readers":{"a":1},"erased":false}"#)),
        (".access/new", text(r#"{"owner":"a","readers":["a"],"erased":0}"#)),
        (".access/new", text(r#"{"owner":"a","readers":["a"],"erased":false,"x":1}"#)),
        (".access/new", text(r#"{"owner":"b","owner":"a","readers":["a"],"erased":false}"#)),
    ];
    let values = [
        ("k", None),
        ("k", text("412.50")),
        ("k", hash("A")),
        ("k", hash("00")),
        ("gone", hash("1")),
        ("new", hash("1")),
        (".other", hash("1")),
    ];
    for (rule, writes) in [("private-access", &records[..]), ("private-value", &values)] {
        for write in writes.chunks(1) {
            assert_eq!(apply(&mut start(), "a", write), Err(rule.into()), "{write:?}");
        }
    }
}

#[test]
fn the_largest_records_stay_within_the_budget() {
    for (name_bytes, key_bytes) in [(2, 1), (16, 1), (64, 1), (120, 1), (2, MAX_KEY_BYTES), (120, MAX_KEY_BYTES)] {
        let names = Vec::from_iter((0..MAX_READERS).map(|number| format!("{number:0name_bytes$}")));
        let names = Vec::from_iter(names.iter().map(String::as_str));
        let key = "k".repeat(key_bytes);
        let owner = names[0];
        let record = format!(".access/{key}");
        let mut state = State::new();
        for (readers, value) in [(MAX_READERS - 1, hash("0")), (MAX_READERS, hash("1")), (MAX_READERS, None)] {
            let writes = [(&*record, access(owner, &names[..readers], value.is_none())), (&*key, value)];
            assert_eq!(apply(&mut state.clone(), owner, &writes[..1]), Ok(()), "{name_bytes}");
            assert_eq!(apply(&mut state, owner, &writes), Ok(()), "{name_bytes}");
        }
        let mut full = Access::decode(&key, &state[record.as_bytes()]).unwrap();
        assert!(!full.add_reader(owner).unwrap());
        assert_eq!(full.add_reader("x").unwrap_err().code(), "invalid_input");
    }
}

#[test]
fn the_rules_are_those_of_the_specification() {
    let specification = include_str!("../../../../../ledger/FORMAT.md");
    for rule in rules(&Namespace::new("prices").unwrap()).0 {
        let prefix = str::from_utf8(&rule.prefix).unwrap();
        let text = format!(
            "[rule.{}]\nprefix = \"{prefix}\"\ncheck = \"\"\"{}\"\"\"\nmessage = \"{}\"\n",
            rule.name, rule.check, rule.message
        );
        assert!(specification.contains(&text) && rule.on == 7, "existing namespaces do not have {text}");
    }
}

fn any_write() -> impl Strategy<Value = Write<'static>> {
    let keys = &["k", "gone", "new", ".access/k", ".access/gone", ".access/new", ".reader/a", ".reader/b"];
    let record = ("[ab]", any::<bool>()).prop_map(|(owner, erased)| access(&owner, &["a", "b"], erased));
    let value = prop_oneof![Just(None), Just(hash("1")), record, ".{0,80}".prop_map(Some)];
    (prop::sample::select(keys), value)
}

proptest! {
    #[test]
    fn no_transaction_changes_the_records_of_another_organisation(
        transactions in prop::collection::vec(prop::collection::vec(any_write(), 1..3), 1..20),
    ) {
        let mut state = start();
        for writes in transactions {
            let _refused = apply(&mut state, "b", &writes);
        }
        state.remove(&b".reader/b"[..]);
        if let Some(record) = state.remove(&b".access/new"[..]) {
            prop_assert_eq!(Access::decode("new", &record).unwrap().owner, "b");
            prop_assert!(state.remove(&b"new"[..]).is_none_or(|record| decode_hash("new", &record).is_ok()));
        }
        prop_assert_eq!(state, start());
    }

    #[test]
    fn a_malformed_record_is_a_mismatch(record in "sha256:[0-9a-f]{30}[./A-Z][0-9a-f]{33}|\\{?.{0,60}") {
        prop_assert!(decode_hash("k", record.as_bytes()).is_err());
        let error = Access::decode("\u{1b}[2J", record.as_bytes()).unwrap_err();
        prop_assert_eq!((error.code(), error.to_string().contains('\u{1b}')), ("mismatch", false));
    }
}
