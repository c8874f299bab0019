//! Serving pieces of the local chain to a peer's download. A request names the chain by its last block, so serving it
//! does not depend on this node's term or role.

use quipu_crypto::id::{BlockId, Slot};

use super::Paxos;
use super::safety::BallotRules;
use crate::block::Block;
use crate::input::FetchId;
use crate::output::{Output, StreamClass};
use crate::paxos_message::{PaxosMessage, Suffix, SuffixRequest};
use crate::shared::is_chain;

impl<B: Block, R: BallotRules> Paxos<B, R> {
    /// Sends the next piece from memory, or asks the host to load it.
    pub(super) fn on_suffix_request(&mut self, from: Slot, request: SuffixRequest) {
        let SuffixRequest { target, after } = request;
        let log = &self.core.log;
        let max_bytes = self.core.settings.append_bytes;
        let has_chain = self.core.rules.serves_chain(log.contains(target));
        if !has_chain || !log.contains(after) || after.height >= target.height {
            return self.send_piece(from, request, Vec::new());
        }
        let first = after.height.next();
        let base = log.base().height;
        if first > base {
            let (mut blocks, _) = log.batch(first, max_bytes);
            blocks.retain(|block| block.id().height <= target.height);
            return self.send_piece(from, request, blocks);
        }
        if self.loading.contains_key(&from) {
            return; // The peer repeats its request.
        }
        let fetch = self.core.next_fetch();
        self.loading.insert(from, (fetch, request));
        let last = base.min(target.height);
        self.core.effects.push(Output::Fetch { fetch, first, last, max_bytes });
    }

    /// Whether `fetch` is for a peer's download.
    pub(super) fn is_loading(&self, fetch: FetchId) -> bool {
        self.loading.values().any(|(pending, _)| *pending == fetch)
    }

    /// Sends the blocks that the host has loaded. They are committed, so they are still part of the requested chain.
    pub(super) fn on_suffix_loaded(&mut self, fetch: FetchId, previous: BlockId, mut blocks: Vec<B>) {
        let pending = self.loading.iter().find(|(_, (pending, _))| *pending == fetch);
        let Some((to, request)) = pending.map(|(to, (_, request))| (*to, *request)) else {
            return;
        };
        self.loading.remove(&to);
        if previous != request.after || !is_chain(previous, &blocks) {
            blocks.clear();
        }
        self.send_piece(to, request, blocks);
    }

    /// Responds with `blocks`. If there are none, the response says that this node cannot supply them.
    fn send_piece(&mut self, to: Slot, request: SuffixRequest, blocks: Vec<B>) {
        let suffix = Suffix {
            target: request.target,
            end: blocks.last().map(|block| block.id().height),
            previous: request.after,
            blocks,
            commit: self.core.commit,
        };
        self.send(to, StreamClass::Log, PaxosMessage::Suffix(suffix));
    }
}
