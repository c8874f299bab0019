//! Measures what a receipt costs on a long chain: the first one, which reads all headers, and those after it.
//!
//! Not a test: prints numbers. `cargo bench -p quipu-ledger --bench receipts -- BLOCKS`.
#![cfg(feature = "store")]
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    clippy::print_stdout
)]

#[path = "../tests/it/chain.rs"]
mod chain;
#[path = "../tests/it/network/mod.rs"]
mod network;

use std::time::Instant;

use chain::{Chain, by};
use quipu_ledger::prover::ReceiptOptions;
use quipu_ledger::receipt::VerifyPolicy;

fn main() {
    let mut numbers = std::env::args().filter_map(|word| word.parse::<u64>().ok());
    let blocks = numbers.next().unwrap_or(10_000);
    let mut chain = Chain::founded(1);
    let ids = [1, 2, 3].map(|third| {
        let id = chain.put(&by(&[0, 1]));
        while chain.tip.id().height.get() < blocks * third / 3 {
            chain.idle();
        }
        id
    });
    chain.put(&by(&[0, 1]));
    for round in ["first", "second", "third"] {
        for id in ids {
            let begun = Instant::now();
            let receipt = chain.reaching(
                id,
                ReceiptOptions {
                    newest: true,
                    since: None,
                },
            );
            let made = begun.elapsed();
            let (begun, bytes) = (Instant::now(), receipt.encode().len());
            receipt.verify(&chain.genesis, &VerifyPolicy::default()).unwrap();
            println!(
                "{blocks} blocks, {round}: made in {made:?}, {bytes} bytes, verified in {:?}",
                begun.elapsed()
            );
        }
    }
}
