//! The senders of generated chains, and short constructors for what their transactions contain.

use quipu_crypto::hash::Hash;
use quipu_crypto::signature::Signature;
use quipu_ledger::asset::{Account, Amount, Payment};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner};

use super::fixture;

/// The senders. Alice belongs to `org-0`, Bob and Carol to `org-1`, and the stranger is not a member.
pub const ALICE: u8 = 0;
pub const BOB: u8 = 1;
pub const CAROL: u8 = 2;
pub const STRANGER: u8 = 9;

pub fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

pub fn member(text: &str) -> Owner {
    Owner::Member(name(text))
}

/// A member's account without a label.
pub fn account(owner: &str) -> Account {
    Account {
        owner: member(owner),
        label: None,
    }
}

pub fn payment(from: &str, to: &str, units: u128) -> Payment {
    Payment {
        from: account(from),
        to: account(to),
        amount: Amount::new(units).unwrap(),
    }
}

pub fn namespace(text: &str) -> Namespace {
    Namespace::new(text).unwrap()
}

pub fn put_bytes(space: &str, key: &[u8], value: &[u8]) -> Operation {
    Operation::Put {
        namespace: namespace(space),
        key: key.to_vec(),
        value: value.to_vec(),
    }
}

/// The approvals of the first `count` organisations. The membership needs two.
pub fn approvals(hash: &Hash, count: u8) -> Vec<(String, Signature)> {
    let approve = |number| (format!("org-{number}"), fixture::administrator_key(number).sign(hash));
    (0..count).map(approve).collect()
}
