//! The identity of an archive peer, and the positions of peers and segments on the ring.

use std::fmt;

use quipu_chord::{Contact, Position};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, NetworkId};
use quipu_crypto::key::PublicKey;
use quipu_genesis::text::check_address;
use serde::{Deserialize, Serialize};

/// The number of peers that one member's key can run. It also bounds the positions that the member can choose from.
pub const MAX_PEERS_PER_MEMBER: u8 = 16;
/// The maximum number of addresses through which a peer or a client enters the ring.
const MAX_ADDRESSES: usize = 64;

/// An archive peer: who runs it, and where it is reached. Its index and address are valid.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerContact {
    position: Position,
    record: ContactRecord,
}

/// A contact as it is sent and stored. It has no position, because a peer must not be able to claim one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ContactRecord {
    pub(crate) key: PublicKey,
    pub(crate) index: u8,
    pub(crate) address: String,
}

impl ContactRecord {
    /// The peer on the ring of `network`, or `None` if the index or the address is invalid.
    pub(crate) fn locate(self, network: NetworkId) -> Option<PeerContact> {
        let is_valid = self.index < MAX_PEERS_PER_MEMBER && check_address(&self.address).is_ok();
        let parts: [&[u8]; 3] = [network.0.as_bytes(), self.key.as_bytes(), &[self.index]];
        is_valid.then_some(PeerContact { position: position_of(Hash::of(Context::RingPeer, &parts)), record: self })
    }
}

impl PeerContact {
    /// The key of the member that runs the peer.
    #[must_use]
    pub const fn key(&self) -> PublicKey {
        self.record.key
    }

    /// Which of the member's peers it is.
    #[must_use]
    pub const fn index(&self) -> u8 {
        self.record.index
    }

    /// Its `host:port`.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.record.address
    }

    /// Its position on the ring.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    pub(crate) fn record(&self) -> ContactRecord {
        self.record.clone()
    }
}

impl Contact for PeerContact {
    fn position(&self) -> Position {
        self.position
    }
}

impl fmt::Display for PeerContact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.address())
    }
}

/// The position of the segment that starts at `first`. It does not depend on the blocks, so a reader needs no headers
/// to find a segment, and the last segment stays with its peers while it grows.
pub(crate) fn segment_position(network: NetworkId, first: Height) -> Position {
    let parts: [&[u8]; 2] = [network.0.as_bytes(), &first.get().to_be_bytes()];
    position_of(Hash::of(Context::RingSegment, &parts))
}

fn position_of(hash: Hash) -> Position {
    Position(hash.as_bytes().first_chunk().copied().map_or(0, u64::from_be_bytes))
}

/// Checks the addresses through which a peer or a client enters the ring.
///
/// # Errors
/// A message for the user, if there are more than 64 or one is not a `host:port`.
pub fn check_addresses(addresses: &[String]) -> Result<(), String> {
    if addresses.len() > MAX_ADDRESSES {
        return Err(format!("give at most {MAX_ADDRESSES} peers; one that is running is enough"));
    }
    addresses.iter().try_for_each(|address| check_address(address).map_err(|problem| problem.to_string()))
}

#[cfg(test)]
mod tests {
    use quipu_crypto::key::SecretKey;

    use super::*;

    const NETWORK: NetworkId = NetworkId(Hash::from_bytes([7; 32]));

    fn locate(index: u8, address: &str) -> Option<Position> {
        let key = SecretKey::from_seed([1; 32]).public();
        let address = address.to_owned();
        Some(ContactRecord { key, index, address }.locate(NETWORK)?.position)
    }

    #[test]
    fn only_the_key_and_a_bounded_index_decide_a_position() {
        assert_eq!(locate(0, "a.example:1"), locate(0, "b.example:2"));
        assert_ne!(locate(0, "a.example:1"), locate(15, "a.example:1"));
        assert_eq!(locate(16, "a.example:1"), None);
        assert_eq!(locate(0, "a.example\u{1b}[2J:1"), None);
    }

    /// Stored segments are found by these positions, so they must never change.
    #[test]
    fn positions_are_fixed() {
        let positions = [locate(3, "a.example:1").unwrap(), segment_position(NETWORK, Height(1024))];
        assert_eq!(positions.map(|position| position.to_string()), ["15448fe9fd0f76e9", "e3fb2b71a7e7c8b1"]);
    }
}
