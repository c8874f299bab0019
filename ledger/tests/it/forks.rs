//! Comparison of two chains of one network: where they diverge, and which nodes that proves to have equivocated.

use quipu_crypto::id::{Height, Slot, Term};
use quipu_ledger::block::Block;
use quipu_ledger::evidence::{Evidence, VerifiedEvidence};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::store::{LogChange, Store};
use quipu_ledger::verify::{self, AuditFinding, BlockSource, Comparison, Level, OpenedCopy, RawBlock, VerifyReport};

use crate::fixture::filled::{CERTIFIED, EXECUTED, TIP};
use crate::fixture::raw::{at_level, copy_of, original};
use crate::fixture::*;

/// A chain in memory.
#[derive(Clone)]
struct Held {
    tip: ChainTip,
    blocks: Vec<Block>,
    /// Heights and signers of certificates.
    certified: Vec<(Height, Vec<u32>)>,
}

impl Held {
    fn new() -> Self {
        Self::of(genesis(1, membership(3)))
    }

    fn of(genesis: Block) -> Self {
        Self { tip: ChainTip::genesis(&genesis).unwrap(), blocks: vec![genesis], certified: Vec::new() }
    }

    /// With another block; what it holds depends on `number`.
    fn grown(mut self, number: u64) -> Self {
        let expires_at = self.tip.header().time.plus(30_000);
        let operation = put("default", "key", &number.to_string());
        let transaction = transaction(self.tip.network(), 0, number, expires_at, vec![operation]);
        let block = next(&self.tip, transactions_of(vec![transaction]));
        self.push(block);
        self
    }

    fn opened(mut self, term: u64, candidate: u32, voters: &[u32]) -> Self {
        let block = opening(&self.tip, Term(term), candidate, voters);
        self.push(block);
        self
    }

    fn push(&mut self, block: Block) {
        self.tip = self.tip.check(&block).unwrap();
        self.blocks.push(block);
    }

    fn certified(mut self, signers: &[u32]) -> Self {
        self.certified.push((self.tip.id().height, signers.to_vec()));
        self
    }

    /// Compares it with another chain; gives the verdict on that one as well.
    fn against(&self, theirs: &Self) -> (VerifyReport, Comparison) {
        let options = at_level(Level::Headers);
        let mut ours = self.clone();
        let mut theirs = theirs.clone();
        verify::compare(&mut ours, &mut theirs, &self.blocks[0], options, &mut |_| {}).unwrap()
    }
}

impl BlockSource for Held {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, AuditFinding> {
        let Some(block) = self.blocks.get(usize::try_from(height.get()).unwrap()) else {
            return Ok(None);
        };
        let certified = self.certified.iter().find(|(certified, _)| *certified == height);
        let certificate = certified.map(|(_, slots)| certificate(block.header(), block.header().term, &by(slots)));
        Ok(Some(RawBlock {
            header: block.header_bytes().to_vec(),
            signature: block.signature().copied(),
            body: Some(block.body_bytes().to_vec()),
            certificate,
            ..RawBlock::default()
        }))
    }

    fn count(&self) -> u64 {
        self.blocks.len() as u64
    }
}

/// Who is proven to have lied, and how, to someone who has the genesis and the evidence alone.
fn liars(comparison: &Comparison) -> Vec<(Slot, &'static str)> {
    let genesis = genesis(1, membership(3));
    let prove = |lie| {
        let (evidence, guilty): (Evidence, VerifiedEvidence) = verify::prove(lie, &genesis, None)?;
        let read = Evidence::decode(&evidence.encode()).unwrap();
        assert_eq!(read.verify(&genesis), Ok(guilty.clone()));
        Some((guilty.slot, guilty.said.code()))
    };
    comparison.lies.iter().filter_map(prove).collect()
}

/// Heights of the last common block, and of the first ones that only one has.
fn places(comparison: &Comparison) -> [Option<u64>; 3] {
    let first = |side: &Option<verify::DivergentBlock>| side.as_ref().map(|first| first.id.height.get());
    let common = comparison.common.map(Height::get);
    [common, first(&comparison.ours), first(&comparison.theirs)]
}

#[test]
fn one_chain_may_be_the_beginning_of_the_other() {
    let short = Held::new().opened(1, 0, &[0, 1]).grown(1);
    let long = short.clone().grown(2).grown(3);
    let (report, same) = short.against(&short);
    assert_eq!((report.findings, places(&same)), (vec![], [Some(2), None, None]));
    let (report, shorter) = short.against(&long);
    assert_eq!((report.height, places(&shorter)), (Height(4), [Some(2), None, Some(3)]));
    let (_, longer) = long.against(&short);
    assert_eq!(places(&longer), [Some(2), Some(3), None]);
    assert!([same, shorter, longer].iter().all(|found| !found.is_fork() && found.lies.is_empty()));
}

#[test]
fn a_chain_of_another_network_is_no_second_history_of_this_one() {
    let ours = Held::new().opened(1, 0, &[0, 1]);
    let (report, fork) = ours.against(&Held::of(genesis(3, taken_over())));
    assert_eq!(report.findings[0].kind, "other_network");
    let mut sound = report.clone();
    sound.committed = Height(1);
    assert_eq!((fork.common, fork.conflict(&sound, &report)), (None, None));
}

#[test]
fn a_leader_who_wrote_two_histories_is_named_with_evidence() {
    let common = Held::new().opened(1, 0, &[0, 1]).grown(1);
    let ours = common.clone().grown(2).grown(3);
    let theirs = common.grown(4).grown(5);
    let (report, fork) = ours.against(&theirs);
    assert_eq!((report.findings, places(&fork)), (vec![], [Some(2), Some(3), Some(3)]));
    assert_eq!(liars(&fork), [(Slot(0), "two_blocks")]);
}

#[test]
fn a_new_leader_may_write_what_was_never_final_anew() {
    let common = Held::new().opened(1, 0, &[0, 1]).grown(1);
    let left = common.clone().grown(2).grown(3);
    let chain = common.opened(2, 1, &[1, 2]).grown(4).certified(&[1, 2]);
    let (report, fork) = left.against(&chain);
    assert_eq!((fork.is_fork(), liars(&fork)), (true, vec![]));
    assert_eq!(fork.ours.unwrap().id.term, Term(1));
    assert_eq!((fork.theirs.unwrap().id.term, fork.theirs.unwrap().proposer), (Term(2), Slot(1)));
    let of_left = |certified| VerifyReport { certified, ..left.against(&left).0 };
    assert_eq!(fork.conflict(&of_left(None), &report), None);
    // Were it final as well, one of the two histories would be false.
    let conflict = fork.conflict(&of_left(Some(Height(4))), &report).unwrap();
    assert_eq!((conflict.kind, conflict.height()), ("fork", Some(Height(3))));
}

#[test]
fn voters_who_elected_two_leaders_are_named() {
    let common = Held::new().opened(1, 0, &[0, 1]).grown(1);
    // Neither leader has written two blocks; node 2 has voted for both.
    let ours = common.clone().opened(2, 0, &[0, 2]).grown(2);
    let theirs = common.grown(3).opened(2, 1, &[1, 2]).grown(4);
    let (_, fork) = ours.against(&theirs);
    assert_eq!(liars(&fork), [(Slot(2), "two_votes")]);
}

#[test]
fn voters_who_certified_both_are_named() {
    let common = Held::new().opened(1, 0, &[0, 1]).grown(1);
    let ours = common.clone().grown(2).certified(&[0, 1]);
    let theirs = common.grown(3).certified(&[1, 2]);
    let (_, fork) = ours.against(&theirs);
    assert_eq!(liars(&fork), [(Slot(1), "two_stored"), (Slot(0), "two_blocks")]);
}

/// The author of a chain can put a certificate in every block, and comparing each pair takes time.
#[test]
fn certificates_all_along_a_fork_are_not_all_kept() {
    let common = Held::new().opened(1, 0, &[0, 1]);
    let long = |first: u64| {
        let grow = |held: Held, number| held.grown(first + number).certified(&[0, 1]);
        (0..300).fold(common.clone(), grow)
    };
    let (_, fork) = long(0).against(&long(1000));
    assert!((2..300).contains(&fork.lies.len()), "{}", fork.lies.len());
    assert!(liars(&fork).contains(&(Slot(1), "two_stored")));
}

#[test]
fn a_node_is_not_accused_of_a_block_that_it_did_not_sign() {
    let common = Held::new().opened(1, 0, &[0, 1]).grown(1);
    let ours = common.clone().grown(2);
    let mut theirs = common.grown(3);
    let last = theirs.blocks.pop().unwrap();
    let forged = key(99).sign(&last.hash());
    theirs.blocks.push(Block::new(last.header().clone(), Some(forged), last.body().clone()).unwrap());
    let (report, fork) = ours.against(&theirs);
    assert_eq!(report.findings[0].kind, "wrong_signature");
    assert_eq!((fork.is_fork(), liars(&fork)), (true, vec![]));
}

#[test]
fn copies_on_disk_are_compared_and_say_what_is_final() {
    let dir = copy_of(original().0.path());
    let store = Store::open(dir.path()).unwrap();
    store.write_log(&[LogChange::Truncate { from: TIP }], true).unwrap();
    drop(store);
    let ours = OpenedCopy::open(original().0.path());
    let theirs = OpenedCopy::open(dir.path());
    let ours = ours.unwrap().unwrap();
    let theirs = theirs.unwrap().unwrap();
    let options = at_level(Level::Headers);
    let [mut one, mut other] = [&ours, &theirs].map(|copy| copy.blocks(Level::Headers).unwrap());
    let genesis = &original().1.genesis;
    let (report, longer) = verify::compare(&mut one, &mut other, genesis, options, &mut |_| {}).unwrap();
    assert_eq!(report.findings, vec![]);
    assert_eq!((report.certified, report.committed), (Some(CERTIFIED), EXECUTED));
    let below = TIP.previous().unwrap();
    assert_eq!(places(&longer), [Some(below.get()), Some(TIP.get()), None]);
}
