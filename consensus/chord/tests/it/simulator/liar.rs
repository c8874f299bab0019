//! The false responses of a peer that misroutes.

use quipu_chord::{MAX_CONTACTS, Position, Response};

use super::random::Rng;
use super::world::Peer;

/// Spoils an honest response to a request about `key`. `anyone` returns the true contact of a random peer.
pub(crate) fn falsify(response: &mut Response<Peer>, key: Position, rng: &mut Rng, anyone: impl Fn(&mut Rng) -> Peer) {
    let invented =
        |rng: &mut Rng, offset: i64| Peer { position: Position(key.0.wrapping_add_signed(offset)), ..anyone(rng) };
    response.closer.clear();
    match rng.below(6) {
        // Pretends to be alone.
        0 => {
            response.predecessor = None;
            response.successors = Vec::new();
        }
        // Claims the key for itself.
        1 => {
            response.predecessor = Some(invented(rng, -1));
            response.successors = Vec::new();
        }
        // Points at arbitrary peers.
        2 => {
            response.predecessor = Some(anyone(rng));
            response.successors = (0..=rng.below(2 * MAX_CONTACTS)).map(|_| anyone(rng)).collect();
        }
        // Hides its nearest successors.
        3 => drop(response.successors.drain(..response.successors.len().div_ceil(2))),
        // Gives real peers wrong addresses.
        4 => response.successors.iter_mut().for_each(|peer| peer.address += 1000),
        // Invents peers on both sides of the key.
        _ => {
            response.successors = (1..=3).map(|offset| invented(rng, offset)).collect();
            response.closer = (1..=3).map(|offset| invented(rng, -offset)).collect();
        }
    }
}
