//! Validation of the Paxos engine's messages.

use quipu_consensus::engine::EngineKind;
use quipu_consensus::message::Append;
use quipu_consensus::paxos_message::{PaxosMessage, Suffix};
use quipu_crypto::id::Height;
use quipu_ledger::rules::Ancestors;

use super::{MessageValidator, ValidationError};
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::BlockBytes;

impl MessageValidator {
    /// Sets the engine that this node runs. The default is Raft.
    #[must_use]
    pub const fn with_engine(mut self, engine: EngineKind) -> Self {
        self.engine = engine;
        self
    }

    /// Validates a message. Returns `None`, without decoding any block, if this node runs another engine.
    pub(crate) fn validate_paxos(
        &mut self,
        stored: &dyn Ancestors,
        message: PaxosMessage<BlockBytes>,
    ) -> Result<Option<PaxosMessage<ChainBlock>>, ValidationError> {
        if self.engine != EngineKind::Paxos || self.startup_tip.header().is_bft() {
            return Ok(None);
        }
        message.map_suffix(|suffix| self.validate_suffix(stored, suffix)).map(Some)
    }

    /// Validates the blocks exactly as those of an append. Blocks that cannot be validated yet are left out, and the
    /// engine requests them again.
    fn validate_suffix(
        &mut self,
        stored: &dyn Ancestors,
        suffix: Suffix<BlockBytes>,
    ) -> Result<Suffix<ChainBlock>, ValidationError> {
        let append = Append {
            term: suffix.target.term,
            previous: suffix.previous,
            blocks: suffix.blocks,
            commit: suffix.commit,
            read_token: 0,
            sign_at: Height::ZERO,
        };
        let Append { previous, blocks, .. } = self.validate_append(stored, append)?;
        Ok(Suffix { target: suffix.target, end: suffix.end, previous, blocks, commit: suffix.commit })
    }
}
