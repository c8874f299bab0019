//! Loading the state of the replica and the consensus engine from storage.
//!
//! Blocks above the commit height are validated again. A corrupt block above the executed height ends the chain
//! ([`StartupState::cut`]); one at or below it is repaired later. Storage is accessed through [`StartupStorage`], which
//! the store and the simulator's disk both implement.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use quipu_consensus::bft::{Bft, BftBlock as _, RestoredBft, StandardRules};
use quipu_consensus::engine::{EngineKind, EngineSettings, RestoredState};
use quipu_consensus::input::{Entropy, Tick};
use quipu_consensus::message::Watermark;
use quipu_consensus::output::VoteRecord;
use quipu_consensus::paxos::{Paxos, PaxosRules};
use quipu_consensus::raft::{Raft, RaftRules};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_crypto::merkle::Frontier;
use quipu_ledger::block::{Block, BlockKind, ExecutionCommitment, Header};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::codec::{self, DecodeError};
use quipu_ledger::limits::MAX_CERTIFICATE_BYTES;
use quipu_ledger::membership::Node;
use quipu_ledger::rules::{BlockValidationError, ChainTip};
use quipu_ledger::store::schema::PeerWatermarkRecord;
use quipu_ledger::store::{Store, StoreError};

#[doc(hidden)]
pub use crate::compat::in_load::*;
use crate::membership::keyring::Keyring;
use crate::protocol::bft::to_engine_certificate;
use crate::protocol::block::{ChainBlock, to_configuration};
use crate::replica::{BoxedEngine, InitialState, NodeSigner};

/// The storage reads that startup needs. Heights above the tip read as `None`.
#[expect(missing_docs, reason = "as the methods of `Store` of the same names")]
#[expect(clippy::missing_errors_doc, reason = "each method fails if the record is unreadable or corrupt")]
pub trait StartupStorage {
    /// The error of a failed read.
    type Error: Display;

    fn tip(&self) -> BlockId;
    fn cut_at_opening(&self) -> bool;
    fn commit_hint(&self) -> Result<Height, Self::Error>;
    fn vote(&self) -> Result<VoteRecord, Self::Error>;
    fn promises(&self) -> Result<BTreeMap<Slot, Watermark>, Self::Error>;
    fn starts(&self) -> Result<u64, Self::Error>;
    fn recovering(&self) -> Result<Option<BlockId>, Self::Error>;
    fn signed(&self) -> Result<Option<(Term, BlockId)>, Self::Error>;
    fn newest_certificate(&self) -> Result<Option<Certificate>, Self::Error>;
    fn terms(&self) -> Result<Vec<(Term, Height)>, Self::Error>;
    fn header(&self, height: Height) -> Result<Option<Header>, Self::Error>;
    fn block(&self, height: Height) -> Result<Option<Block>, Self::Error>;
    fn frontier_to(&self, last: Height) -> Result<Frontier, Self::Error>;
    fn executed_at(&self, height: Height) -> Result<Option<ExecutionCommitment>, Self::Error>;
    fn lock(&self) -> Result<Option<Vec<u8>>, Self::Error> {
        Ok(None)
    }
    fn certificate(&self, _height: Height) -> Result<Option<Certificate>, Self::Error> {
        Ok(None)
    }
    /// Whether the error may be transient, such as an I/O failure, as opposed to corrupt data.
    fn may_pass(error: &Self::Error) -> bool;
}

/// The inputs to loading that do not come from the store.
pub struct LoadOptions<'a> {
    /// This node's membership record.
    pub node: &'a Node,
    /// This node's signing keys.
    pub keys: &'a Keyring,
    /// The watermark read from the watermark file, if any.
    pub watermark: Option<Watermark>,
    /// The engine's timeouts and limits.
    pub settings: EngineSettings,
}

/// The state loaded from storage.
pub struct StartupState {
    /// The replica's initial state, including the engine.
    pub beginning: InitialState,
    /// The tip of the committed chain.
    pub base: Arc<ChainTip>,
    /// The stored blocks above `base`, in order.
    pub blocks: Vec<ChainBlock>,
    /// The tip of the whole chain.
    pub tip: Arc<ChainTip>,
    /// The height of the first corrupt block. The caller must truncate the log there before anything is appended.
    pub cut: Option<Height>,
    /// The block that amnesia recovery must reach before the node is active again. The caller must store it atomically
    /// with the truncation.
    pub lacking: Option<BlockId>,
}

/// Why the stored state cannot be loaded. `E` is the error of the storage.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError<E> {
    #[error("{0}")]
    Storage(E),
    #[error(
        "{0}. Nothing was changed: start the node again, and if the error persists, check the disk, the file \
         permissions and the limit on open files"
    )]
    Transient(E),
    #[error("the log lacks the last block that the state says was executed")]
    NoExecutedBlock,
    #[error("the log lacks a header below its tip")]
    NoHeader,
    #[error("the log lacks the membership block that its tip refers to")]
    NoMembershipBlock,
    #[error("the record of the lock is corrupt: {0}")]
    InvalidLock(DecodeError),
    #[error(transparent)]
    InvalidTip(BlockValidationError),
    #[error("block {height}: {fault}")]
    InvalidBlock { height: Height, fault: BlockValidationError },
}

type LoadResult<T, S> = Result<T, LoadError<<S as StartupStorage>::Error>>;

impl<E> From<E> for LoadError<E> {
    fn from(error: E) -> Self {
        Self::Storage(error)
    }
}

/// Loads everything that a replica needs to start with `engine`. Raft and Paxos store the same data, so their stores suit
/// either. A chain of format 3 always gets the BFT engine.
///
/// # Errors
/// A description of the unreadable, corrupt or inconsistent data.
pub fn read_with_engine<S: StartupStorage>(
    engine: EngineKind,
    storage: &S,
    executed: ExecutionCommitment,
    options: &LoadOptions<'_>,
    now: Tick,
    entropy: &mut dyn Entropy,
) -> Result<StartupState, String> {
    read_state(engine, storage, executed, options, now, entropy).map_err(|error| error.to_string())
}

fn read_state<S: StartupStorage>(
    engine: EngineKind,
    storage: &S,
    executed: ExecutionCommitment,
    options: &LoadOptions<'_>,
    now: Tick,
    entropy: &mut dyn Entropy,
) -> LoadResult<StartupState, S> {
    let StoredChain { base, blocks, first_corrupt: cut } = read_chain(storage, executed.height)?;
    let lacking = if has_accepted_loss(options, &base) { None } else { recovery_target(storage, cut)? };
    let tip = last_tip(&base, &blocks);
    let restored = RestoredState {
        slot: options.node.slot,
        incarnation: options.node.incarnation,
        starts: storage.starts()?,
        vote: storage.vote()?,
        terms: storage.terms()?,
        base: base.id(),
        blocks: blocks.clone(),
        commit_hint: base.id().height,
        configuration: (base.membership_height(), to_configuration(base.membership())),
        promises: storage.promises()?,
        watermark: options.watermark,
        recovering: lacking,
        signed: storage.signed()?,
        // A removed node never gets here: the identity check fails first.
        retired: None,
    };
    let certificate = read_certificate(storage, &tip);
    let engine: BoxedEngine = if tip.header().is_bft() {
        let lock = storage.lock()?.map(|bytes| codec::decode(&bytes, MAX_CERTIFICATE_BYTES));
        let restored = RestoredBft {
            state: restored,
            lock: lock.transpose().map_err(LoadError::InvalidLock)?,
            certificate: certificate.as_ref().map(to_engine_certificate),
            leader: last_leader(storage, tip.header())?,
        };
        let signer = NodeSigner { network: tip.network(), slot: options.node.slot, keys: options.keys.clone() };
        let engine = Bft::new(options.settings, restored, StandardRules, Box::new(signer), now);
        match membership_certificate(storage, &base) {
            Some(certificate) => Box::new(engine.with_membership_certificate(to_engine_certificate(&certificate))),
            None => Box::new(engine),
        }
    } else if engine == EngineKind::Paxos {
        Box::new(Paxos::new(options.settings, restored, PaxosRules, now, entropy))
    } else {
        Box::new(Raft::new(options.settings, restored, RaftRules, now, entropy))
    };
    let header = storage.header(executed.height)?.ok_or(LoadError::NoExecutedBlock)?;
    let initial_state = InitialState {
        slot: options.node.slot,
        keys: options.keys.clone(),
        engine,
        last_transactions: last_transactions(storage, &tip),
        certificate,
        base: Arc::clone(&base),
        executed: read_commitments(storage, base.header().executed.height, executed)?,
        executed_time: header.time,
    };
    Ok(StartupState { beginning: initial_state, base, blocks, tip, cut, lacking })
}

/// The first stored certificate that covers the membership block in force at `base`.
fn membership_certificate<S: StartupStorage>(storage: &S, base: &ChainTip) -> Option<Certificate> {
    // A node that was catching up may have committed the block together with many later ones. It then serves none.
    const MAX_DISTANCE: usize = 64;
    let heights = (base.membership_height().get()..=base.id().height.get()).take(MAX_DISTANCE);
    heights.map(Height).find_map(|height| storage.certificate(height).ok()?)
}

/// The leader of the tip's term. Only a membership block can have none, and its body is never pruned.
fn last_leader<S: StartupStorage>(storage: &S, tip: &Header) -> Result<Option<Slot>, S::Error> {
    if tip.kind != BlockKind::Membership {
        return Ok(Some(tip.proposer));
    }
    Ok(storage.block(tip.height)?.and_then(|block| ChainBlock::stored(block).leader()))
}

/// The stored chain from the last committed block onwards.
pub(super) struct StoredChain {
    /// The tip of the committed chain.
    pub(super) base: Arc<ChainTip>,
    /// The valid blocks above `base`.
    pub(super) blocks: Vec<ChainBlock>,
    /// The height of the first corrupt block, if any.
    pub(super) first_corrupt: Option<Height>,
}

/// Reads the committed tip and the blocks above it. `executed` is the last executed height.
pub(super) fn read_chain<S: StartupStorage>(storage: &S, executed: Height) -> LoadResult<StoredChain, S> {
    // An executed block is committed, even if the stored commit hint is older.
    let committed = storage.commit_hint()?.max(executed).min(storage.tip().height);
    // If a header between the executed and the committed height is corrupt, fall back to the executed height.
    let base = chain_tip(storage, committed).or_else(|_| chain_tip(storage, executed))?;
    let base = Arc::new(base);
    let (blocks, cut) = blocks_above(storage, &base)?;
    Ok(StoredChain { base, blocks, first_corrupt: cut })
}

/// The tip of the chain formed by `blocks` on top of `base`.
pub(super) fn last_tip(base: &Arc<ChainTip>, blocks: &[ChainBlock]) -> Arc<ChainTip> {
    let last = blocks.last().and_then(ChainBlock::tip);
    Arc::clone(last.unwrap_or(base))
}

/// The target of amnesia recovery: the highest of an unfinished earlier target, the tip of a corrupt log, and a block
/// that RocksDB dropped on opening. Such blocks may have been acknowledged, and the watermark may not cover them yet.
fn recovery_target<S: StartupStorage>(storage: &S, first_corrupt: Option<Height>) -> Result<Option<BlockId>, S::Error> {
    let earlier_target = storage.recovering()?;
    let corrupt_tip = first_corrupt.map(|_| storage.tip());
    let dropped = if storage.cut_at_opening() {
        // The dropped record is unreadable. Assume a block above the tip, in the latest term that it could have had.
        Some(BlockId { height: storage.tip().height.next(), term: storage.vote()?.term, ..BlockId::default() })
    } else {
        None
    };
    let candidates = [earlier_target, corrupt_tip, dropped].into_iter().flatten();
    Ok(candidates.max_by_key(|id| (id.term, id.height)))
}

/// Whether the operator has removed the watermark file to accept lost writes. That works for a sole voter and on a BFT
/// chain, where no peer is asked.
fn has_accepted_loss(options: &LoadOptions<'_>, base: &ChainTip) -> bool {
    let mut voters = base.membership().voters();
    options.watermark.is_none() && (base.header().is_bft() || voters.all(|voter| voter.slot == options.node.slot))
}

/// Rebuilds the [`ChainTip`] at `height` from the stored headers.
fn chain_tip<S: StartupStorage>(storage: &S, height: Height) -> LoadResult<ChainTip, S> {
    let header = storage.header(height)?.ok_or(LoadError::NoHeader)?;
    let hash = header.hash();
    let frontier = storage.frontier_to(height)?;
    let membership_block: Block = storage.block(header.membership)?.ok_or(LoadError::NoMembershipBlock)?;
    ChainTip::restore(header, hash, frontier, &membership_block).map_err(LoadError::InvalidTip)
}

/// The valid blocks above `base`, and the height of the first corrupt one.
fn blocks_above<S: StartupStorage>(
    storage: &S,
    base: &Arc<ChainTip>,
) -> LoadResult<(Vec<ChainBlock>, Option<Height>), S> {
    let mut blocks = Vec::new();
    let mut tip = Arc::clone(base);
    while tip.id().height < storage.tip().height {
        let height = tip.id().height.next();
        let block = match storage.block(height) {
            Ok(Some(block)) => block,
            // Truncating here could discard a valid block because of a transient error.
            Err(error) if S::may_pass(&error) => {
                return Err(LoadError::Transient(error));
            }
            Ok(None) | Err(_) => return Ok((blocks, Some(height))),
        };
        let next = match tip.check_stored(&block) {
            Ok(next) => next,
            // The block is intact but belongs to another branch, so the write that replaced it was lost.
            Err(BlockValidationError::WrongPrevious { .. }) => return Ok((blocks, Some(height))),
            Err(fault) => return Err(LoadError::InvalidBlock { height, fault }),
        };
        tip = Arc::new(next);
        blocks.push(ChainBlock::new(block, Arc::clone(&tip)));
    }
    Ok((blocks, None))
}

/// The local execution commitments from `from` to the executed height. Uncommitted blocks may reference them.
fn read_commitments<S: StartupStorage>(
    storage: &S,
    from: Height,
    executed: ExecutionCommitment,
) -> Result<BTreeMap<Height, ExecutionCommitment>, S::Error> {
    let mut commitments = BTreeMap::from([(executed.height, executed)]);
    let mut height = from.min(executed.height);
    while height < executed.height {
        // A node has no digest of the states before its snapshot.
        if let Some(commitment) = storage.executed_at(height)?.filter(|own| own.state_digest != Hash::ZERO) {
            commitments.insert(height, commitment);
        }
        height = height.next();
    }
    Ok(commitments)
}

/// The height of the last block with transactions above the tip's execution commitment, or 0 if there is none. A block
/// whose header is unreadable is assumed to have transactions.
fn last_transactions<S: StartupStorage>(storage: &S, tip: &ChainTip) -> Height {
    let mut height = tip.id().height;
    while height > tip.header().executed.height {
        let header = storage.header(height).ok().flatten();
        if header.is_none_or(|header| header.kind == BlockKind::Transactions && header.item_count > 0) {
            return height;
        }
        height = height.previous().unwrap_or_default();
    }
    Height::ZERO
}

/// The newest certificate, if its block is in this chain. An unreadable one is ignored, as the next will replace it.
pub(super) fn read_certificate<S: StartupStorage>(storage: &S, tip: &ChainTip) -> Option<Certificate> {
    let newest = storage.newest_certificate().ok().flatten()?;
    let header = storage.header(newest.height).ok().flatten();
    let is_in_chain = newest.height <= tip.id().height && header.is_some_and(|header| header.hash() == newest.hash);
    is_in_chain.then_some(newest)
}

impl StartupStorage for Store {
    type Error = StoreError;

    fn certificate(&self, height: Height) -> Result<Option<Certificate>, StoreError> {
        self.certificate(height)
    }

    fn tip(&self) -> BlockId {
        self.tip()
    }

    fn cut_at_opening(&self) -> bool {
        self.had_corrupt_tail()
    }

    fn commit_hint(&self) -> Result<Height, StoreError> {
        self.commit_hint()
    }

    fn vote(&self) -> Result<VoteRecord, StoreError> {
        let record = self.vote()?;
        Ok(VoteRecord { term: record.term, voted_for: record.voted_for })
    }

    fn promises(&self) -> Result<BTreeMap<Slot, Watermark>, StoreError> {
        let to_watermark = |record: PeerWatermarkRecord| Watermark {
            start: record.start,
            vote: record.vote,
            accepted: record.accepted,
            accepted_in: record.accepted_in,
        };
        let records = self.peer_watermarks()?;
        Ok(records.into_iter().map(|(slot, record)| (slot, to_watermark(record))).collect())
    }

    fn starts(&self) -> Result<u64, StoreError> {
        self.starts()
    }

    fn recovering(&self) -> Result<Option<BlockId>, StoreError> {
        self.recovering()
    }

    fn signed(&self) -> Result<Option<(Term, BlockId)>, StoreError> {
        Ok(self.signed()?.map(|last| (last.view, last.block)))
    }

    fn newest_certificate(&self) -> Result<Option<Certificate>, StoreError> {
        self.newest_certificate()
    }

    fn terms(&self) -> Result<Vec<(Term, Height)>, StoreError> {
        self.terms()
    }

    fn header(&self, height: Height) -> Result<Option<Header>, StoreError> {
        self.header(height)
    }

    fn block(&self, height: Height) -> Result<Option<Block>, StoreError> {
        self.block(height)
    }

    fn frontier_to(&self, last: Height) -> Result<Frontier, StoreError> {
        self.frontier_to(last)
    }

    fn executed_at(&self, height: Height) -> Result<Option<ExecutionCommitment>, StoreError> {
        self.executed_at(height)
    }

    fn lock(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.lock()
    }

    fn may_pass(error: &StoreError) -> bool {
        error.is_transient()
    }
}
