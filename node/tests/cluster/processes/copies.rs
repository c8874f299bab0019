//! Checks of a stopped network's stores: they are equal record for record, and each verifies from the genesis.

use quipu_crypto::hash::Hash;
use quipu_ledger::store::Store;
use quipu_ledger::store::schema::{Family, decode_results_record};
use quipu_ledger::{codec, verify};

use super::Processes;

/// Asserts that blocks, results, state, history, index and replay-protection set are equal record for record.
/// Node-local data is not compared: votes, watermarks, and certificates stored outside the chain.
pub(crate) fn compare(network: &Processes) {
    let scratch = tempfile::tempdir().unwrap();
    let open = |node: usize| {
        let logs = scratch.path().join(node.to_string());
        std::fs::create_dir(&logs).unwrap();
        Store::open_read_only(&network.dir(node).join("data"), &logs).unwrap()
    };
    let first = open(0);
    for node in 1..network.count() {
        let other = open(node);
        assert_eq!(first.tip(), other.tip());
        let own = [Family::Meta, Family::Certificates];
        for family in Family::ALL.into_iter().filter(|family| !own.contains(family)) {
            let mut theirs = other.records(family).unwrap();
            let mut count = 0;
            for record in first.records(family).unwrap() {
                let own = record.unwrap();
                let theirs = theirs.next().map(Result::unwrap);
                assert_eq!(Some(as_told(family, own, theirs.as_ref())), theirs, "{family:?}");
                count += 1;
            }
            assert!(theirs.next().is_none(), "node {node} has more records in {family:?}");
            println!("node 1 = node {}: {count} records in {family:?}", node + 1);
        }
    }
}

type Record = (Box<[u8]>, Box<[u8]>);

/// Clears the state digest and root in `own` if they are missing in `theirs`. A node that joined by state sync lacks
/// them for some heights.
fn as_told(family: Family, own: Record, theirs: Option<&Record>) -> Record {
    let read = |record: &Record| decode_results_record(&record.1).unwrap();
    if family == Family::Results && theirs.is_some_and(|theirs| read(theirs).executed.state_digest == Hash::ZERO) {
        let mut results = read(&own);
        results.executed.state_digest = Hash::ZERO;
        results.executed.state_root = Hash::ZERO;
        return (own.0, codec::encode(&results).into());
    }
    own
}

/// Verifies each store independently against the genesis.
pub(crate) fn verify(network: &Processes) {
    for node in 0..network.count() {
        let block = network.genesis.block();
        let report = verify::run(&network.dir(node), &block, verify::VerifyOptions::default(), &mut |_| ()).unwrap();
        assert!(report.ok(), "copy of node {node}: {:?}", report.findings);
    }
}
