//! Generator of arbitrary Paxos messages. Most responses fit the receiver's last request, or it would just drop them.

use std::mem::discriminant;

use quipu_consensus::input::Entropy;
use quipu_consensus::message::{Message, Welcome};
use quipu_consensus::paxos_message::{HeartbeatReply, PaxosMessage, Promise, Suffix, SuffixRequest};
use quipu_consensus::simulator::any_engine_host::AnyHostMessage;
use quipu_consensus::simulator::block::SimulatedBlock;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::Liar;
use super::lying::Forgeable;

type Paxos = PaxosMessage<SimulatedBlock>;

/// The most blocks by which a forged chain extends its parent.
const FORGED_BLOCKS: u64 = 4;

impl Liar {
    /// Remembers a message from an honest node, in order to respond to it.
    pub fn overhear(&mut self, message: Paxos) {
        self.requests.retain(|old| discriminant(old) != discriminant(&message));
        self.requests.push(message);
    }

    /// Returns an arbitrary Paxos message.
    pub fn paxos_message(&mut self) -> Paxos {
        match self.random.below(12) {
            0 => Paxos::HeartbeatRequest { round: self.number() },
            1..=3 => Paxos::HeartbeatReply(self.heartbeat_reply()),
            4 => {
                let term = self.term();
                Paxos::Prepare(self.request(term))
            }
            5 | 6 => Paxos::Promise(self.promise()),
            7 => Paxos::SuffixRequest(SuffixRequest { target: self.id(), after: self.id() }),
            8 | 9 => Paxos::Suffix(self.suffix()),
            10 => Paxos::RelayedHello { origin: self.slot(), nonce: self.number() },
            _ => Paxos::RelayedWelcome { origin: self.slot(), responder: self.slot(), welcome: self.welcome() },
        }
    }

    /// Usually finds something in the remembered requests, and sometimes ignores them.
    fn requested<T>(&mut self, find: impl Fn(&Paxos) -> Option<T>) -> Option<T> {
        self.requests.iter().find_map(find).filter(|_| self.random.chance(900))
    }

    fn slot(&mut self) -> Slot {
        let number = if self.random.chance(700) { self.random.below(5) } else { self.random.bits() };
        Slot(u32::try_from(number % (1 << 32)).unwrap())
    }

    fn welcome(&mut self) -> Welcome {
        loop {
            if let Message::Welcome(welcome) = self.message() {
                return welcome;
            }
        }
    }

    /// Often the end of a chain that [`Self::suffix`] can supply, and otherwise any block.
    fn chain_end(&mut self, term: Term) -> BlockId {
        let parent = self.known[self.known.len().saturating_sub(1 + usize::from(self.random.chance(300)))].id;
        let chain = forged_chain(parent, term.max(parent.term));
        let end = chain[usize::try_from(self.random.below(FORGED_BLOCKS)).unwrap()].id;
        if self.random.chance(700) { end } else { self.id() }
    }

    fn heartbeat_reply(&mut self) -> HeartbeatReply {
        let round = self.requested(|request| match request {
            Paxos::HeartbeatRequest { round } => Some(*round),
            _ => None,
        });
        let term = self.term();
        HeartbeatReply {
            round: round.unwrap_or_else(|| self.number()),
            term,
            commit: self.chain_end(term),
            membership: Height(self.number()),
            leader: Some(self.slot()).filter(|_| self.random.chance(400)),
            leader_reach: Some(self.slot().get()).filter(|_| self.random.chance(700)),
            reach: self.slot().get(),
            is_active: self.random.chance(800),
            would_promise: self.random.chance(800),
            plans_takeover: self.random.chance(200),
            is_link_busy: self.random.chance(200),
        }
    }

    fn promise(&mut self) -> Promise {
        let ballot = self.requested(|request| match request {
            Paxos::Prepare(request) => Some(request.term),
            _ => None,
        });
        let ballot = ballot.unwrap_or_else(|| self.term());
        let tip = self.chain_end(Term(ballot.get().saturating_sub(1)));
        Promise { ballot, accepted_round: if self.random.chance(700) { tip.term } else { self.term() }, tip }
    }

    fn suffix(&mut self) -> Suffix<SimulatedBlock> {
        let request = self.requested(|request| match request {
            Paxos::SuffixRequest(request) => Some(*request),
            _ => None,
        });
        let target = request.map_or_else(|| self.id(), |request| request.target);
        let supplies = |parent: &SimulatedBlock| {
            let mut chain = forged_chain(parent.id, target.term);
            chain.truncate(chain.iter().position(|block| block.id == target)? + 1);
            Some((parent.id, chain))
        };
        let fitting = self.known.iter().rev().take(8).find_map(supplies);
        let (previous, blocks) = fitting.filter(|_| self.random.chance(700)).unwrap_or_else(|| self.blocks());
        Suffix {
            target,
            end: Some(Height(self.number())).filter(|_| self.random.chance(900)),
            previous,
            blocks,
            commit: self.id(),
        }
    }
}

fn forged_chain(mut parent: BlockId, term: Term) -> Vec<SimulatedBlock> {
    let next = |_| {
        let block = SimulatedBlock::child(parent, term, 50, 0);
        parent = block.id;
        block
    };
    (0..FORGED_BLOCKS).map(next).collect()
}

impl Forgeable for AnyHostMessage {
    fn opened(&self) -> Self {
        self.clone()
    }

    /// As with [`Liar::message_of_a_member`], there are no blocks, and no claim that an existing block is committed.
    fn lie(liar: &mut Liar) -> Self {
        if liar.random.chance(300) {
            return liar.message_of_a_member().into();
        }
        let mut message = liar.paxos_message();
        match &mut message {
            Paxos::HeartbeatReply(reply) => reply.commit.hash = Hash::from_bytes([9; 32]),
            Paxos::Suffix(suffix) => {
                suffix.blocks = Vec::new();
                suffix.commit = BlockId::default();
            }
            _ => {}
        }
        Self::Paxos(message)
    }
}
