//! Keeps whom a node asks for what it did not see itself: one peer at a time, and never again one that sent what is
//! false.
//!
//! Invariants: an answer is judged before the next question, so that whoever deceives is known; who cannot help now, or
//! is slow, is asked again after all others. Called from threads, never from within a runtime. Leaves judging to
//! `quipu_ledger::snapshot`, and the way to the others to [`Outside`].

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "an overflow is a failed test")]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quipu_client::protocol::{Answer, Call, NodeStatus, Supply, SupplyCall, Unavailable};
use quipu_client::{ClientError, Contact, Endpoint};
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::membership::Membership;
use quipu_ledger::snapshot::{ArrivalError, Deceit, Outlook};
use quipu_ledger::store::Store;
use quipu_ledger::sync::PastBlock;

pub use crate::sync::environment::{Lines, Outside};

/// How long one of them may take for an answer, unless the answer is arriving.
const ASK: Duration = Duration::from_secs(15);
/// How long one may say that it is not ready yet, before the next one's turn comes: an image of a large state takes a
/// while.
const TURN: Duration = Duration::from_secs(180);
/// Whoever lets others wait for so long...
const SLOW: Duration = Duration::from_secs(60);
/// ...for fewer bytes than these lets the next one's turn come. A usual chunk that comes in time is faster.
const SLOW_BYTES: usize = 1024 * 1024;
/// How long all are asked where they stand.
const LOOK: Duration = Duration::from_secs(2);

/// See the module.
pub struct Suppliers<O = Lines> {
    outside: O,
    peers: Vec<Endpoint>,
    /// Whose turn it is.
    at: usize,
    /// Since when it has only said that it is not ready.
    unready: Option<Instant>,
    /// How long it has let this node wait, and for how many bytes.
    waited: (Duration, usize),
    /// Who is not asked again.
    left_out: BTreeSet<PublicKey>,
}

impl Suppliers {
    /// The nodes of `membership` but `own`, asked with the node's `key`.
    ///
    /// # Errors
    /// Where there is no other node, or no thread for it.
    pub fn new(membership: &Membership, own: Slot, key: &SecretKey) -> Result<Self, ClientError> {
        Self::with_contacts(membership, &[], own, key)
    }

    /// The same, with the configured addresses of these nodes.
    pub(crate) fn with_contacts(
        membership: &Membership,
        contacts: &[Contact],
        own: Slot,
        key: &SecretKey,
    ) -> Result<Self, ClientError> {
        let nodes = membership.nodes.iter().filter(|node| node.slot != own);
        let peers: Vec<Endpoint> = nodes.map(Endpoint::from).collect();
        Ok(Self::among(peers.clone(), Lines::new(peers, contacts, key)?))
    }
}

impl<O: Outside> Suppliers<O> {
    pub(crate) const fn among(peers: Vec<Endpoint>, outside: O) -> Self {
        Self {
            outside,
            peers,
            at: 0,
            unready: None,
            waited: (Duration::ZERO, 0),
            left_out: BTreeSet::new(),
        }
    }

    /// Time, and what else there is beside the others.
    #[must_use]
    pub const fn outside(&self) -> &O {
        &self.outside
    }

    /// The last height that any of them says it has executed; none where nobody answers.
    #[must_use]
    pub fn newest(&self) -> Option<Height> {
        let told = self.statuses().into_iter().map(|(_, status)| status.executed.height);
        told.max()
    }

    fn statuses(&self) -> Vec<(Slot, Box<NodeStatus>)> {
        let slots: Vec<Slot> = self.peers.iter().map(|peer| peer.slot).collect();
        let answers = self.outside.ask(&slots, &Call::Status, LOOK);
        let told = slots
            .into_iter()
            .zip(answers)
            .filter_map(|(slot, answer)| match answer {
                Some(Answer::Status(status)) => Some((slot, status)),
                _ => None,
            });
        told.collect()
    }

    /// How far the certified chain goes on from what is committed in `store`, as headers show: up to `enough`.
    ///
    /// # Errors
    /// Where the store fails.
    pub fn shown(&mut self, store: &Store, enough: Height) -> Result<Height, ArrivalError> {
        let mut outlook = Outlook::new(store)?;
        let mut in_vain = 0;
        while outlook.height() < enough && in_vain < self.honest() {
            let first = outlook.height().next();
            in_vain = in_vain.saturating_add(1);
            match self.ask(SupplyCall::Headers { first }) {
                Some(Supply::Headers(Some(run))) => match outlook.add(*run) {
                    Ok(()) => in_vain = 0,
                    // Perhaps it is this node that a recovery has left behind: that makes no liar of the others.
                    Err(ArrivalError::Deceit(deceit)) => {
                        tracing::debug!(%deceit, "headers that do not follow here");
                        self.pass();
                    }
                    Err(error) => return Err(error),
                },
                Some(_) => self.pass(),
                None => {}
            }
        }
        Ok(outlook.height())
    }

    /// Whether a node that leads says that it has not got the block at `height`: blocks come from the leader, so
    /// whoever lacks that one waits for it in vain, whatever the others have, or say that they have.
    #[must_use]
    pub fn is_pruned(&self, height: Height) -> bool {
        let told = self.statuses().into_iter();
        let leaders: Vec<Slot> = told
            .filter(|(slot, status)| status.leader == Some(*slot))
            .map(|(slot, _)| slot)
            .collect();
        let (first, last) = (height, height);
        let call = Call::Supply(SupplyCall::Blocks { first, last });
        let answers = self.outside.ask(&leaders, &call, ASK);
        let lacks = |answer| matches!(answer, Answer::Unavailable(Unavailable::NotKnownHere { .. }));
        answers.into_iter().flatten().any(lacks)
    }

    /// Asks the one whose turn it is; where it cannot help, the next one's turn comes.
    pub fn ask(&mut self, call: SupplyCall) -> Option<Supply> {
        let peer = self.current()?.clone();
        let begun = self.outside.now();
        let answer = self.outside.ask(&[peer.slot], &Call::Supply(call), ASK).pop().flatten();
        let now = self.outside.now();
        match answer {
            Some(Answer::Supply(Supply::Later)) => {
                let since = *self.unready.get_or_insert(begun);
                if now.saturating_duration_since(since) >= TURN {
                    self.pass();
                }
                Some(Supply::Later)
            }
            Some(Answer::Supply(supply)) => {
                self.unready = None;
                self.came(now.saturating_duration_since(begun), supply.length());
                Some(supply)
            }
            other => {
                tracing::debug!(peer = peer.name, ?other, "it cannot help now");
                self.pass();
                None
            }
        }
    }

    /// Whoever sends little, and that slowly, could hold a node up for ever.
    fn came(&mut self, after: Duration, bytes: usize) {
        let (waited, came) = self.waited;
        self.waited = (waited.saturating_add(after), came.saturating_add(bytes));
        if self.waited.0 >= SLOW {
            if self.waited.1 < SLOW_BYTES {
                self.pass();
            }
            self.waited = (Duration::ZERO, 0);
        }
    }

    /// Blocks from `last` down to `first`, with their results, as far as whoever's turn it is has them; where it has
    /// none, the next one's turn comes.
    pub fn blocks(&mut self, first: Height, last: Height) -> Option<Vec<PastBlock>> {
        match self.ask(SupplyCall::Blocks { first, last })? {
            Supply::Blocks(blocks) if !blocks.is_empty() => Some(blocks),
            _ => {
                self.pass();
                None
            }
        }
    }

    /// The key of whoever's turn it is, and who gives the next answer.
    #[must_use]
    pub fn turn(&self) -> Option<PublicKey> {
        self.current().map(|peer| peer.key)
    }

    /// Whose turn it is; nobody's where all are left out.
    fn current(&self) -> Option<&Endpoint> {
        let from_here = self.peers.iter().cycle().skip(self.at).take(self.peers.len());
        let mut honest = from_here.filter(|peer| !self.left_out.contains(&peer.key));
        honest.next()
    }

    /// The next one's turn comes.
    pub fn pass(&mut self) {
        let current = self.current().map(|current| current.slot);
        let at = self.peers.iter().position(|peer| Some(peer.slot) == current);
        self.at = at.map_or(0, |at| at.saturating_add(1));
        self.unready = None;
        self.waited = (Duration::ZERO, 0);
    }

    /// How many can be asked still.
    #[must_use]
    pub fn honest(&self) -> usize {
        let honest = self.peers.iter().filter(|peer| !self.left_out.contains(&peer.key));
        honest.count()
    }

    /// `liar` has sent or signed what is false: it is not asked again.
    pub fn blame(&mut self, deceit: &Deceit, liar: PublicKey) {
        let node = self.name(&liar);
        tracing::error!(node, key = %liar, %deceit, "a node deceives: it is not asked again, another one is");
        self.left_out.insert(liar);
    }

    /// The image that `signer` offers is of no use here, which need not be its fault.
    pub fn leave_out(&mut self, signer: PublicKey, reason: &str) {
        let node = self.name(&signer);
        tracing::warn!(
            node,
            reason,
            "the snapshot of a node leads nowhere: it is not asked again, another one is"
        );
        self.left_out.insert(signer);
    }

    /// The node with that key.
    #[must_use]
    pub fn slot(&self, key: &PublicKey) -> Option<Slot> {
        let named = self.peers.iter().find(|peer| peer.key == *key);
        named.map(|peer| peer.slot)
    }

    fn name(&self, key: &PublicKey) -> &str {
        let named = self.peers.iter().find(|peer| peer.key == *key);
        named.map_or("a node that is no member any more", |peer| &peer.name)
    }

    /// Ends the connections.
    pub fn close(self) {
        self.outside.close();
    }
}
