//! Fixture: an executed chain of three nodes, with every block certified, that spans more than the replay-protection
//! window.

use quipu_crypto::id::{Height, Incarnation, Slot, Term, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_fixtures::fixture::{body_of, certificate, small_store, vote};
use quipu_fixtures::generated::names::put_bytes;
use quipu_genesis::{NodeFile, ceremony, development};
use quipu_ledger::block::{BFT_HEADER_VERSION, Block, Body, Header, Items};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::{Executor, LogChange, Store};
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::vote::SignatureEntry;
use tempfile::TempDir;

use crate::network::tests::key;

/// The last block. The two headers below it have the same execution commitment.
pub(crate) const LAST: Height = Height(101);
/// The founders. A BFT chain has a fourth.
const NODES: [u32; 3] = [1, 2, 3];
/// The key of the member who writes.
pub(crate) const WRITER: u32 = 100;

/// The chain, and a store that holds it.
pub(crate) struct Chain {
    pub(crate) blocks: Vec<Block>,
    /// A store with the whole chain.
    pub(crate) store: Store,
    _dir: TempDir,
}

impl Chain {
    pub(crate) fn new() -> Self {
        Self::build(false, true)
    }

    /// A chain that has halted under load, so that no header names the results of its last three blocks.
    pub(crate) fn halted(is_bft: bool) -> Self {
        Self::build(is_bft, false)
    }

    fn build(is_bft: bool, is_idle: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let genesis = genesis(is_bft);
        let store = store(&dir.path().join("data"), &genesis);
        let mut tip = ChainTip::genesis(&genesis).unwrap();
        let mut executor = Executor::open(&store).unwrap();
        // Some 25 blocks are remembered.
        let step = tip.membership().parameters.latest_expiry(TimeMs::ZERO).get() / 25;
        let mut blocks = vec![genesis];
        while tip.id().height < LAST {
            let height = tip.id().height.next();
            let term = Term(1);
            let time = tip.header().time.plus(step);
            let (items, executed) = match height {
                Height(1) => (Items::Votes(votes(&tip)), tip.header().executed),
                // An idle leader names what came of the last transactions.
                LAST if is_idle => (Items::Transactions(Vec::new()), executor.executed()),
                // Else not with every block.
                _ if height.get().is_multiple_of(3) => {
                    (Items::Transactions(vec![put(&tip, time)]), executor.executed())
                }
                _ => (Items::Transactions(vec![put(&tip, time)]), tip.header().executed),
            };
            let certificate = None;
            let body = Body { items, certificate };
            let header = tip.next(term, time, Slot(NODES[0]), executed, &body);
            let block = rules::seal(header, body, &key(NODES[0])).unwrap();
            tip = tip.check(&block).unwrap();
            let kept = [LogChange::Append(block.clone()), LogChange::Certify(certificate_of(block.header()))];
            store.write_log(&kept, false).unwrap();
            executor.execute(&block).unwrap();
            blocks.push(block);
        }
        drop(executor);
        Self { blocks, store, _dir: dir }
    }

    /// Creates the store of a node that has the blocks up to `last`.
    pub(crate) fn begun(&self, data: &std::path::Path, last: Height) -> Store {
        let store = store(data, &self.blocks[0]);
        let mut executor = Executor::open(&store).unwrap();
        for block in self.blocks[1..].iter().take_while(|block| block.header().height <= last) {
            store.write_log(&[LogChange::Append(block.clone())], true).unwrap();
            executor.execute(block).unwrap();
        }
        drop(executor);
        store
    }
}

fn genesis(is_bft: bool) -> Block {
    let nodes = NODES.into_iter().chain(is_bft.then_some(4)).map(|number| NodeFile {
        name: format!("node{number}"),
        key: key(number).public(),
        incarnation: Incarnation([u8::try_from(number).unwrap(); 16]),
        address: format!("127.0.0.1:{}", 7000 + number),
    });
    let time = TimeMs(1_700_000_000_000);
    let administrator = SecretKey::from_seed([200; 32]);
    let nodes = Vec::from_iter(nodes);
    let mut document = development::genesis("test", time, &nodes, &administrator, key(WRITER).public()).unwrap();
    if is_bft {
        document.format = BFT_HEADER_VERSION;
        document.approvals.clear();
        ceremony::sign(&mut document, development::ORGANISATION, &administrator).unwrap();
    }
    ceremony::require_complete(&document).unwrap().block()
}

fn store(data: &std::path::Path, genesis: &Block) -> Store {
    Store::create_with(data, genesis.header().network, genesis, Incarnation([9; 16]), &small_store()).unwrap()
}

fn votes(tip: &ChainTip) -> Vec<SignatureEntry> {
    quorum(tip.header()).map(|number| vote(tip, Term(1), Slot(NODES[0]), Slot(number), &key(number))).collect()
}

fn quorum(header: &Header) -> impl Iterator<Item = u32> + use<> {
    NODES.into_iter().take(if header.is_bft() { 3 } else { 2 })
}

fn put(tip: &ChainTip, time: TimeMs) -> SignedTransaction {
    let height = tip.id().height.get();
    let put = put_bytes(development::NAMESPACE, format!("key{}", height % 50).as_bytes(), &[7; 200]);
    let mut body = body_of(&key(WRITER), tip.network(), time.plus(10_000), vec![put]);
    body.nonce[..8].copy_from_slice(&height.to_le_bytes());
    SignedTransaction::sign(body, &key(WRITER)).unwrap()
}

fn certificate_of(header: &Header) -> Certificate {
    let signers = Vec::from_iter(quorum(header).map(|number| (number, false, key(number))));
    certificate(header, header.term, &signers)
}
