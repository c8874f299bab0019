//! Typed reads and the block reader, against nodes that are slow, busy or wrong.

use quipu_client::{Lookup, ReadError};
use quipu_ledger::block::Block;

use super::*;
use crate::sync::peer_set::tests::chain::{Chain, LAST};

fn requested(request: &RequestBody) -> usize {
    let RequestBody::Block { height: Some(height) } = request else { panic!("unexpected request {request:?}") };
    height.get().try_into().unwrap()
}

fn response(block: Option<&Block>) -> ResponseBody {
    ResponseBody::Block {
        block: block.map(|block| block.encode().into()),
        outcomes: vec![Outcome::Applied; block.map_or(0, |block| block.transactions().len())],
        height: LAST,
    }
}

#[tokio::test]
async fn blocks_arrive_in_order_although_the_node_answers_out_of_order_and_is_busy() {
    let blocks = Chain::new().blocks;
    let refused = parking_lot::Mutex::new(BTreeSet::new());
    let expected = Vec::from_iter(blocks[1..].iter().map(Block::hash));
    let answer = move |request| match requested(&request) {
        height if height % 3 == 0 && refused.lock().insert(height) => {
            (Duration::ZERO, ResponseBody::Unavailable(Unavailable::Busy))
        }
        height if height % 10 == 1 => (Duration::from_millis(20), response(blocks.get(height))),
        height => (Duration::ZERO, response(blocks.get(height))),
    };
    let node = node(1, Arc::new(Answering(answer)));
    let reader = client(&[&node]).reader(LONG).node(Slot(1));

    let mut stream = reader.blocks(Height(1)..=LAST);
    let mut hashes = Vec::new();
    while let Some(recorded) = stream.next().await {
        hashes.push(recorded.unwrap().block().hash());
    }
    assert_eq!(hashes, expected);
}

#[tokio::test]
async fn each_wrong_block_is_an_error_at_its_own_height() {
    let blocks = Chain::new().blocks;
    let misplaced = blocks[5].encode();
    let node = answering(1, move |request| match requested(&request) {
        1 => response(blocks.get(5)),
        2 => ResponseBody::Block {
            block: Some(blocks[2].encode().into()),
            outcomes: vec![Outcome::Applied; 999],
            height: LAST,
        },
        3 => response(None),
        _ => ResponseBody::Pending,
    });
    let reader = client(&[&node]).reader(LONG).node(Slot(1));

    let mut stream = reader.blocks(Height(1)..=Height(4));
    let mut error = async || stream.next().await.unwrap().unwrap_err();
    let moved = error().await.to_string();
    assert_eq!(moved, "the node sent an invalid block 1: it has the height 5");
    assert!(matches!(error().await, ReadError::InvalidBlock { height: Height(2), .. }));
    assert!(matches!(error().await, ReadError::NotExecuted { wanted: Height(3), .. }));
    assert_eq!(error().await, ReadError::Mismatch);
    let unchecked = reader.encoded_blocks(Height(1)..=Height(1)).next().await;
    assert_eq!(unchecked, Some(Ok(misplaced)));
}

#[tokio::test]
async fn a_reader_of_one_node_does_not_fail_over() {
    let genesis = Chain::new().blocks.remove(0);
    let busy = answering(1, |_| ResponseBody::Unavailable(Unavailable::Busy));
    let sound = answering(2, move |_| response(Some(&genesis)));
    let client = client(&[&busy, &sound]);
    connect(&client, &busy).await;

    let pinned = client.reader(Duration::from_millis(500)).node(Slot(1));
    let given_up = pinned.blocks(Height::ZERO..=Height::ZERO).next().await;
    assert_eq!(given_up.unwrap().unwrap_err(), Unavailable::Busy.into());
    client.reader(LONG).block(Height::ZERO).await.unwrap();
}

#[tokio::test]
async fn a_lookup_refuses_the_status_of_another_transaction() {
    let [id, other] = [1, 2].map(|byte| TransactionId(Hash::from_bytes([byte; 32])));
    let status = TransactionStatus { id, version: Version::default(), outcome: Outcome::Applied, block: Hash::ZERO };
    let node = answering(1, move |_| ResponseBody::Executed(status));
    let reader = client(&[&node]).reader(LONG);

    assert_eq!(reader.lookup(id, None).await, Ok(Lookup::Executed(status)));
    assert_eq!(reader.lookup(other, None).await, Err(ReadError::Mismatch));
}
