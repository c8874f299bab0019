//! Evidence of misbehaviour against a node of a real network, signed with that node's key.

use std::path::Path;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId, Slot, Term, TimeMs};
use quipu_crypto::key_file;
use quipu_fixtures::fixture::certificate;
use quipu_genesis::ceremony;
use quipu_ledger::block::{BlockKind, ExecutionCommitment, Header};
use quipu_ledger::certificate::CommitStatement;
use quipu_ledger::codec;
use quipu_ledger::evidence::{Evidence, HALT_PROOF_VERSION, HaltProof, LocalClaim, Misbehaviour};
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::receipt::{Certification, CertifiedHeader, MembershipAnchor};
use quipu_ledger::vote::EngineId;

use crate::run::network::chain_format;

fn network_id(folder: &Path) -> NetworkId {
    ceremony::read_complete(&folder.join("genesis.toml")).unwrap().network_id()
}

/// Returns evidence in which node2 of the network in `folder` signed two different blocks of one height, and which
/// accuses `by`.
pub(crate) fn evidence(folder: &Path, by: u32) -> Vec<u8> {
    let key = key_file::read(&folder.join("node2/node.key"), None).unwrap();
    let said = [1, 2].map(|block| {
        let statement = CommitStatement {
            network: network_id(folder),
            engine: EngineId::Raft,
            view: Term(3),
            height: Height(7),
            hash: Hash::from_bytes([block; 32]),
            membership: Height::ZERO,
        };
        (statement, key.sign(&statement.digest_under(QuorumRule::of(chain_format()))))
    });
    let lie = Misbehaviour::in_stored(Slot(by), said[0], said[1]).unwrap();
    Evidence::of_founder(lie).encode()
}

/// Returns the halt proof of a node that stopped because node2 and node3 signed a block that conflicts with its own.
pub(crate) fn overruled(folder: &Path) -> Vec<u8> {
    let header = Header {
        version: chain_format(),
        network: network_id(folder),
        height: Height(7),
        term: Term(3),
        previous: Hash::ZERO,
        kind: BlockKind::Transactions,
        body_root: Hash::ZERO,
        item_count: 0,
        membership: Height::ZERO,
        time: TimeMs(1_700_000_000_000),
        proposer: Slot(2),
        executed: ExecutionCommitment::genesis(),
        certificate: Hash::ZERO,
        chain_root: Hash::ZERO,
    };
    let signer = |slot: u32| {
        let key = key_file::read(&folder.join(format!("node{slot}/node.key")), None).unwrap();
        (slot, false, key)
    };
    let certified = CertifiedHeader {
        footing: MembershipAnchor { header: codec::encode(&header), path: Vec::new() },
        certificate: certificate(&header, header.term, &[signer(2), signer(3)]),
        roll: None,
    };
    let overruled = HaltProof {
        version: HALT_PROOF_VERSION,
        held: LocalClaim::Block { hash: Hash::from_bytes([1; 32]), certified: None },
        certified: Certification { naming: None, certified, since: None, steps: Vec::new() },
    };
    overruled.encode()
}
