//! Decodes the leader's blocks and verifies their transactions on the signature pool, before their message is validated.
//! So the validation thread can work on one message while the pool works on the next ones.
//!
//! A precheck needs no chain and decides nothing. It hands over only the blocks that have passed, and the validator checks
//! any other block itself, as it does without a pool.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use quipu_consensus::bft_message::BftMessage;
use quipu_consensus::message::Message;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Slot;
use quipu_ledger::block::{Block, BlockError};
use quipu_ledger::transaction::SignedTransaction;

use super::signature_cache::SignatureCache;
use super::signature_pool::PendingCheck;
use crate::protocol::any_frame::AnyFrame;
use crate::protocol::peer::{BlockBytes, PeerFrame};
use crate::protocol::peer_v3::PeerFrameV3;
use crate::telemetry::status::SharedStatus;

/// Blocks with fewer bytes than this have about 30 transactions or fewer. Waking a thread for them would only add latency.
const MIN_BYTES: usize = 10 * 1024;

/// Starts prechecks.
pub(crate) struct Prechecker {
    pub(crate) signatures: Arc<SignatureCache>,
    pub(crate) status: Arc<SharedStatus>,
}

impl Prechecker {
    /// Starts the precheck of a frame from the peer `from`, if that is worthwhile.
    pub(crate) fn start(&self, from: Slot, frame: &AnyFrame) -> Option<Precheck> {
        let blocks = match frame {
            AnyFrame::V1(PeerFrame::Engine(Message::Append(append))) => &append.blocks,
            AnyFrame::V3(PeerFrameV3::Bft(BftMessage::Propose(branch))) => &branch.blocks,
            _ => return None,
        };
        let pool = self.signatures.pool();
        let bytes: usize = blocks.iter().map(|block| block.as_slice().len()).sum();
        // Only the leader can make this node verify a large batch in any case. The validator refuses others' forged blocks
        // after one signature.
        if pool.threads() == 0 || bytes < MIN_BYTES || self.status.get().leader != Some(from) {
            return None;
        }
        let blocks = blocks.clone();
        let signatures = Arc::clone(&self.signatures);
        Some(Precheck(pool.start(move || decode_and_check(blocks, &signatures))))
    }
}

/// A precheck that has been started.
pub(crate) struct Precheck(Receiver<(Prechecked, PendingCheck)>);

impl Precheck {
    /// Waits for the result. It has no blocks if any is malformed, or has an invalid signature.
    pub(crate) fn wait(self) -> Prechecked {
        let result = self.0.recv().ok();
        result.and_then(|(blocks, signatures)| signatures.wait().then_some(blocks)).unwrap_or_default()
    }
}

fn decode_and_check(encoded: Vec<BlockBytes>, signatures: &SignatureCache) -> (Prechecked, PendingCheck) {
    let decode = |bytes: BlockBytes| Block::decode(bytes.as_slice()).map(|block| (bytes, block));
    let decoded: VecDeque<_> = encoded.into_iter().map(decode).collect::<Result<_, _>>().unwrap_or_default();
    let transactions = Vec::from_iter(decoded.iter().flat_map(|(_, block)| block.transactions()));
    let unknown = transactions.iter().copied().zip(signatures.known(&transactions)).filter(|(_, is_known)| !is_known);
    let unknown = Vec::from_iter(unknown.map(|(transaction, _)| SignedTransaction::signed_hash(transaction)));
    let check = signatures.pool().start_checking(&unknown);
    (Prechecked { hashes: decoded.iter().map(|(_, block)| block.hash()).collect(), decoded }, check)
}

/// The blocks of one message, all of whose transactions have valid signatures.
#[derive(Debug, Default)]
pub(crate) struct Prechecked {
    /// Those that the validator has not asked for yet, with their encodings.
    decoded: VecDeque<(BlockBytes, Block)>,
    hashes: BTreeSet<Hash>,
}

impl Prechecked {
    /// Decodes `bytes`, unless they are those of the next prechecked block.
    pub(super) fn decode(&mut self, bytes: &BlockBytes) -> Result<Block, BlockError> {
        match self.decoded.pop_front_if(|(known, _)| known.as_slice() == bytes.as_slice()) {
            Some((_, block)) => Ok(block),
            None => Block::decode(bytes.as_slice()),
        }
    }

    /// Whether the signatures of the block's transactions are valid. Its hash covers them.
    pub(super) fn covers(&self, block: &Block) -> bool {
        self.hashes.contains(&block.hash())
    }
}

#[cfg(test)]
mod tests;
