//! The file of a witness policy. `tools/tests/compatibility/witnesses.rs` has an example for each of its rules.

use proptest::prelude::*;
use proptest::sample::Index;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::NetworkId;
use quipu_crypto::key::SecretKey;
use quipu_genesis::witness_policy::{parse, to_toml};
use quipu_ledger::witness::{Witness, WitnessPolicy};

/// A policy that requires all these witnesses. Every second one has an address.
fn policy(names: impl IntoIterator<Item = impl Into<String>>) -> WitnessPolicy {
    let witnesses = Vec::from_iter((1..).zip(names).map(|(number, name)| Witness {
        name: name.into(),
        key: SecretKey::from_seed([number; 32]).public(),
        address: (number % 2 == 0).then(|| format!("[::1]:{number}")),
    }));
    WitnessPolicy::new(NetworkId(Hash::from_bytes([7; 32])), witnesses.len(), witnesses).unwrap()
}

proptest! {
    #[test]
    fn a_policy_reads_back_whatever_its_names(names in prop::collection::btree_set(r#"([ -~é漢]|['"\\]){1,21}"#, 1..4)) {
        let policy = policy(names);
        prop_assert_eq!(parse(&to_toml(&policy)), Ok(policy));
    }

    #[test]
    fn an_edited_policy_is_valid_or_refused_in_printable_words(
        at in any::<Index>(),
        removed in 0_usize..4,
        inserted in r#"(.|["\[\]=#\n\x1b]|\\u001b){0,3}"#,
    ) {
        let mut text = to_toml(&policy(["the regulator", "the auditor"]));
        let at = at.index(text.len());
        text.replace_range(at..text.len().min(at + removed), &inserted);
        match parse(&text) {
            Ok(policy) => prop_assert_eq!(parse(&to_toml(&policy)), Ok(policy)),
            Err(error) => prop_assert!(!error.to_string().lines().any(|line| line.contains(char::is_control))),
        }
    }
}

#[test]
fn errors_name_the_witness_and_the_field() {
    let text = to_toml(&policy(["regulator", "auditor"]));
    for (from, to, message) in [
        ("address", "adress", "[[witness]] 2 \"auditor\", adress: unknown field"),
        ("address", "adress", "(known: name, key, address)"),
        ("auditor", "regulator", "[[witness]]: witnesses 1 and 2 have the same name"),
        ("= 2", "= 1", "top of the file: the threshold is 1, but must be more than half of the 2 witnesses"),
    ] {
        let error = parse(&text.replace(from, to)).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}
