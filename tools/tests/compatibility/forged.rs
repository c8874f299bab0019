//! The only voter of the level 1 fixture counts a refused transaction as applied, and signs the result. `quipu verify`
//! and `verify.py` must name that transaction. The ledger's own tests also forge the state.

use std::fs::File;

use quipu_crypto::id::{Height, Incarnation};
use quipu_ledger::block::{Block, Body, ExecutionCommitment, Items};
use quipu_ledger::export::ExportReader;
use quipu_ledger::result::{self, Outcome};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::{Executor, LogChange, Store};

use crate::fixture::Fixture;
use crate::json::parse_lines;
use crate::run::web::python_is_there;
use crate::run::{number, text};

/// Writes a store with the chain up to `height`, and a further block that counts all of that block as applied.
fn forge(fixture: &Fixture, height: Height, dir: &str) {
    let export = ExportReader::begin(File::open(fixture.path("chain.export")).unwrap()).unwrap();
    let mut blocks = export.map(|block| block.unwrap().open().unwrap());
    let genesis = blocks.next().unwrap();
    let network = genesis.header().network;
    let store = Store::create(&fixture.path(dir), network, &genesis, Incarnation::default()).unwrap();
    let mut executor = Executor::open(&store).unwrap();
    let mut tip = ChainTip::genesis(&genesis).unwrap();
    let append = |block: &Block| store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
    let mut forged = executor.executed();
    for block in blocks.take_while(|block| block.header().height <= height) {
        tip = tip.extend(&block).unwrap();
        append(&block);
        let before = executor.executed().results_chain;
        let mut done = executor.execute(&block).unwrap();
        for result in &mut done.results {
            result.outcome = Outcome::Applied;
        }
        forged = ExecutionCommitment { results_chain: result::results_chain(&before, &done.results), ..done.executed };
    }
    let body = Body { items: Items::Transactions(Vec::new()), certificate: None };
    let last = tip.header();
    let header = tip.next(last.term, last.time, last.proposer, forged, &body);
    let key = fixture.secret_key("stopped/node1/node.key");
    let block = rules::seal(header, body, &key).unwrap();
    append(&block);
    // An export ends at the last block that the store knows to be committed.
    executor.execute(&block).unwrap();
    store.flush().unwrap();
}

test_fixtures!(
    both_programs_name_the_transaction_in_a_store_and_in_its_export,
    quick: [level_1_format_2],
    full: [level_1_format_1]
);

fn both_programs_name_the_transaction_in_a_store_and_in_its_export(fixture: &Fixture) {
    let refusals = parse_lines(&fixture.read_text("refusals.ndjson"));
    let refusals = refusals.as_array().unwrap();
    assert_eq!(refusals.len(), 5);
    for refusal in quipu_testkit::sample(refusals, 5) {
        let id = text(&refusal["id"]);
        let detail = text(&refusal["detail"]);
        let store = format!("{id}.store");
        let export = format!("{id}.export");
        forge(fixture, Height(number(&refusal["height"])), &store);
        fixture.ok(&format!("export {store} --out {export}"));
        let verify = |copy: &String| fixture.run(&format!("verify {copy} --genesis genesis.toml")).expect(3).out;
        let mut reports = vec![verify(&store), verify(&export)];
        reports.extend(python_is_there().then(|| fixture.verify_py(&["export", &export]).expect(3).err));
        for report in reports {
            let (_, named) = report.split_once("rule was broken: ").unwrap_or_else(|| panic!("{report}"));
            assert!(named.contains(&id) && named.contains(&detail), "{report}");
        }
    }
}
