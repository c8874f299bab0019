//! The check of rights with which nodes reject transactions before they are ordered.

use quipu_ledger::execute::{check_admissible, check_rights};
use quipu_ledger::governance::{Approved, SYSTEM_NAMESPACE};
use quipu_ledger::membership::Grant;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Policy;
use quipu_ledger::result::Reason;

use super::chain::{CAROL, Chain, STRANGER, put_bytes};
use crate::fixture::{delete, put};

/// The results of the release's check, of admission at level 0, and of admission after an upgrade.
fn check(chain: &mut Chain, sender: u8, operations: Vec<Operation>) -> [Result<(), Reason>; 3] {
    let transaction = chain.sign(sender, operations);
    let body = transaction.body();
    let membership = &chain.membership;
    let [before, after] = [false, true].map(|is_upgraded| check_admissible(body, membership, is_upgraded));
    [check_rights(body, membership), before, after]
}

#[test]
fn only_an_upgrade_above_the_level_needs_its_approvals_verified_on_append() {
    let mut chain = Chain::upgraded(2);
    let needs_verification = [1, 2].map(|level| {
        let upgrade = chain.upgrade(level).to_put();
        let transaction = chain.sign(CAROL, [upgrade]);
        chain.governance.may_be_raised_by(transaction.body())
    });
    assert_eq!(needs_verification, [false, true]);
}

#[test]
fn level_0_admits_only_approved_requests_beyond_what_the_release_does() {
    let mut chain = Chain::new(2);
    chain.grant("deeds", &[Grant::Everyone]);
    let upgrade = chain.upgrade(1);
    let request = chain.set_policy(0, "cash", Policy::Assets);
    let refused = |operation| Err(Reason::NotPermitted { operation });
    for approved in [upgrade.to_put(), request.to_put()] {
        assert_eq!(check(&mut chain, CAROL, vec![approved.clone()]), [refused(0), Ok(()), Ok(())]);
        assert_eq!(check(&mut chain, STRANGER, vec![approved]), [Err(Reason::UnknownMember); 3]);
    }

    let with_approvals = |count: usize| {
        let approvals = upgrade.approvals[..count].to_vec();
        Approved { approvals, ..upgrade.clone() }.to_put()
    };
    let forged = Approved { approvals: upgrade.approvals.clone(), ..chain.upgrade(2) };
    for unapproved in [with_approvals(0), with_approvals(1), forged.to_put()] {
        assert_eq!(check(&mut chain, CAROL, vec![unapproved]), [refused(0); 3]);
    }

    let half_approved_request = Approved { approvals: request.approvals[..1].to_vec(), ..request.clone() };
    let misplaced = put_bytes(SYSTEM_NAMESPACE, b"level/2", &quipu_ledger::codec::encode(&upgrade));
    let depend_on_state = [
        vec![put(SYSTEM_NAMESPACE, "level/1", "junk")],
        vec![half_approved_request.to_put()],
        vec![misplaced],
        vec![upgrade.to_put(), put("deeds", "key", "value")],
        vec![delete(SYSTEM_NAMESPACE, "level/1")],
        vec![put("deeds.owner", "key", "value")],
        vec![put("deeds.balance", "key", "value")],
    ];
    for operations in depend_on_state {
        let results = check(&mut chain, CAROL, operations.clone());
        assert_eq!(results, [refused(0), refused(0), Ok(())], "{operations:?}");
    }

    for space in ["unlisted", "unlisted.owner"] {
        let operations = vec![put("deeds", "key", "value"), put(space, "key", "value")];
        assert_eq!(check(&mut chain, CAROL, operations), [refused(1); 3]);
    }
}
