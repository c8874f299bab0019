//! The shortcuts of [`CLIENT_ALPN_5`](crate::protocol::CLIENT_ALPN_5), and the longer ways to their answers.
//!
//! A lying node gains nothing from a shortcut. Its answer is believed or checked exactly like the answers that it replaces.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_crypto::id::{Height, Slot};
use quipu_ledger::block::Items;

use crate::backoff::Backoff;
use crate::protocol::{Consistency, ExtendedRequestBody, ExtendedResponseBody, Listed, MAX_VALUE_KEYS, Unavailable};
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

    /// The maximum lifetime of a transaction in milliseconds, as a node reports it.
    pub(super) async fn max_lifetime_ms(&self, timeout: Duration) -> Result<u64, ReadError> {
        let request = ExtendedRequestBody::MembershipSummary { consistency: Consistency::Linearizable };
        match self.shortcut(request, None, timeout).await? {
            Some(ExtendedResponseBody::MembershipSummary { max_lifetime_ms, .. }) => Ok(max_lifetime_ms),
            Some(_) => Err(ReadError::Mismatch),
            None => Ok(self.membership(timeout).await?.parameters.max_lifetime_ms),
        }
    }

    /// Returns those of `entries` that the membership block at `up_to`, or an earlier one, lists.
    ///
    /// # Errors
    /// [`ReadError`] if the nodes have not answered within `timeout`. A node of release 0.4 or earlier must send every
    /// membership in that time.
    pub async fn ever_listed(
        &self,
        entries: &[Listed],
        up_to: Height,
        timeout: Duration,
    ) -> Result<BTreeSet<Listed>, ReadError> {
        let deadline = Backoff::new(timeout);
        let mut found = BTreeSet::new();
        for part in entries.chunks(MAX_VALUE_KEYS) {
            let request = ExtendedRequestBody::EverListed { entries: part.to_vec(), up_to };
            match self.shortcut(request, None, deadline.remaining()).await? {
                Some(ExtendedResponseBody::EverListed(answers)) if answers.len() == part.len() => {
                    found
                        .extend(part.iter().zip(answers).filter(|(_, is_listed)| *is_listed).map(|(it, _)| it.clone()));
                }
                Some(_) => return Err(ReadError::Mismatch),
                None => return self.search_memberships(entries, up_to, &deadline).await,
            }
        }
        Ok(found)
    }

    /// [`Self::ever_listed`], by reading the memberships backwards as far as necessary.
    async fn search_memberships(
        &self,
        entries: &[Listed],
        up_to: Height,
        deadline: &Backoff,
    ) -> Result<BTreeSet<Listed>, ReadError> {
        let mut unseen = BTreeSet::from_iter(entries.iter().cloned());
        let mut found = BTreeSet::new();
        let mut next = Some(up_to);
        while let Some(height) = next.filter(|_| !unseen.is_empty()) {
            let block = self.read_block(height, deadline.remaining()).await?;
            let Items::Membership(record) = &block.body().items else {
                return Err(ReadError::Mismatch);
            };
            found.extend(Listed::all_in(record.membership()).filter(|entry| unseen.remove(entry)));
            // Heights must decrease, so that a faulty node cannot cause an endless loop.
            next = record.before().filter(|before| *before < height);
        }
        Ok(found)
    }
}
