//! Validation of the frames of `quipu-peer/3`, which carry the Paxos messages.

use quipu_consensus::engine::EngineKind;
use quipu_consensus::message::Append;
use quipu_consensus::paxos_message::Suffix;
use quipu_crypto::id::Height;
use quipu_ledger::rules::Ancestors;

use super::{MessageValidator, ValidationError};
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::BlockBytes;
use crate::protocol::peer_v3::PeerFrameV3;

impl MessageValidator {
    /// Sets the engine that this node runs. The default is Raft.
    #[must_use]
    pub const fn with_engine(mut self, engine: EngineKind) -> Self {
        self.engine = engine;
        self
    }

    /// Validates a frame of version 3. `stored` is the chain in the store. Returns `None`, without decoding any block,
    /// if this node's engine would ignore the frame. A BFT chain needs [`Self::validate_v3_from`].
    ///
    /// # Errors
    /// Fails if the frame is one that no honest node sends.
    pub fn validate_v3(
        &mut self,
        stored: &dyn Ancestors,
        frame: PeerFrameV3,
    ) -> Result<Option<PeerFrameV3<ChainBlock>>, ValidationError> {
        match frame {
            PeerFrameV3::Links(_) | PeerFrameV3::Bft(_) => Ok(None),
            PeerFrameV3::Paxos(_) if self.engine != EngineKind::Paxos => Ok(None),
            PeerFrameV3::Paxos(message) => {
                let message = message.map_suffix(|suffix| self.validate_suffix(stored, suffix))?;
                Ok(Some(PeerFrameV3::Paxos(message)))
            }
        }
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
