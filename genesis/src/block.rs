//! Construction of block 0 from the genesis.
//!
//! Block 0 depends only on the genesis, not on a clock, a key or randomness, so every node and auditor computes the
//! same bytes. It is the only block without a parent or a proposer's signature. See `docs/consensus.md`, "Block 0".

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot, Term};
use quipu_crypto::merkle::Frontier;
use quipu_ledger::block::{Block, BlockKind, Body, ExecutionCommitment, Header, Items};
use quipu_ledger::membership::MembershipRecord;
use quipu_ledger::rules;

use crate::genesis::Genesis;

/// Builds block 0 of the network that `genesis` defines.
pub(crate) fn build_genesis_block(genesis: &Genesis) -> Block {
    let record = MembershipRecord::Genesis(genesis.membership().clone());
    let body = Body { items: Items::Membership(Box::new(record)), certificate: None };
    let header = Header {
        version: genesis.format(),
        network: genesis.network_id(),
        height: Height::ZERO,
        term: Term::ZERO,
        previous: Hash::ZERO,
        kind: BlockKind::Membership,
        body_root: body.root(),
        item_count: body.items.count(),
        membership: Height::ZERO,
        time: genesis.time(),
        proposer: Slot::ZERO,
        executed: ExecutionCommitment::genesis(),
        certificate: Hash::ZERO,
        chain_root: rules::chain_root(&Frontier::new()),
    };
    Block::new(header, None, body).expect("the header's kind, item count and body root were computed from this body")
}
