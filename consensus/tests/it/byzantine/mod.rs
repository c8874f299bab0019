//! Generator of arbitrary peer messages. Every field is sampled from values that break arithmetic: zero, small and
//! maximal.

// A test's module, of which each target uses its part.
#![allow(dead_code, unreachable_pub, clippy::arithmetic_side_effects, clippy::indexing_slicing, clippy::unwrap_used)]

pub mod lying;
pub mod paxos;

use quipu_consensus::block::Configuration;
use quipu_consensus::input::Entropy;
use quipu_consensus::message::{
    Append, AppendAck, AppendRejection, ExecutionReport, Hello, Message, RepairRequest, RepairResponse, TimeoutNow,
    VoteRequest, VoteResponse, VoteSignature, Watermark, Welcome,
};
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_consensus::simulator::block::SimulatedBlock;
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Incarnation, Slot, Term};

/// Generates the messages of a Byzantine peer. Half of the block ids refer to blocks that exist.
pub struct Liar {
    /// Its own random source.
    pub random: SimRng,
    /// The chain that it knows of.
    pub known: Vec<SimulatedBlock>,
    /// The nonce of the last hello that it received.
    pub nonce: u64,
    /// The last Paxos request of each kind that it received, so that its responses can fit them.
    requests: Vec<PaxosMessage<SimulatedBlock>>,
}

impl Liar {
    /// One that knows of block 0 only.
    pub fn new(seed: u64) -> Self {
        Self { random: SimRng::new(seed), known: vec![SimulatedBlock::genesis()], nonce: 0, requests: Vec::new() }
    }

    fn number(&mut self) -> u64 {
        match self.random.below(8) {
            0 => 0,
            1 => u64::MAX,
            2 => u64::MAX.saturating_sub(self.random.below(3)),
            3 => self.random.bits(),
            _ => self.random.below(12),
        }
    }

    /// Usually a plausible term, otherwise one so large that accepting it would prevent all further elections.
    fn term(&mut self) -> Term {
        if self.random.chance(900) { Term(self.random.below(8)) } else { Term(self.number()) }
    }

    fn block(&mut self) -> SimulatedBlock {
        let place = self.random.below(u64::try_from(self.known.len()).unwrap_or(0));
        let known = usize::try_from(place).ok().and_then(|place| self.known.get(place)).cloned();
        let mut block = known.unwrap_or_else(SimulatedBlock::genesis);
        match self.random.below(6) {
            0 => block.id.height = Height(self.number()),
            1 => block.id.term = Term(self.number()),
            2 => block.id.hash = Hash::from_bytes([7; 32]),
            3 => block.size = self.number(),
            _ => {}
        }
        block
    }

    fn id(&mut self) -> BlockId {
        self.block().id
    }

    fn blocks(&mut self) -> (BlockId, Vec<SimulatedBlock>) {
        let parent = self.block().id;
        let mut blocks = Vec::new();
        let mut last = parent;
        for _ in 0..self.random.below(4) {
            let term = self.term().max(last.term);
            let fitting = SimulatedBlock::child(last, term, 50, self.random.below(3));
            let block = if self.random.chance(850) { fitting } else { self.block() };
            last = block.id;
            blocks.push(block);
        }
        (parent, blocks)
    }

    fn request(&mut self, term: Term) -> VoteRequest {
        let round = self.number();
        let last = self.id();
        let membership = Height(self.number());
        VoteRequest { term, round, last, membership, transfer: self.random.chance(300) }
    }

    fn answer(&mut self, term: Term) -> VoteResponse {
        let round = self.random.below(20);
        let granted = self.random.chance(700);
        let last = self.id();
        VoteResponse { term, round, granted, last, signature: VoteSignature::default() }
    }

    /// Returns an arbitrary message.
    pub fn message(&mut self) -> Message<SimulatedBlock> {
        let term = self.term();
        match self.random.below(12) {
            0 | 1 => {
                let (previous, blocks) = self.blocks();
                let commit = self.id();
                let read_token = self.number();
                Message::Append(Append { term, previous, blocks, commit, read_token, sign_at: Height(self.number()) })
            }
            2 => {
                let upto = self.id();
                let read_token = self.number();
                Message::Accepted(AppendAck { term, upto, executed: ExecutionReport::default(), read_token })
            }
            3 => Message::Rejected(AppendRejection {
                term,
                previous: Height(self.number()),
                conflict_term: Term(self.number()),
                conflict_first: Height(self.number()),
                tip: self.id(),
                read_token: self.number(),
            }),
            4 => Message::PreVote(self.request(term)),
            5 => Message::RequestVote(self.request(term)),
            6 => Message::PreVoteAnswer(self.answer(term)),
            7 => Message::VoteAnswer(self.answer(term)),
            8 => {
                let start = self.number();
                let tip = self.id();
                let accepted = self.id();
                if self.random.chance(500) {
                    Message::Hello(Hello {
                        incarnation: Incarnation::default(),
                        nonce: self.number(),
                        start,
                        claimed: self.random.chance(500),
                        term,
                        tip,
                    })
                } else {
                    let remembered =
                        Watermark { start: self.number(), vote: self.term(), accepted, accepted_in: self.term() };
                    Message::Welcome(Welcome {
                        nonce: self.nonce,
                        term,
                        tip,
                        takes_part: self.random.chance(500),
                        remembered,
                        membership: (Height(self.number()), Configuration::default()),
                    })
                }
            }
            9 => {
                let height = Height(self.number());
                let hash = self.id().hash;
                Message::Want(RepairRequest { height, hash })
            }
            10 => {
                let height = Height(self.number());
                let hash = self.id().hash;
                let block = Some(self.block());
                Message::Found(RepairResponse { height, hash, block })
            }
            _ => Message::TimeoutNow(TimeoutNow { term, target: Slot(1) }),
        }
    }

    /// Returns a repair response with the wrong block.
    pub fn false_block(&self, RepairRequest { height, hash }: RepairRequest) -> Message<SimulatedBlock> {
        let below = height.previous().and_then(|below| usize::try_from(below.get()).ok());
        let parent = below.and_then(|below| self.known.get(below));
        let block = parent.map(|parent| SimulatedBlock::child(parent.id, parent.id.term, 50, u64::MAX));
        Message::Found(RepairResponse { height, hash, block })
    }

    /// Returns a reply to a hello that is plausible, except that the remembered start number is close to `u64::MAX`.
    pub fn false_start(&mut self) -> Message<SimulatedBlock> {
        let remembered = Watermark { start: u64::MAX.saturating_sub(self.random.below(2)), ..Watermark::default() };
        Message::Welcome(Welcome {
            nonce: self.nonce,
            term: Term::ZERO,
            tip: SimulatedBlock::genesis().id,
            takes_part: true,
            remembered,
            membership: (Height::ZERO, Configuration::default()),
        })
    }

    /// Returns a message that a crash-tolerant engine must survive. That excludes blocks, commits, acknowledgements and
    /// granted votes, which it has to trust.
    pub fn message_of_a_member(&mut self) -> Message<SimulatedBlock> {
        loop {
            match self.message() {
                Message::Append(append) => {
                    return Message::Append(Append { blocks: Vec::new(), commit: BlockId::default(), ..append });
                }
                Message::VoteAnswer(answer) => {
                    return Message::VoteAnswer(VoteResponse { granted: false, ..answer });
                }
                Message::Accepted(_) => {}
                other => return other,
            }
        }
    }
}
