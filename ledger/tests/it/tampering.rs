//! Every kind of stored record changed, removed, swapped and added: verification detects it and reports its location.

use fixture::filled::{CERTIFIED, EXECUTED, SECOND_OPENING, TIP};
use fixture::raw::{RETIRED, Raw, key, original, place};
use fixture::*;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, Incarnation, Slot, Term};
use quipu_ledger::block::{Block, ExecutionCommitment, Items};
use quipu_ledger::codec;
use quipu_ledger::operation::Version;
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::schema::{Family, HeaderRecord, height_key, meta};
use quipu_ledger::store::{Executor, LogChange, Store, schema};
use quipu_ledger::verify::{self, FindingLocation, VerifyOptions};

use crate::fixture;
use crate::store::listing;

/// The first, the last and two in between; in the quick tier, one of these.
fn some_of<T: Clone>(records: &[T]) -> Vec<T> {
    let last = records.len() - 1;
    let chosen = quipu_testkit::sample([0, last / 3, last * 2 / 3, last], 4);
    chosen.map(|at| records[at].clone()).collect()
}

const CHAIN: [Family; 2] = [Family::Headers, Family::Bodies];
const DERIVED: [Family; 4] = [Family::Results, Family::State, Family::History, Family::Transactions];

#[test]
fn the_untouched_copy_is_sound() {
    let (dir, filled) = original();
    let before = listing(dir.path());
    let mut steps = Vec::new();
    let report = verify::run(dir.path(), &filled.genesis, VerifyOptions::default(), &mut |progress| {
        steps.push(progress);
    })
    .unwrap();
    assert_eq!(report.findings, vec![]);
    assert_eq!((report.height, report.executed, report.committed), (TIP, EXECUTED, EXECUTED));
    assert_eq!(report.tip, filled.blocks.last().unwrap().hash());
    let transactions = filled.blocks.iter().flat_map(Block::transactions);
    assert_eq!(report.transactions, transactions.count() as u64);
    assert!(report.transactions > 400);
    assert_eq!((report.certified, report.not_certified(), report.not_committed()), (Some(CERTIFIED), 12, 2));
    assert_eq!(steps.last().unwrap().done, TIP.get() + 1);
    assert!(listing(dir.path()) == before, "verification wrote into the copy");
}

#[test]
fn the_store_has_every_kind_of_record() {
    let raw = Raw::new();
    for family in Family::ALL {
        assert_eq!(raw.records(family).is_empty(), RETIRED.contains(&family), "{}", family.name());
    }
    let outcomes: std::collections::BTreeSet<String> = raw
        .records(Family::Results)
        .iter()
        .flat_map(|(_, value)| schema::decode_results_record(value).unwrap().outcomes)
        .map(|outcome| format!("{outcome:?}"))
        .collect();
    assert_eq!(outcomes.len(), 7, "{outcomes:?}");
    assert!(raw.records(Family::Recent).len() < raw.records(Family::Transactions).len());
}

#[test]
fn a_changed_record_of_the_chain_is_named_by_its_height() {
    for family in CHAIN {
        for (key, value) in some_of(&Raw::new().records(family)) {
            for at in [0, value.len() / 2, value.len() - 1] {
                let mut changed = value.clone();
                changed[at] ^= 1;
                let report = Raw::with(family, &key, &changed).verify();
                assert_eq!(report.findings[0].place, place(family, &key), "{} byte {at}", report.findings[0]);
            }
        }
    }
}

#[test]
fn a_removed_record_of_the_chain_is_named_by_its_height() {
    for family in CHAIN {
        for (key, _) in some_of(&Raw::new().records(family)) {
            Raw::without(family, &key).finds("truncated", &place(family, &key));
        }
    }
}

#[test]
fn swapped_records_of_the_chain_are_named_by_the_first_height() {
    for family in CHAIN {
        for height in [Height(2), Height(19), SECOND_OPENING, TIP.previous().unwrap()] {
            let raw = Raw::new();
            let a = height_key(height);
            let b = height_key(height.next());
            let first = raw.get(family, &a);
            let second = raw.get(family, &b);
            raw.put(family, &a, &second).put(family, &b, &first);
            raw.finds("damaged_block", &FindingLocation::Height(height));
        }
    }
}

#[test]
fn a_record_of_the_chain_where_none_belongs_is_named() {
    for family in CHAIN {
        let last = Raw::new().get(family, &height_key(TIP));
        Raw::with(family, &height_key(TIP.next()), &last).finds("truncated", &FindingLocation::Height(TIP.next()));

        Raw::with(family, &height_key(TIP.plus(5)), &last).finds("truncated", &FindingLocation::Height(TIP.next()));

        let stray = [height_key(Height(7)).as_slice(), &[0]].concat();
        let name = format!("{}/{}", family.name(), stray.escape_ascii());
        Raw::with(family, &stray, &last).finds("extra_record", &key(&name));
    }
}

/// A copy that has `block` in place of the one at its height, as someone with the proposer's key could.
fn replaced(block: &Block) -> Raw {
    let record = HeaderRecord {
        hash: block.hash(),
        signature: block.signature().copied(),
        header: block.header_bytes().to_vec(),
    };
    let at = height_key(block.header().height);
    let raw = Raw::with(Family::Headers, &at, &codec::encode(&record));
    raw.put(Family::Bodies, &at, block.body_bytes());
    raw
}

fn block_at(height: Height) -> &'static Block {
    &original().1.blocks[usize::try_from(height.get()).unwrap()]
}

#[test]
fn a_forged_signature_of_a_proposer_is_named() {
    for height in [Height(1), Height(12), SECOND_OPENING, TIP] {
        let block = block_at(height);
        let by_stranger = fixture::key(250).sign(&block.hash());
        for (signature, kind) in [(None, "not_signed"), (Some(by_stranger), "wrong_signature")] {
            let forged = Block::new(block.header().clone(), signature, block.body().clone()).unwrap();
            replaced(&forged).finds(kind, &FindingLocation::Height(height));
        }
    }
    let block_0 = &original().1.genesis;
    let block = rules::seal(block_0.header().clone(), block_0.body().clone(), &node_key(0)).unwrap();
    replaced(&block).finds("damaged_block", &FindingLocation::Height(Height::ZERO));
}

#[test]
fn an_election_without_its_votes_is_named_even_if_the_leader_signs_it() {
    let block = block_at(SECOND_OPENING);
    let Items::Votes(votes) = block.body().items.clone() else { panic!() };
    let mut stray = votes.clone();
    stray[0].signature = stray[1].signature;
    let mut swapped = votes.clone();
    swapped.swap(0, 1);
    let mut marked = votes.clone();
    marked[2].outgoing = true;
    let mut strange = votes.clone();
    strange[2].slot = Slot(5);
    let added = [votes.clone(), vec![votes[2]]].concat();
    let cases = [
        ("wrong_votes", votes[1..2].to_vec()),
        ("no_own_vote", vec![votes[0], votes[2]]),
        ("wrong_votes", stray),
        ("wrong_votes", swapped),
        ("wrong_votes", marked),
        ("wrong_votes", strange),
        ("wrong_votes", added),
    ];
    for (kind, votes) in cases {
        let body = votes_of(votes);
        let mut header = block.header().clone();
        header.body_root = body.root();
        header.item_count = body.items.count();
        let block = rules::seal(header, body, &node_key(1)).unwrap();
        replaced(&block).finds(kind, &FindingLocation::Height(SECOND_OPENING));
    }
}

#[test]
fn a_block_that_its_proposer_made_anew_does_not_fit_the_next_one() {
    let block = block_at(Height(25));
    let mut header = block.header().clone();
    header.time = header.time.next();
    let block = rules::seal(header, block.body().clone(), &node_key(1)).unwrap();
    replaced(&block).finds("wrong_previous", &FindingLocation::Height(Height(26)));
}

/// The last block made anew by its own leader, with something in it that the rules forbid.
#[test]
fn a_forbidden_block_at_the_tip_is_named() {
    let last = block_at(TIP);
    let seal = |change: &dyn Fn(&mut quipu_ledger::block::Header)| {
        let mut header = last.header().clone();
        change(&mut header);
        rules::seal(header, last.body().clone(), &node_key(1)).unwrap()
    };
    let parent = block_at(TIP.previous().unwrap()).header().executed;
    let check = |kind: &str, block: &Block| {
        replaced(block).finds(kind, &FindingLocation::Height(TIP));
    };
    let height = EXECUTED;
    let state_root = last.hash();
    for (kind, named) in [
        ("wrong_executed", ExecutionCommitment { height, ..parent }),
        ("executed_changed", ExecutionCommitment { state_root, ..parent }),
    ] {
        check(kind, &seal(&|header| header.executed = named));
    }
    check("term_not_opened", &seal(&|header| header.term = Term(9)));
    check("wrong_chain_root", &seal(&|header| header.chain_root = header.body_root));

    let mut transactions = last.transactions().to_vec();
    let mut bytes = transactions[3].bytes().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    transactions[3] = quipu_ledger::transaction::SignedTransaction::decode(bytes).unwrap();
    let body = transactions_of(transactions);
    let mut header = last.header().clone();
    header.body_root = body.root();
    check("wrong_transaction_signature", &rules::seal(header, body, &node_key(1)).unwrap());
}

#[test]
fn a_changed_derived_record_is_named() {
    for family in DERIVED {
        for (key, value) in some_of(&Raw::new().records(family)) {
            for at in [0, value.len() / 2, value.len() - 1] {
                let mut changed = value.clone();
                changed[at] ^= 1;
                Raw::with(family, &key, &changed).finds("changed_record", &place(family, &key));
            }
        }
    }
}

#[test]
fn a_removed_derived_record_is_named() {
    for family in [&DERIVED[..], &[Family::Recent]].concat() {
        for (key, _) in some_of(&Raw::new().records(family)) {
            Raw::without(family, &key).finds("missing_record", &place(family, &key));
        }
    }
}

#[test]
fn swapped_derived_records_are_named_by_the_first() {
    for family in DERIVED {
        let records = Raw::new().records(family);
        let pairs = records.iter().flat_map(|a| records.iter().map(move |b| (a, b)));
        let (a, b) = pairs.clone().find(|(a, b)| a.0 < b.0 && a.1 != b.1).unwrap();
        let raw = Raw::new();
        raw.put(family, &a.0, &b.1).put(family, &b.0, &a.1);
        raw.finds("changed_record", &place(family, &a.0));
    }
}

#[test]
fn an_added_derived_record_is_named() {
    for family in [&DERIVED[..], &[Family::Recent]].concat() {
        let raw = Raw::new();
        let records = raw.records(family);
        let (template, value) = &records[records.len() / 2];
        let mut added = template.clone();
        *added.last_mut().unwrap() ^= 0x55;
        if family == Family::Results {
            added = height_key(EXECUTED.next()).to_vec();
        }
        assert!(records.iter().all(|(key, _)| *key != added));
        raw.put(family, &added, value);
        raw.finds("extra_record", &place(family, &added));

        Raw::with(family, b"\x00", value).finds("extra_record", &key(&format!("{}/\\x00", family.name())));
    }
}

#[test]
fn the_journal_records_of_format_3_are_compared() {
    let old = Raw::in_format_3(original().0.path()).into_dir();
    assert_eq!(Raw::of(old.path()).verify().findings, []);
    for family in [Family::Journal, Family::Places, Family::Pieces] {
        let [changed, removed] = [(); 2].map(|()| Raw::of(old.path()));
        let (key, mut value) = changed.records(family).pop().unwrap();
        if RETIRED.contains(&family) {
            Raw::with(family, &key, &value).finds("extra_record", &place(family, &key));
        }
        value[0] ^= 1;
        changed.put(family, &key, &value);
        changed.finds("changed_record", &place(family, &key));
        removed.delete(family, &key);
        removed.finds("missing_record", &place(family, &key));
    }
}

#[test]
fn a_forged_run_of_the_journal_is_named() {
    let entries = Raw::in_format_3(original().0.path()).records(Family::Journal);
    let run = |from: usize, to: usize| Vec::from_iter(entries[from..to].iter().flat_map(|(_, entry)| entry.clone()));
    // Replaces the runs of the first 128 entries.
    let forged = |runs: &[(usize, Vec<u8>)]| {
        let raw = Raw::new();
        for (key, _) in &entries[..128] {
            raw.delete(Family::Journal, key);
        }
        for (first, run) in runs {
            raw.put(Family::Journal, &entries[*first].0, run);
        }
        raw
    };
    let split = |first| forged(&[(0, first), (10, run(10, 64)), (64, run(64, 128))]);
    let at = |index: usize| place(Family::Journal, &entries[index].0);
    assert_eq!(split(run(0, 10)).verify().findings, []);
    split(run(0, 9)).finds("missing_record", &at(9));
    split(run(0, 11)).finds("extra_record", &at(10));
    split([run(0, 10), vec![0]].concat()).finds("changed_record", &at(10));
    split(Vec::new()).finds("changed_record", &at(0));
    // A reader looks for a run at each multiple of 64.
    forged(&[(0, run(0, 128))]).finds("changed_record", &at(63));

    let raw = split(run(0, 10));
    raw.put(Family::Meta, meta::FORMAT, &3_u32.to_be_bytes());
    raw.finds("changed_record", &at(0));
}

/// An expired transaction is in the index where its id was never there before: nothing else is asked while verifying.
#[test]
fn the_index_of_expired_transactions_is_compared() {
    let dir = tempfile::tempdir().unwrap();
    let genesis = genesis(1, membership(3));
    let store = Store::create(dir.path(), genesis.header().network, &genesis, Incarnation([7; 16])).unwrap();
    let mut executor = Executor::open(&store).unwrap();
    let mut tip = ChainTip::genesis(&genesis).unwrap();
    let expires_at = tip.header().time.plus(3_500);
    let network = tip.network();
    let make = |number| transaction(network, 0, number, expires_at, vec![put("default", "key", "value")]);
    let applied = make(1);
    let late = make(2);
    for height in 1..=6 {
        let block = match height {
            1 => opening(&tip, Term(1), 0, &[0, 2]),
            2 => next(&tip, transactions_of(vec![applied.clone()])),
            5 | 6 => next(&tip, transactions_of(vec![applied.clone(), late.clone()])),
            _ => next(&tip, transactions_of(vec![make(height)])),
        };
        tip = tip.check(&block).unwrap();
        store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
        executor.execute(&block).unwrap();
    }
    store.flush().unwrap();
    drop((executor, store));

    let position = |height, position| {
        let height = Height(height);
        Some(schema::encode_position(Version { height, position }))
    };
    let found = |id: &[u8], position: Option<Vec<u8>>| {
        let raw = Raw::of(dir.path());
        match position {
            Some(position) => raw.put(Family::Transactions, id, &position),
            None => raw.delete(Family::Transactions, id),
        };
        Vec::from_iter(raw.verify().findings.iter().map(|finding| finding.kind))
    };
    let applied = applied.id();
    let late = late.id();
    let applied = applied.0.as_bytes();
    let late = late.0.as_bytes();
    assert_eq!(found(applied, position(2, 0)), [""; 0], "as it is");
    assert_eq!(found(late, position(5, 1)), [""; 0], "as it is");
    assert_eq!(found(applied, position(5, 0)), ["changed_record"]);
    assert_eq!(found(late, position(6, 1)), ["changed_record"]);
    assert_eq!(found(applied, None), ["missing_record"]);
    assert_eq!(found(late, None), ["missing_record"]);
}

#[test]
fn an_id_that_is_remembered_for_another_time_is_named() {
    let raw = Raw::new();
    let (entry, _) = raw.records(Family::Recent)[3].clone();
    let mut later = entry.clone();
    later[7] ^= 1;
    raw.delete(Family::Recent, &entry).put(Family::Recent, &later, &[]);
    let report = raw.verify();
    assert_eq!(report.findings.len(), 2);
    let at = place(Family::Recent, &entry);
    assert!(report.findings.iter().all(|finding| finding.place == at));

    Raw::with(Family::Recent, &entry, b"value").finds("changed_record", &place(Family::Recent, &entry));
}

#[test]
fn records_of_meta_are_named() {
    let check = |kind: &str, name: &[u8], value: &[u8]| {
        Raw::with(Family::Meta, name, value).finds(kind, &place(Family::Meta, name));
    };
    for name in [meta::EXECUTED, meta::LATTICE, meta::FRONTIER, meta::NETWORK, meta::INCARNATION] {
        Raw::without(Family::Meta, name).finds("missing_record", &place(Family::Meta, name));
        check("changed_record", name, b"?");
    }
    for name in [meta::LATTICE, meta::FRONTIER, meta::NETWORK] {
        let mut value = Raw::new().get(Family::Meta, name);
        *value.last_mut().unwrap() ^= 1;
        check("changed_record", name, &value);
    }
    let promise = schema::peer_watermark_key(Slot(1));
    for name in [meta::VOTE, meta::COMMIT, meta::START, meta::SIGNED, &promise] {
        check("changed_record", name, &[0xff; 7]);
    }
    check("changed_record", b"lock", &[[2].as_slice(), &[0; 35]].concat());
    check("changed_record", b"promise/1", b"");
    check("extra_record", b"other", b"1");
}

#[test]
fn a_quadruple_that_was_changed_is_named() {
    let executed: ExecutionCommitment = codec::decode(&Raw::new().get(Family::Meta, meta::EXECUTED), 256).unwrap();
    for changed in [
        ExecutionCommitment { height: Height(39), ..executed },
        ExecutionCommitment { state_digest: Hash::ZERO, ..executed },
        ExecutionCommitment { results_chain: Hash::of(Context::ResultsChain, &[]), ..executed },
    ] {
        Raw::with(Family::Meta, meta::EXECUTED, &codec::encode(&changed))
            .finds("changed_record", &key("meta/executed"));
    }
}

#[test]
fn certificates_beside_the_chain_are_named() {
    let check = |height: Height, value: &[u8]| {
        let raw = Raw::with(Family::Certificates, &height_key(height), value);
        raw.finds("wrong_stored_certificate", &FindingLocation::Height(height));
    };
    let value = Raw::new().get(Family::Certificates, &height_key(CERTIFIED));
    for byte in (0..value.len()).step_by(40) {
        let mut changed = value.clone();
        changed[byte] ^= 1;
        check(CERTIFIED, &changed);
    }
    check(Height(29), &value);
    Raw::with(Family::Certificates, &height_key(Height(99)), &value)
        .finds("truncated", &FindingLocation::Height(TIP.next()));
}
