//! The members in force, and the edits with which an organisation controls its own members' keys (level 8).
//!
//! A membership block *lists* members. If the consortium has *delegated* to an organisation, its administrator alone
//! can revoke a listed member of that organisation, or give it a new key. Such a [`MemberEdit`] writes records in the
//! system namespace and leaves the membership block as it is. So the block alone does not say who may sign:
//! [`Members`] does.
//!
//! | Key in the system namespace | Value |
//! | --- | --- |
//! | `delegations` | The [`Delegation`]s |
//! | `replaced/HEX` | For a listed key that an edit has ended: the member, and its new key if it has one |
//! | `signer/HEX` | For a key that an edit has given: the [`Signer`] |
//! | `edits/ORG` | The number of the organisation's edits |
//!
//! Within this workspace, clippy reports every use of [`Membership::members`] and [`Membership::member`]. Only code
//! that builds, checks or prints a membership block, or that needs no key to be valid, may silence that.

mod edit;
mod records;

use std::sync::Arc;

use quipu_crypto::key::PublicKey;

pub use self::edit::{MemberEdit, NewKey, Signer};
pub(crate) use self::records::ContextFields;
pub use self::records::{DELEGATIONS_KEY, Delegation, MemberRecords, REPLACED_PREFIX};
use crate::applications::policy::{Detail, Owner};
use crate::chain::membership::{Member, Membership};
use crate::chain::transaction::TransactionBody;

/// The members in force: those that a membership lists, as edits have left them. Cheap to clone.
///
/// There is no way to turn them into a [`Membership`], so an edit never reaches a request for a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    membership: Arc<Membership>,
    records: Arc<MemberRecords>,
    /// Sorted by key. `None` if no record concerns a listed member.
    edited: Option<Arc<[Member]>>,
}

impl Members {
    /// The members in force for a block with this membership, given the records before the block.
    #[must_use]
    pub fn new(membership: Arc<Membership>, records: Arc<MemberRecords>) -> Self {
        let edited = records.edited_members(&membership).map(Arc::from);
        Self { membership, records, edited }
    }

    /// The members of a chain that has no edit, such as those of a genesis.
    #[must_use]
    pub fn unedited(membership: Arc<Membership>) -> Self {
        Self::new(membership, Arc::default())
    }

    /// Like [`Self::new`], but does no work if `membership` and `records` are the very ones that these members have.
    #[must_use]
    pub fn updated(&self, membership: &Arc<Membership>, records: &Arc<MemberRecords>) -> Self {
        if Arc::ptr_eq(membership, &self.membership) && Arc::ptr_eq(records, &self.records) {
            return self.clone();
        }
        Self::new(Arc::clone(membership), Arc::clone(records))
    }

    /// The membership as its block has it, with the nodes, organisations, namespaces and parameters.
    #[must_use]
    pub const fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// The delegations and the replaced keys.
    #[must_use]
    pub const fn records(&self) -> &Arc<MemberRecords> {
        &self.records
    }

    /// The member that may sign with this key.
    #[must_use]
    pub fn get(&self, key: &PublicKey) -> Option<&Member> {
        self.in_force().get(key)
    }

    /// Whether `key` may sign but not connect, because it is that of a [hosted member](Member::HOSTED_ROLE). An
    /// administrator's or a node's key always connects, or the role could lock out those who can remove it.
    #[must_use]
    pub fn is_hosted(&self, key: &PublicKey) -> bool {
        let administrators = self.membership.organisations.iter().map(|organisation| organisation.key);
        let nodes = self.membership.nodes.iter().chain(&self.membership.outgoing).map(|node| node.key);
        self.get(key).is_some_and(Member::is_hosted) && administrators.chain(nodes).all(|other| other != *key)
    }

    /// The member of this key, unless that [is hosted](Self::is_hosted).
    #[must_use]
    pub fn reader(&self, key: &PublicKey) -> Option<&Member> {
        self.get(key).filter(|_| !self.is_hosted(key))
    }

    /// The member of this name, with its current key. `None` if it is not listed, or is revoked.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Member> {
        self.iter().find(|member| member.name == name)
    }

    /// The members with their current keys, sorted by key.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Member> + Clone {
        self.in_force().members.iter()
    }

    /// Each member as the membership block lists it, and its current key. That is `None` if the member is revoked.
    #[allow(deprecated, reason = "the caller gets the key in force with each listed member")]
    pub fn listed(&self) -> impl Iterator<Item = (&Member, Option<PublicKey>)> {
        let listed = self.membership.members.iter();
        listed.map(|member| (member, self.records.key_in_force(member, &self.membership)))
    }

    /// Whether `owner` is a member in force or a listed organisation.
    #[must_use]
    pub fn includes(&self, owner: &Owner) -> bool {
        self.in_force().includes(owner)
    }

    /// The delegation of the organisation whose administrator has this key. Only such a key can make an edit.
    #[must_use]
    pub fn delegation_of_administrator(&self, key: &PublicKey) -> Option<&Delegation> {
        let organisation = self.membership.organisations.iter().find(|listed| listed.key == *key)?;
        self.records.delegation(&organisation.name)
    }

    /// Whether the transaction has the shape of an edit, and comes from the administrator of the organisation that it
    /// names, which has a delegation. This is cheap, and decodes nothing.
    #[must_use]
    pub fn is_delegated_edit(&self, body: &TransactionBody) -> bool {
        MemberEdit::is_from_administrator(body, &self.membership)
            && self.delegation_of_administrator(&body.sender).is_some()
    }

    /// Checks an edit from `sender` as execution does, except for the number of earlier edits, and for whether an edit
    /// has given the new key before. Those two need the state.
    ///
    /// # Errors
    /// The detail with which the edit would fail.
    pub fn check_edit(&self, sender: &PublicKey, edit: &MemberEdit) -> Result<(), Detail> {
        let delegation = edit.check_sender(sender, &self.membership, &self.records)?;
        edit.check_change(delegation, &self.membership, &self.records)
    }

    pub(crate) fn in_force(&self) -> InForce<'_> {
        InForce::new(&self.membership, self.edited.as_deref())
    }
}

/// [`Members`] for a caller that only borrows the membership.
#[derive(Clone, Copy)]
pub(crate) struct InForce<'m> {
    pub(crate) membership: &'m Membership,
    /// Sorted by key.
    members: &'m [Member],
}

impl<'m> InForce<'m> {
    /// `edited` is the result of [`MemberRecords::edited_members`].
    #[allow(deprecated, reason = "without an edit, the listed members are those in force")]
    pub(crate) fn new(membership: &'m Membership, edited: Option<&'m [Member]>) -> Self {
        Self { membership, members: edited.unwrap_or(&membership.members) }
    }

    pub(crate) fn get(self, key: &PublicKey) -> Option<&'m Member> {
        self.members.get(self.members.binary_search_by(|member| member.key.cmp(key)).ok()?)
    }

    pub(crate) fn includes(self, owner: &Owner) -> bool {
        owner.is_among(self.members, self.membership)
    }
}

/// The number of zero bytes at the start of a [placeholder](is_placeholder). Finding a key pair with as many takes 2^128
/// attempts, so an approver can see that nobody has the secret key.
pub const PLACEHOLDER_ZERO_BYTES: usize = 16;

/// Whether `key` is a *placeholder*: the key with which a new shard lists a member that was revoked on the others.
#[must_use]
pub fn is_placeholder(key: &PublicKey) -> bool {
    key.as_bytes().starts_with(&[0; PLACEHOLDER_ZERO_BYTES])
}
