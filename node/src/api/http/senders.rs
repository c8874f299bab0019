//! The names of the senders of executed transactions.
//!
//! The block's membership names most of them. A key that an edit has given is named by its record `signer/HEX`, which
//! never changes. A revoked key keeps its name, so nothing here says who may sign.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_client::protocol::Unavailable;
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::Level;
use quipu_ledger::members::MemberEdit;
use quipu_ledger::membership::{Member, Membership};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::service::ClientService;

/// The names of a transaction's sender at the height of its block.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub(super) struct SenderNames {
    /// The sender's member name at that height; null if the sender was not a member.
    member: Option<String>,
    /// The sender's organisation at that height; null if the sender was neither a member nor, in an edit of a member,
    /// the organisation's administrator.
    organisation: Option<String>,
    /// True if the transaction is an edit of a member, and the administrator of `organisation` has signed it; absent
    /// otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    administrator: Option<bool>,
}

/// Names the senders of one block.
pub(super) struct BlockSenders {
    height: Height,
    membership: Arc<Membership>,
    allows_edits: bool,
    /// The members whose keys come from edits, as far as [`Self::look_up`] has read them.
    rekeyed: BTreeMap<PublicKey, Member>,
}

impl SenderNames {
    pub(super) fn new(member: Option<&Member>) -> Self {
        Self {
            member: member.map(|member| member.name.clone()),
            organisation: member.map(|member| member.organisation.clone()),
            administrator: None,
        }
    }
}

impl BlockSenders {
    /// The senders of the block at `height`, whose transactions have this `membership` and `level`.
    pub(super) fn new(height: Height, membership: Arc<Membership>, level: Level) -> Self {
        Self { height, membership, allows_edits: level >= Level::OWN_MEMBERS, rekeyed: BTreeMap::new() }
    }

    /// Reads the names that edits have given to the senders of these transactions. That is one point read for each key
    /// that the membership does not list.
    pub(super) fn look_up(
        &mut self,
        service: &ClientService,
        transactions: &[SignedTransaction],
    ) -> Result<(), Unavailable> {
        if !self.allows_edits {
            return Ok(());
        }
        let senders = transactions.iter().map(|transaction| transaction.body().sender);
        let unnamed = BTreeSet::from_iter(senders.filter(|key| self.member(key).is_none()));
        if unnamed.is_empty() {
            return Ok(());
        }
        service.read_store(|| {
            let view = service.store.view()?;
            for key in unnamed {
                if let Some(member) = view.past_sender(&key, self.height, &self.membership)? {
                    self.rekeyed.insert(key, member);
                }
            }
            Ok(())
        })
    }

    /// The member that `key` stood for in this block.
    #[allow(deprecated, reason = "a past sender keeps its name")]
    pub(super) fn member(&self, key: &PublicKey) -> Option<&Member> {
        self.membership.member(key).or_else(|| self.rekeyed.get(key))
    }

    pub(super) fn names(&self, body: &TransactionBody) -> SenderNames {
        if self.allows_edits && MemberEdit::is_from_administrator(body, &self.membership) {
            let organisation = self.membership.organisations.iter().find(|listed| listed.key == body.sender);
            let organisation = organisation.map(|listed| listed.name.clone());
            return SenderNames { member: None, organisation, administrator: Some(true) };
        }
        SenderNames::new(self.member(&body.sender))
    }
}
