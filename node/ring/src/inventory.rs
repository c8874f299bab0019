//! What all peers hold, collected by one walk round the ring.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use futures_util::{StreamExt as _, stream};
use quipu_archive::SegmentLength;
use quipu_chord::Position;
use quipu_crypto::id::Height;

use crate::choice::is_vouched_for;
use crate::claims::{HeldCopy, organisations_with};
use crate::contact::PeerContact;
use crate::protocol::{Held, INVENTORY_PAGE, Request, Response};
use crate::ring::Ring;
use crate::transport::CallError;

/// The maximum number of peers in a ring.
const MAX_PEERS: usize = 64 * 1024;
/// The maximum number of segments that one peer holds or lists.
pub(crate) const MAX_SEGMENTS_PER_PEER: usize = 1024 * 1024;
/// The number of peers that are asked at the same time.
pub(crate) const CONCURRENT_REQUESTS: usize = 32;
/// After this many claims that led to no sound copy, a peer's claim alone no longer causes a lookup.
const MAX_FALSE_CLAIMS: u32 = 3;

/// The claims of all peers.
pub(crate) struct Inventory {
    /// Each peer on the ring with its organisation, and the number of its copies or why it did not tell.
    pub(crate) peers: Vec<(PeerContact, String, Result<usize, CallError>)>,
    /// The copies, by the first height of their segment.
    pub(crate) copies: BTreeMap<Height, Vec<HeldCopy>>,
}

impl Ring {
    /// The running peers, in ring order.
    ///
    /// # Errors
    /// If the ring cannot be reached.
    pub fn peers(&self) -> io::Result<Vec<PeerContact>> {
        let mut walk = self.walk(Position(0))?;
        let mut peers = Vec::new();
        while let Some(peer) = walk.next()? {
            if peers.len() >= MAX_PEERS {
                return Err(io::Error::other(format!("it has more than {MAX_PEERS} peers")));
            }
            peers.push(peer);
        }
        Ok(peers)
    }

    pub(crate) fn inventory(&self) -> io::Result<Inventory> {
        let with_organisation =
            |peer: PeerContact| self.organisation(&peer.key()).map(|organisation| (peer, organisation));
        let length = self.segment_length()?;
        let peers = Vec::from_iter(self.peers()?.into_iter().filter_map(with_organisation));
        let height = self.ledger.height().unwrap_or(Height::MAX);
        let answers = stream::iter(&peers).map(|(peer, _)| self.copies_of(peer, length, height));
        let answers: Vec<_> = self.block_on(answers.buffered(CONCURRENT_REQUESTS).collect());
        let mut inventory = Inventory { peers: Vec::new(), copies: BTreeMap::new() };
        for ((peer, organisation), answer) in peers.into_iter().zip(answers) {
            for held in answer.iter().flatten().copied() {
                let peer = peer.clone();
                let organisation = organisation.clone();
                let copies = inventory.copies.entry(held.name.first).or_default();
                copies.push(HeldCopy { peer, organisation, held });
            }
            inventory.peers.push((peer, organisation, answer.map(|held| held.len())));
        }
        match inventory.peers.first() {
            Some((peer, _, Err(error))) if inventory.organisations().is_empty() => {
                Err(io::Error::other(format!("no peer can be used; {peer}: {error}")))
            }
            _ => Ok(inventory),
        }
    }

    /// Stops after the page that passes the chain's `height`, so that invented claims cannot fill the memory.
    async fn copies_of(
        &self,
        peer: &PeerContact,
        length: SegmentLength,
        height: Height,
    ) -> Result<Vec<Held>, CallError> {
        let mut all: Vec<Held> = Vec::new();
        loop {
            let from = all.last().map_or(Height::ZERO, |last| last.name.first.next());
            let Response::Inventory(page) = self.transport.call(peer, Request::Inventory(from)).await? else {
                return Err(CallError::Unexpected);
            };
            let is_valid = page.is_sorted_by(|one, next| one.name.first < next.name.first)
                && page.iter().all(|held| held.name.first >= from && held.name.fits(length));
            all.extend(&page);
            if !is_valid || all.len() > MAX_SEGMENTS_PER_PEER {
                return Err(CallError::Unexpected);
            }
            if page.len() < INVENTORY_PAGE || page.iter().any(|held| held.name.first > height) {
                return Ok(all);
            }
        }
    }

    /// The longest sound version of each segment, in chain order.
    pub(crate) fn segments(&self, inventory: &Inventory) -> io::Result<Vec<Held>> {
        let organisations = inventory.organisations().len();
        let mut segments = Vec::new();
        let mut false_claims: BTreeMap<Position, u32> = BTreeMap::new();
        for (first, copies) in &inventory.copies {
            let is_credible = |copy: &&HeldCopy| false_claims.get(&copy.peer.position()) < Some(&MAX_FALSE_CLAIMS);
            let longest = copies.iter().filter(is_credible).map(|copy| copy.held);
            let Some(longest) = longest.max_by_key(|held| (held.name, organisations_with(*held, copies))) else {
                continue;
            };
            if is_vouched_for(longest, copies, organisations) {
                segments.push(longest);
                continue;
            }
            let chosen = self.choose(*first)?.map(|choice| choice.held);
            if chosen.is_none() {
                for copy in copies {
                    let count = false_claims.entry(copy.peer.position()).or_default();
                    *count = count.saturating_add(1);
                }
            }
            segments.extend(chosen);
        }
        Ok(segments)
    }
}

impl Inventory {
    /// The organisations whose peers answered.
    pub(crate) fn organisations(&self) -> BTreeSet<&str> {
        let answered = self.peers.iter().filter(|(_, _, answer)| answer.is_ok());
        answered.map(|(_, organisation, _)| organisation.as_str()).collect()
    }
}
