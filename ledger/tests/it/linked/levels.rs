//! What levels 2 and 3 leave unchanged: lower levels, and ledgers without links.

use std::convert::Infallible;
use std::sync::Mutex;

use quipu_fixtures::linked::{Ledger, SPREAD, decide, intent, leg, pay, swap};
use quipu_ledger::execute::{GovernedView, ReplayKey, Sequential, StateView, execute_governed};
use quipu_ledger::governance::{GovernanceAction, Level, SYSTEM_NAMESPACE};
use quipu_ledger::intent::Decision;
use quipu_ledger::operation::Operation;
use quipu_ledger::shard::{BucketSet, MoveKind, MoveStep, Ring, ShardRecord};
use quipu_ledger::state::{DigestMode, PriorValue, StateKey};
use quipu_ledger::step::Step;

use crate::fixture::{self, put};
use crate::generated::maps::Maps;
use crate::generated::names::*;

#[test]
fn below_its_level_a_step_or_a_request_fails_as_unknown_bytes_do() {
    let other = Ledger::founded(1);
    for level in (0..3).map(Level) {
        let mut ledger = Ledger::founded(0);
        if level > Level::INITIAL {
            ledger.upgrade(level);
        }
        let ring = Ring::new(vec![ledger.network()]);
        let space = namespace(SPREAD);
        let mut expired = swap(&ledger, &other).intent;
        expired.deadline = fixture::START;
        let steps = [
            Step::Execute(intent(&ledger, [leg(&ledger, ALICE, [put("default", "key", "")])])),
            decide(&expired, Decision::Abort, []),
            Step::Move(Box::new(MoveStep {
                namespace: space.clone(),
                kind: MoveKind::Close,
                peer: other.network(),
                proof: Vec::new().into(),
                record: ShardRecord::new(BucketSet::default()),
            })),
        ];
        let actions = [
            other.link_action(),
            GovernanceAction::Unlink(other.network()),
            GovernanceAction::EndIntent(expired.id(), Decision::Abort),
            GovernanceAction::Shard(space.clone(), ring.clone(), BucketSet::default()),
            GovernanceAction::SetRing(space, ring),
        ];
        let steps = steps.iter().filter(|step| level < Level::LINKS || matches!(step, Step::Move(_)));
        let requests = actions.into_iter().filter(|action| level < action.level());
        let transactions =
            steps.map(|step| ledger.operations(step)).chain(requests.map(|action| ledger.request(0, action)));
        for operations in Vec::from_iter(transactions) {
            let mut unknown = operations.clone();
            unknown[0] = put_bytes(SYSTEM_NAMESPACE, operations[0].key(), b"\xff");
            let verdicts = ledger.run([(ALICE, operations), (ALICE, unknown)]);
            let outcomes = &ledger.chain.results.last().unwrap().1;
            assert!(verdicts[0].is_err(), "level {level}");
            assert_eq!((verdicts[0], outcomes[0]), (verdicts[1], outcomes[1]), "level {level}");
        }
    }
}

/// A view that notes every key and prefix that it is asked for.
struct Recording<'m>(&'m Maps, Mutex<Vec<StateKey>>);

impl StateView for Recording<'_> {
    type Error = Infallible;

    fn values(&self, keys: &[StateKey], mode: DigestMode) -> Result<Vec<Option<PriorValue>>, Infallible> {
        self.1.lock().unwrap().extend_from_slice(keys);
        self.0.values(keys, mode)
    }

    fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, Infallible> {
        self.0.seen(ids)
    }
}

impl GovernedView for Recording<'_> {
    fn whole_values(&self, keys: &[StateKey]) -> Result<Vec<Option<Vec<u8>>>, Infallible> {
        self.1.lock().unwrap().extend_from_slice(keys);
        self.0.whole_values(keys)
    }

    fn has_prefix(&self, prefix: &StateKey) -> Result<bool, Infallible> {
        self.1.lock().unwrap().push(prefix.clone());
        self.0.has_prefix(prefix)
    }
}

fn reads(ledger: &mut Ledger, operations: &[Operation]) -> Vec<StateKey> {
    let transaction = ledger.chain.sign(ALICE, 30_000, operations.to_vec());
    let chain = &ledger.chain;
    let body = fixture::transactions_of(vec![transaction]);
    let view = Recording(&chain.maps, Mutex::default());
    let block = fixture::next(&chain.tip, body);
    execute_governed(&Sequential, &view, &block, chain.tip.membership(), &chain.governance).unwrap();
    view.1.into_inner().unwrap()
}

#[test]
fn a_ledger_without_links_reads_no_lock() {
    let writes = [put("default", "key", ""), put("deeds", "plot", ""), pay("id", "alice", "bob", 1)];
    let before = reads(&mut Ledger::at_level(0, Level::POLICIES), &writes);
    let mut ledger = Ledger::new(0);
    assert_eq!(reads(&mut ledger, &writes), before);
    assert!(before.iter().all(|key| key.namespace() != SYSTEM_NAMESPACE));
    // One lock for each operation's key, and one for each of the two accounts.
    assert_eq!(ledger.approve(Ledger::founded(1).link_action()), Ok(()));
    assert_eq!(reads(&mut ledger, &writes).len(), before.len() + 5);
}
