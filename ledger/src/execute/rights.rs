//! Whether a transaction's sender may perform its operations. This depends on no key's value.

use crate::governance::{Governance, NamespaceKind};
use crate::membership::{Member, Membership};
use crate::operation::Operation;
use crate::policy::Detail;
use crate::result::Reason;
use crate::transaction::TransactionBody;

/// Why a transaction failed: what the chain records, and the precise cause if a policy gave one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) reason: Reason,
    pub(super) detail: Option<Detail>,
}

impl Failure {
    pub(super) const fn by_policy(detail: Detail, operation: u32) -> Self {
        Self {
            reason: detail.reason(operation),
            detail: Some(detail),
        }
    }
}

impl From<Reason> for Failure {
    fn from(reason: Reason) -> Self {
        Self { reason, detail: None }
    }
}

/// Checks that the sender is a member and is permitted to perform every operation, on a chain without policies.
/// Admission also calls this to reject transactions early, but only the check during execution is authoritative.
///
/// # Errors
/// [`Reason::UnknownMember`] or [`Reason::NotPermitted`].
pub fn check_rights(body: &TransactionBody, membership: &Membership) -> Result<(), Reason> {
    let checked = permitted_sender(body, membership, None);
    checked.map(drop).map_err(|failure| failure.reason)
}

/// Returns the sender if it is permitted to perform every operation.
pub(super) fn permitted_sender<'m>(
    body: &TransactionBody,
    membership: &'m Membership,
    governance: Option<&Governance>,
) -> Result<&'m Member, Failure> {
    let member = membership.member(&body.sender).ok_or(Reason::UnknownMember)?;
    for (operation, index) in body.operations.iter().zip(0_u32..) {
        let kind = governance.and_then(|governance| governance.kind(operation.namespace()));
        // The membership's own entry for the system namespace or for a companion is ignored.
        let granting = match kind {
            Some(NamespaceKind::System) => None,
            Some(NamespaceKind::Owners { of } | NamespaceKind::Balances { of }) => Some(of),
            _ => Some(operation.namespace()),
        };
        let is_granted = granting.is_none_or(|namespace| {
            if operation.writes() {
                membership.may_write(member, namespace)
            } else {
                membership.rights(namespace).is_some()
            }
        });
        if !is_granted {
            return Err(Reason::NotPermitted { operation: index }.into());
        }
        let is_read_only = match (kind, operation) {
            (None | Some(NamespaceKind::Owned { .. }), _) | (_, Operation::Require { .. }) => false,
            (Some(NamespaceKind::Balances { .. }), _) | (_, Operation::Delete { .. }) => true,
            (_, Operation::Put { .. }) => false,
        };
        if is_read_only {
            return Err(Failure::by_policy(Detail::ReadOnly, index));
        }
    }
    Ok(member)
}
