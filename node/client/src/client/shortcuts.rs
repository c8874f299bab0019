//! The shortcuts of [`CLIENT_ALPN_5`](crate::protocol::CLIENT_ALPN_5), and the longer ways to their answers.
//!
//! A lying node gains nothing from a shortcut. Its answer is believed or checked exactly like the answers that it replaces.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::PublicKey;
use quipu_ledger::block::Block;
use quipu_ledger::membership::Member;
use quipu_ledger::operation::Namespace;

use crate::backoff::Backoff;
use crate::protocol::{
    Consistency, ExtendedRequestBody, ExtendedResponseBody, Listed, MAX_VALUE_KEYS, MembershipSummary, Unavailable,
};
use crate::{Client, ClientError, ReadError};

impl Client {
    /// Sends a shortcut. `None` means that the caller must take the longer way.
    pub(super) async fn shortcut(
        &self,
        request: ExtendedRequestBody,
        node: Option<Slot>,
        timeout: Duration,
    ) -> Result<Option<ExtendedResponseBody>, ReadError> {
        let mut backoff = Backoff::new(timeout);
        loop {
            match self.read_extended(request.clone(), node, backoff.remaining()).await {
                Err(
                    ReadError::Client(ClientError::Protocol { .. }) | ReadError::Unavailable(Unavailable::Invalid(_)),
                ) => return Ok(None),
                Err(ReadError::Unavailable(Unavailable::Busy)) if backoff.wait().await => {}
                result => return result.map(Some),
            }
        }
    }

    /// Reads the summary of the current membership. The read is linearizable.
    pub(super) async fn membership_summary(
        &self,
        node: Option<Slot>,
        timeout: Duration,
    ) -> Result<Option<MembershipSummary>, ReadError> {
        let request = ExtendedRequestBody::MembershipSummary { consistency: Consistency::Linearizable };
        match self.shortcut(request, node, timeout).await? {
            Some(ExtendedResponseBody::MembershipSummary(summary)) => Ok(Some(summary)),
            Some(_) => Err(ReadError::Mismatch),
            None => Ok(None),
        }
    }

    /// Whether the current membership lists `namespace`. This reads neither that membership nor any key. `None` if the
    /// nodes are of release 0.4 or earlier.
    ///
    /// # Errors
    /// [`ReadError`].
    #[doc(hidden)] // For the command line.
    pub async fn lists_namespace(
        &self,
        namespace: &Namespace,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<Option<bool>, ReadError> {
        let current = match self.shortcut(ExtendedRequestBody::MembershipSummary { consistency }, None, timeout).await?
        {
            Some(ExtendedResponseBody::MembershipSummary(summary)) => summary.block.height,
            Some(_) => return Err(ReadError::Mismatch),
            None => return Ok(None),
        };
        let listed = self.ever_listed(&[Listed::Namespace(namespace.clone())], current, timeout).await?;
        Ok(Some(listed.into_values().any(|height| height >= current)))
    }

    /// Reads the records of the members with these `keys` from the membership block at `membership`. Returns `None` if
    /// the caller must read that block instead.
    ///
    /// # Errors
    /// [`ReadError`].
    #[doc(hidden)] // For the command line.
    pub async fn members_at(
        &self,
        membership: Height,
        keys: Vec<PublicKey>,
        timeout: Duration,
    ) -> Result<Option<Vec<Member>>, ReadError> {
        if keys.len() > MAX_VALUE_KEYS {
            return Ok(None);
        }
        match self.shortcut(ExtendedRequestBody::Members { membership, keys }, None, timeout).await? {
            Some(ExtendedResponseBody::Members(members)) => Ok(Some(members)),
            Some(_) => Err(ReadError::Mismatch),
            None => Ok(None),
        }
    }

    /// Returns those of `entries` that the membership block at `up_to`, or an earlier one, lists. Each comes with the
    /// height of such a block, which is the last one unless the entry is also listed above `up_to`.
    ///
    /// # Errors
    /// [`ReadError`] if the nodes have not answered within `timeout`. A node of release 0.4 or earlier must send every
    /// membership, and has that time for each.
    pub async fn ever_listed(
        &self,
        entries: &[Listed],
        up_to: Height,
        timeout: Duration,
    ) -> Result<BTreeMap<Listed, Height>, ReadError> {
        let deadline = Backoff::new(timeout);
        let mut found = BTreeMap::new();
        for part in entries.chunks(MAX_VALUE_KEYS) {
            let request = ExtendedRequestBody::EverListed { entries: part.to_vec(), up_to };
            match self.shortcut(request, None, deadline.remaining()).await? {
                Some(ExtendedResponseBody::EverListed(answers)) if answers.len() == part.len() => {
                    found.extend(part.iter().zip(answers).filter_map(|(it, height)| Some((it.clone(), height?))));
                }
                Some(_) => return Err(ReadError::Mismatch),
                None => return self.search_memberships(entries, up_to, timeout).await,
            }
        }
        Ok(found)
    }

    /// [`Self::ever_listed`], by reading the memberships backwards as far as necessary.
    async fn search_memberships(
        &self,
        entries: &[Listed],
        up_to: Height,
        timeout: Duration,
    ) -> Result<BTreeMap<Listed, Height>, ReadError> {
        let mut unseen = BTreeSet::from_iter(entries.iter().cloned());
        let mut found = BTreeMap::new();
        let mut next = Some(up_to);
        while let Some(height) = next.filter(|_| !unseen.is_empty()) {
            let block = self.past_membership(height, timeout).await?;
            let listed = block.membership().into_iter().flat_map(Listed::all_in).filter(|entry| unseen.remove(entry));
            found.extend(listed.map(|entry| (entry, height)));
            next = block.previous_membership();
        }
        Ok(found)
    }

    /// Reads the membership block at `height`, as one step of a walk along [`Block::previous_membership`]. A walk is as
    /// long as the chain's history, so each step renews the [read budget](Self::set_read_budget).
    ///
    /// # Errors
    /// [`ReadError::Mismatch`] if that block has no membership.
    #[doc(hidden)] // For the command line and the gateway.
    pub async fn past_membership(&self, height: Height, timeout: Duration) -> Result<Block, ReadError> {
        let block = self.reader(timeout).block(height).await?.block().clone();
        self.on_page();
        block.membership().is_some().then_some(block).ok_or(ReadError::Mismatch)
    }
}
