//! The members and namespaces that the chain has ever had, to tell a removed name from a misspelt one.
//!
//! The index is built on first use, and reads each membership block once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quipu_client::protocol::Unavailable;
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::operation::Namespace;

use super::memberships::MembershipCache;

/// How long one request may work on the index.
const MAX_UPDATE_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct NameIndex {
    /// Every key that each name has had.
    pub(super) members: BTreeMap<String, BTreeSet<PublicKey>>,
    pub(super) namespaces: BTreeSet<Namespace>,
    /// The heights of the indexed membership blocks. The predecessor of each is here too, or in `pending`.
    indexed: BTreeSet<Height>,
    pending: BTreeSet<Height>,
}

impl NameIndex {
    /// Adds the memberships up to the executed block `newest`. If this fails as busy, or is cancelled, the next call
    /// continues the work.
    pub(super) async fn update(&mut self, memberships: &MembershipCache, newest: Height) -> Result<(), Unavailable> {
        let started = Instant::now();
        self.pending.extend(memberships.height_before(newest.next())?);
        while let Some(&height) = self.pending.last() {
            if !self.indexed.contains(&height) {
                if started.elapsed() > MAX_UPDATE_TIME {
                    return Err(Unavailable::Busy);
                }
                let membership = memberships.get(height)?;
                for member in &membership.members {
                    self.members.entry(member.name.clone()).or_default().insert(member.key);
                }
                self.namespaces.extend(membership.namespaces.iter().map(|rights| rights.name.clone()));
                self.pending.extend(memberships.height_before(height)?);
                self.indexed.insert(height);
                tokio::task::yield_now().await;
            }
            self.pending.remove(&height);
        }
        Ok(())
    }
}
