//! Everything that the chain's memberships have ever listed, to tell a removed name from a misspelt or a new one.
//!
//! The index is built on first use, and reads each membership block once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quipu_client::protocol::Listed;
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::block::Block;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Namespace;
use quipu_ledger::store::{Store, StoreError};

/// How long one request may work on the index.
const MAX_UPDATE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct NameIndex {
    /// Every key that each name has had.
    pub(crate) members: BTreeMap<String, BTreeSet<PublicKey>>,
    pub(crate) namespaces: BTreeSet<Namespace>,
    /// The height of the first membership block that lists each entry.
    pub(crate) first_listed: BTreeMap<Listed, Height>,
    /// The heights of the indexed membership blocks. The predecessor of each is here too, or in `pending`.
    indexed: BTreeSet<Height>,
    pending: BTreeSet<Height>,
}

impl NameIndex {
    /// Adds the memberships up to the executed block `newest`. Returns whether it has finished. If not, or if it fails,
    /// the next call continues the work.
    pub(crate) fn update(&mut self, store: &Store, newest: Height) -> Result<bool, StoreError> {
        let started = Instant::now();
        let in_force_at = |height| store.header(height).map(|header| header.map(|header| header.membership));
        self.pending.extend(in_force_at(newest)?);
        while let Some(&height) = self.pending.last() {
            if !self.indexed.contains(&height) {
                if started.elapsed() > MAX_UPDATE_TIME {
                    return Ok(false);
                }
                if let Some(membership) = store.block(height)?.as_ref().and_then(Block::membership) {
                    self.add(height, membership);
                }
                self.pending.extend(height.previous().map(in_force_at).transpose()?.flatten());
                self.indexed.insert(height);
            }
            self.pending.remove(&height);
        }
        Ok(true)
    }

    fn add(&mut self, height: Height, membership: &Membership) {
        for member in &membership.members {
            self.members.entry(member.name.clone()).or_default().insert(member.key);
        }
        self.namespaces.extend(membership.namespaces.iter().map(|rights| rights.name.clone()));
        for entry in Listed::all_in(membership) {
            let first = self.first_listed.entry(entry).or_insert(height);
            *first = height.min(*first);
        }
    }
}
