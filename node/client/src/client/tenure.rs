//! Whether an organisation has been in the network without a break. Its name can pass to another after a removal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_crypto::id::Height;
use quipu_ledger::block::Items;

use crate::protocol::{ExtendedRequestBody, ExtendedResponseBody};
use crate::{Client, ReadError};

/// For each membership block that has been read: its organisations, and the height of the one before it.
pub(super) type TenureCache = tokio::sync::Mutex<BTreeMap<Height, (BTreeSet<String>, Option<Height>)>>;

impl Client {
    /// Whether every membership after the block `since`, up to the one in the block `latest`, has `organisation`. If the
    /// nodes are too old to tell, the client reads each membership block once.
    pub(crate) async fn has_stayed(
        &self,
        organisation: &str,
        since: Height,
        latest: Height,
        timeout: Duration,
    ) -> Result<bool, ReadError> {
        if latest <= since {
            return Ok(true);
        }
        let request = ExtendedRequestBody::HasStayed { organisation: organisation.to_owned(), since, up_to: latest };
        match self.shortcut(request, None, timeout).await? {
            Some(ExtendedResponseBody::HasStayed(has_stayed)) => return Ok(has_stayed),
            Some(_) => return Err(ReadError::Mismatch),
            None => {}
        }
        let mut next = Some(latest);
        while let Some(height) = next.filter(|height| *height > since) {
            let mut known = self.0.memberships.lock().await;
            let Some((names, before)) = known.get(&height) else {
                let recorded = self.reader(timeout).block(height).await?;
                let Items::Membership(record) = &recorded.block().body().items else {
                    return Err(ReadError::Mismatch);
                };
                let names = record.membership().organisations.iter().map(|it| it.name.clone());
                // Heights must decrease, so that a faulty node cannot cause an endless loop.
                known.insert(height, (names.collect(), record.before().filter(|it| *it < height)));
                continue;
            };
            if !names.contains(organisation) {
                return Ok(false);
            }
            next = *before;
        }
        Ok(true)
    }
}
