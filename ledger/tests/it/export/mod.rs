//! Tests of chain exports: writing, reading and verifying.

mod format;
use crate::fixture;
mod proof;

use std::sync::OnceLock;

use fixture::*;
use quipu_crypto::id::Term;
use quipu_ledger::block::Block;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::export::{EXPORT_TITLE, ExportWriter};
use quipu_ledger::rules::ChainTip;

/// A chain with a block of each kind but a change, and a certificate of its third one.
fn few() -> &'static (Vec<Block>, Certificate) {
    static FEW: OnceLock<(Vec<Block>, Certificate)> = OnceLock::new();
    FEW.get_or_init(|| {
        let genesis = genesis(1, membership(3));
        let mut tip = ChainTip::genesis(&genesis).unwrap();
        let mut blocks = vec![genesis];
        for height in 1..=3 {
            let expires_at = START.plus(50_000);
            let transaction = transaction(tip.network(), 0, height, expires_at, vec![put("default", "k", "v")]);
            let block = match height {
                1 => opening(&tip, Term(1), 0, &[0, 2]),
                _ => next(&tip, transactions_of(vec![transaction])),
            };
            tip = tip.check(&block).unwrap();
            blocks.push(block);
        }
        let certified = blocks[2].header();
        let certificate = certificate(certified, certified.term, &by(&[0, 1]));
        (blocks, certificate)
    })
}

type Piece<'p> = (&'p Block, Option<&'p Certificate>);

#[allow(single_use_lifetimes, reason = "none can be left out there")]
fn write<'p>(pieces: impl IntoIterator<Item = Piece<'p>>) -> Vec<u8> {
    let mut writer = ExportWriter::begin(Vec::new()).unwrap();
    for (block, certificate) in pieces {
        writer.put(block, certificate).unwrap();
    }
    writer.end().unwrap()
}

/// An export of [`few`].
fn sound() -> Vec<u8> {
    let (blocks, certificate) = few();
    write([(&blocks[0], None), (&blocks[1], None), (&blocks[2], Some(certificate)), (&blocks[3], None)])
}

/// Where each record begins, and where the last one ends.
fn records(bytes: &[u8]) -> Vec<usize> {
    let mut begins = vec![EXPORT_TITLE.len()];
    while let Some(at) = begins.last().copied().filter(|at| *at < bytes.len()) {
        let (length, rest) = postcard::take_from_bytes::<u32>(&bytes[at..]).unwrap();
        begins.push(bytes.len() - rest.len() + usize::try_from(length).unwrap());
    }
    begins
}
