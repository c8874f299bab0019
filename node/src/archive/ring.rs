//! The node as a client of the ring of archive peers, and the copies that it requires there before it prunes.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use quipu_archive::{ArchiveError, Segment};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId};
use quipu_crypto::key::SecretKey;
use quipu_ledger::members::Members;
use quipu_ledger::membership::Membership;
use quipu_ledger::store::Store;
use quipu_ring::{Ledger, Ring, RingSettings};

use super::ArchivingError;
use crate::membership::CurrentMembership;
use crate::telemetry::archive::ArchiveStats;

/// The node's own chain, which is all that its client of the ring trusts.
pub(crate) struct OwnLedger {
    /// A handle without an archive.
    pub(crate) store: Store,
    pub(crate) members: CurrentMembership,
}

impl Ledger for OwnLedger {
    fn membership(&self) -> Arc<Membership> {
        self.members.now()
    }

    fn members(&self) -> Members {
        self.members.in_force()
    }

    fn height(&self) -> Option<Height> {
        Some(self.store.view().ok()?.height())
    }

    fn block_hash(&self, height: Height) -> Result<Option<Hash>, String> {
        let is_executed = Some(height) <= self.height();
        let id = self.store.block_id(height).map_err(|error| error.to_string())?;
        Ok(id.filter(|_| is_executed).map(|id| id.hash))
    }
}

/// The ring that a node uses as its archive.
pub(crate) struct NodeRing {
    pub(super) client: Arc<Ring>,
    members: CurrentMembership,
}

impl NodeRing {
    /// Prepares the client, without contacting a peer.
    pub(crate) fn new(
        network: NetworkId,
        peers: Vec<String>,
        dir: &Path,
        key: &SecretKey,
        ledger: OwnLedger,
        stats: Arc<ArchiveStats>,
    ) -> Result<Self, ArchiveError> {
        let members = ledger.members.clone();
        let client = Arc::new(Ring::new(RingSettings {
            network,
            peers,
            key: key.clone(),
            ledger: Arc::new(ledger),
            scratch: dir.to_owned(),
            on_damage: Box::new(move |damage| {
                let peer = &damage.peer;
                let key = damage.peer.key();
                let error = format_args!("{peer} (key {key}), {}: {}", damage.segment, damage.reason);
                stats.copies.record("an archive peer has a damaged copy; using another", &error);
            }),
        })?);
        Ok(Self { client, members })
    }

    /// Reads copies of the segment with the block `last` through `compare`, until `required` peers have supplied one
    /// that reaches that block. They must be of different organisations, as far as the membership has that many with
    /// members that are not hosted. What a lookup or a peer merely says counts for nothing.
    pub(super) fn confirm_copies(
        &self,
        last: Height,
        required: usize,
        compare: impl Fn(Segment) -> Result<(), ArchivingError>,
    ) -> Result<(), ArchivingError> {
        let required_organisations = organisations_with_peers(&self.members.in_force()).min(required);
        let mut copies = 0_usize;
        let mut organisations = BTreeSet::new();
        let unavailable = |error| ArchiveError::Unavailable { place: self.client.to_string(), error };
        for copy in self.client.copies(last).map_err(unavailable)? {
            let adds_organisation =
                organisations.len() < required_organisations && !organisations.contains(&copy.organisation);
            if copy.name().last < last || (copies >= required && !adds_organisation) {
                continue;
            }
            let opened = self.client.open_copy(&copy).map_err(ArchivingError::from);
            match opened.and_then(|segment| segment.map(&compare).transpose()) {
                Ok(Some(())) => {
                    copies = copies.saturating_add(1);
                    organisations.insert(copy.organisation);
                }
                Err(ArchivingError::Archive(ArchiveError::Damaged(finding))) => self.client.report(&copy, &finding),
                Err(ArchivingError::Differs(height)) => {
                    self.client.report(&copy, &format_args!("its block {height} differs from this node's"));
                }
                Ok(None) | Err(ArchivingError::Archive(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if copies >= required && organisations.len() >= required_organisations {
            return Ok(());
        }
        Err(ArchivingError::TooFewCopies {
            height: last,
            found: (copies, organisations.len()),
            required: (required, required_organisations),
        })
    }
}

/// The number of organisations that can run a peer, which a hosted member cannot.
fn organisations_with_peers(members: &Members) -> usize {
    let possible_peers = members.iter().filter(|member| !members.is_hosted(&member.key));
    BTreeSet::from_iter(possible_peers.map(|member| &member.organisation)).len()
}

#[cfg(test)]
mod tests {
    use quipu_ledger::membership::Member;

    use super::*;

    #[test]
    fn an_organisation_with_only_hosted_members_need_not_hold_a_copy() {
        let mut membership = quipu_fixtures::fixture::membership(1);
        let count =
            |membership: &Membership| organisations_with_peers(&Members::unedited(Arc::new(membership.clone())));
        assert_eq!(count(&membership), 3);
        membership.members[0].roles.push(Member::HOSTED_ROLE.to_owned());
        assert_eq!(count(&membership), 2);
    }
}
