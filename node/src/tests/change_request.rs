//! Fixture: a membership change request, signed by the only administrator of a test network.

use quipu_crypto::id::TimeMs;
use quipu_crypto::key::SecretKey;
use quipu_genesis::development;
use quipu_ledger::block::Block;
use quipu_ledger::membership::{ChangeRequest, Membership, SignedRequest};

/// Returns a request to replace the membership in the block `in_force` with `membership`. It expires a minute after
/// `now`.
pub(crate) fn request(in_force: &Block, membership: Membership, now: TimeMs) -> SignedRequest {
    let request = ChangeRequest {
        network: in_force.header().network,
        nonce: quipu_crypto::random::bytes().unwrap(),
        expires_at: now.plus(60_000),
        expected_height: in_force.header().height,
        expected_hash: in_force.hash(),
        membership,
    };
    let approval = SecretKey::from_seed([201; 32]).sign(&request.hash());
    let approvals = vec![(development::ORGANISATION.to_owned(), approval)];
    SignedRequest { request, approvals }
}
