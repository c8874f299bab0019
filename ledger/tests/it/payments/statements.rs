//! Alice's statement and the histories of keys, in both directions, on complete stores and on those that lack blocks.

use std::collections::BTreeSet;
use std::fmt::Debug;

use quipu_crypto::id::{Height, TimeMs};
use quipu_fixtures::linked::{Ledger, intent, leg, pay};
use quipu_ledger::asset::{AssetAction, PostingKind, RecordKey, StatementFilter, StatementLine};
use quipu_ledger::codec;
use quipu_ledger::operation::{Namespace, Operation, Version};
use quipu_ledger::result::Outcome;
use quipu_ledger::snapshot::{Backfill, StateSnapshot};
use quipu_ledger::step::Step;
use quipu_ledger::store::{Page, ReadView, Store, StoreError};
use quipu_ledger::transaction::SignedTransaction;

use crate::fixture::{self, delete, put, small_store};
use crate::generated::chain::instruct;
use crate::generated::level_4::*;
use crate::generated::names::*;
use crate::policies::store_chain::{catch_up, copy_of, instruction_id, join_from};

const DAY_MS: u64 = 86_400_000;
const OLDEST_FIRST: StatementFilter = StatementFilter { since: None, until: None, reverse: false };
const NEWEST_FIRST: StatementFilter = StatementFilter { reverse: true, ..OLDEST_FIRST };

/// Appends a block of transactions with memos, all of which must be applied.
fn apply<const COUNT: usize>(ledger: &mut Ledger, block: [(u8, &str, Vec<Operation>); COUNT]) {
    let transactions = block.map(|(sender, memo, operations)| {
        let mut body = ledger.chain.sign(sender, 30_000, operations).body().clone();
        body.memo = memo.into();
        SignedTransaction::sign(body, &fixture::member_key(sender)).unwrap()
    });
    assert_eq!(ledger.chain.append(transactions.into()), [Outcome::Applied; COUNT]);
}

/// Gives Alice every kind of posting on the next day. Its first two blocks are at midnight, which this returns.
fn add_day(ledger: &mut Ledger) -> TimeMs {
    let midnight = TimeMs(ledger.chain.next_time().0.next_multiple_of(DAY_MS));
    let id = |word: &str| format!("{word}-{}", midnight.0);
    let by = |owner, word, action| instruct(member(owner), &id(word), "EUR", action);
    let hold = hold_action(payment("alice", "bob", 4), midnight.plus(DAY_MS));
    let post = post_action(&id("posted"), payment("alice", "bob", 3));
    let void = void_action(&id("voided"), account("alice"), account("bob"));
    ledger.chain.clock = Some(midnight);
    apply(
        ledger,
        [
            (ALICE, "rent", vec![pay(&id("rent"), "alice", "bob", 5), by("alice", "posted", hold.clone())]),
            (ALICE, "", vec![by("alice", "voided", hold), put("default", "key", &id("value"))]),
        ],
    );
    let local = intent(ledger, [leg(ledger, ALICE, [pay(&id("leg"), "alice", "bob", 7)])]);
    let step = ledger.operations(&Step::Execute(local));
    apply(
        ledger,
        [
            (BOB, "too much", vec![by("bob", "refund", refund(&id("rent"), "bob", "alice", 2))]),
            (BOB, "", vec![by("bob", "post", post), by("bob", "void", void)]),
            (CAROL, "by the relayer", step),
            (CAROL, "", vec![by("carol", "freeze", freeze("alice"))]),
        ],
    );
    ledger.chain.clock = None;
    apply(
        ledger,
        [
            (
                CAROL,
                "case 9",
                vec![by("carol", "order", order("alice", "bob", 1)), by("carol", "unfreeze", unfreeze("alice"))],
            ),
            (ALICE, "", vec![delete("default", "key")]),
        ],
    );
    for ((issuer, from), (nominee, to)) in [((CAROL, "carol"), (ALICE, "alice")), ((ALICE, "alice"), (CAROL, "carol"))]
    {
        assert_eq!(ledger.act(issuer, nominate(to)), Ok(()));
        assert_eq!(ledger.act(nominee, take_over(from, to, ledger.balance(from).unsigned_abs())), Ok(()));
    }
    assert_eq!(ledger.send(CAROL, [pay(&id("issue"), "carol", "alice", 100)]), Ok(()));
    midnight
}

fn bank(days: usize) -> Ledger {
    let mut ledger = Ledger::new(0);
    ledger.allow_controls();
    for _ in 0..days {
        add_day(&mut ledger);
    }
    ledger
}

/// The items of all pages, or as `Err` those before the first page that is `NotHere`.
type Listing<T> = Result<Vec<T>, Vec<T>>;

fn all_pages<T>(mut read: impl FnMut(Option<Version>) -> Result<Page<T, Version>, StoreError>) -> Listing<T> {
    let mut items = Vec::new();
    let mut after = None;
    for _ in 0..100 {
        let page = match read(after) {
            Err(StoreError::NotHere { .. }) => return Err(items),
            page => page.unwrap(),
        };
        items.extend(page.items);
        after = page.next;
        if after.is_none() {
            return Ok(items);
        }
    }
    panic!("the pages do not end");
}

fn page(
    view: &ReadView<'_>,
    filter: StatementFilter,
    after: Option<Version>,
    at: Height,
    limit: usize,
) -> Result<Page<StatementLine, Version>, StoreError> {
    let page = view
        .statement_lines(&namespace("cash"), (&account("alice"), &name("EUR")), filter, (after, at), limit)?
        .unwrap();
    // A page does not split a transaction, and none has more than two lines.
    assert!(page.items.len() <= limit + 1);
    Ok(page)
}

fn statement(view: &ReadView<'_>, filter: StatementFilter, limit: usize) -> Listing<StatementLine> {
    all_pages(|after| page(view, filter, after, view.height(), limit))
}

/// Filters with bounds at and around the time of each line of the whole statement, and the lines that each must give.
fn filtered(all: &[StatementLine]) -> Vec<(StatementFilter, Vec<StatementLine>)> {
    let times = all.iter().map(|line| line.posting.time.0).flat_map(|time| time - 1..=time + 1);
    let mut cases = Vec::new();
    for time in BTreeSet::from_iter(times.chain([0, u64::MAX])) {
        let at = Some(TimeMs(time));
        let later = Some(TimeMs(time.saturating_add(DAY_MS)));
        for (since, until) in [(at, None), (None, at), (at, later), (later, at)] {
            let range = since.unwrap_or(TimeMs(0))..until.unwrap_or(TimeMs(u64::MAX));
            let mut lines = Vec::from_iter(all.iter().filter(|line| range.contains(&line.posting.time)).cloned());
            for reverse in [false, true] {
                cases.push((StatementFilter { since, until, reverse }, lines.clone()));
                lines.reverse();
            }
        }
    }
    cases
}

fn reversed<T: Clone>(items: &[T]) -> Vec<T> {
    items.iter().rev().cloned().collect()
}

fn status_key(owner: &str) -> Vec<u8> {
    codec::encode(&RecordKey::Status(account(owner), name("EUR")))
}

/// Ordinary and computed keys: overwritten, deleted, and never written.
fn keys() -> Vec<(Namespace, Vec<u8>)> {
    let computed = ["alice", "bob", "carol"].map(status_key).into_iter().chain([balance_key("alice")]);
    let ordinary = ["ke", "key", "keys"].map(|key| (namespace("default"), key.into()));
    computed.map(|key| (namespace("cash.balance"), key)).chain(ordinary).collect()
}

#[test]
fn lines_have_their_references_and_the_old_call_lists_new_kinds_as_transfers() {
    use PostingKind::{Hold, Order, Post, Refund, TakeOver, Transfer, Void};
    let mut ledger = bank(1);
    let view = ledger.store().view().unwrap();
    let lines = statement(&view, OLDEST_FIRST, 100).unwrap();
    let old = all_pages(|after| {
        view.statement(&namespace("cash"), &account("alice"), &name("EUR"), after, 2).map(Option::unwrap)
    });
    let old = old.unwrap();
    let rent = instruction_id("alice", &format!("rent-{}", lines[1].posting.time.0));
    let expected = [
        (Transfer, Transfer, 100, ""),
        (Transfer, Transfer, -5, "rent"),
        (Hold, Hold, 0, "rent"),
        (Hold, Hold, 0, ""),
        (Refund, Transfer, 2, "too much"),
        (Post, Post, -3, ""),
        (Void, Void, 0, ""),
        (Transfer, Transfer, -7, ""), // in an intent
        (Order, Transfer, -1, "case 9"),
        (TakeOver, Transfer, -200, ""),
        (TakeOver, Transfer, 114, ""),
        (Transfer, Transfer, 100, ""),
    ];
    assert_eq!([lines.len(), old.len()], [expected.len(); 2]);
    let mut total = 0;
    let mut held = 0;
    for ((line, mut old), expected) in lines.iter().zip(old).zip(expected) {
        let kind = line.posting.kind;
        assert_eq!((kind, old.kind, old.amount, str::from_utf8(&line.memo).unwrap()), expected);
        assert_eq!(line.original.as_ref(), (kind == Refund).then_some(&rent));
        total += old.amount;
        held += old.held_change;
        assert_eq!((old.available, old.held), (total - held, held));
        old.kind = kind;
        assert_eq!(old, line.posting);
    }
}

#[test]
fn every_page_size_direction_and_time_filter_lists_the_same_items() {
    let mut ledger = bank(2);
    let view = ledger.store().view().unwrap();
    let all = statement(&view, OLDEST_FIRST, 100).unwrap();
    for limit in 1..=all.len() + 1 {
        assert_eq!(statement(&view, OLDEST_FIRST, limit), Ok(all.clone()), "{limit}");
        assert_eq!(statement(&view, NEWEST_FIRST, limit), Ok(reversed(&all)), "{limit}");
    }
    for (filter, lines) in filtered(&all) {
        assert_eq!(statement(&view, filter, 3), Ok(lines), "{filter:?}");
    }
    for (space, key) in keys() {
        let all = reversed(&view.history(&space, &key, None, 100, usize::MAX).unwrap().items);
        for limit in 1..=all.len() + 1 {
            assert_eq!(
                view.reverse_history(&space, &key, None, limit, usize::MAX).unwrap().items,
                all[..limit.min(all.len())]
            );
            for (items, bytes) in [(limit, usize::MAX), (100, limit)] {
                assert_eq!(
                    all_pages(|before| view.reverse_history(&space, &key, before, items, bytes)),
                    Ok(all.clone())
                );
            }
        }
    }
}

#[test]
fn pages_at_one_height_ignore_the_writes_between_them() {
    let mut ledger = bank(1);
    let store = ledger.store().clone();
    for filter in [OLDEST_FIRST, NEWEST_FIRST] {
        let before = store.view().unwrap();
        let listed = all_pages(|after| {
            assert_eq!(ledger.act(ALICE, AssetAction::Transfer(payment("alice", "bob", 1))), Ok(()));
            page(&ledger.store().view().unwrap(), filter, after, before.height(), 2)
        });
        assert_eq!(listed.unwrap(), statement(&before, filter, 100).unwrap());
    }
}

#[track_caller]
fn assert_whole_or_a_start<T: Debug + PartialEq>(listed: Listing<T>, expected: &[T], what: &dyn Debug) {
    match listed {
        Ok(items) => assert_eq!(items, expected, "{what:?}"),
        Err(items) => assert!(expected.starts_with(&items), "{what:?}: {items:?}"),
    }
}

/// Asserts that `partial` answers as `complete` does, or with `NotHere`. It must list all lines from `known` on.
fn assert_never_wrong(partial: &Store, complete: &Store, known: TimeMs) {
    let view = partial.view().unwrap();
    let truth = complete.view().unwrap();
    let all = statement(&truth, OLDEST_FIRST, 100).unwrap();
    for (filter, lines) in filtered(&all) {
        let listed = statement(&view, filter, 4);
        assert!(listed.is_ok() || filter.since < Some(known), "{filter:?}");
        assert_whole_or_a_start(listed, &lines, &filter);
    }
    let newest = statement(&view, NEWEST_FIRST, 100).unwrap_err();
    assert!(newest.len() >= all.iter().filter(|line| line.posting.time >= known).count());

    for place @ (space, key) in &keys() {
        let all = truth.history(space, key, None, 100, usize::MAX).unwrap().items;
        for limit in [1, 3, 100] {
            let listed = all_pages(|after| view.history(space, key, after, limit, usize::MAX));
            assert_whole_or_a_start(listed, &all, place);
            let listed = all_pages(|before| view.reverse_history(space, key, before, limit, usize::MAX));
            assert_whole_or_a_start(listed, &reversed(&all), place);
        }
        for height in (0..=view.height().get()).map(Height) {
            let entry = view.get_at(space, key, height);
            if !matches!(entry, Err(StoreError::NotHere { .. })) {
                assert_eq!(entry, truth.get_at(space, key, height), "{place:?} at {height}");
            }
        }
    }
}

#[test]
fn a_pruned_store_answers_rightly_or_not_at_all() {
    let mut ledger = bank(2);
    let last_day = add_day(&mut ledger);
    let copy = copy_of(ledger.store());
    let pruned = Store::open_with(copy.path(), &small_store()).unwrap();
    pruned.prune(Height(u64::MAX)).unwrap();
    assert_never_wrong(&pruned, ledger.store(), last_day);
}

#[test]
fn a_store_from_a_snapshot_answers_rightly_or_not_at_all() {
    let mut ledger = bank(2);
    // Carol's status is in the snapshot, and is absent in the end.
    assert_eq!(ledger.act(CAROL, freeze("carol")), Ok(()));
    let source = ledger.store().clone();
    let snapshot = StateSnapshot::take(&source).unwrap().unwrap();
    let taken_at = source.tip().height;
    ledger.chain.finish();
    assert_eq!(ledger.act(CAROL, unfreeze("carol")), Ok(()));
    let last_day = add_day(&mut ledger);
    ledger.chain.finish();

    let dir = tempfile::tempdir().unwrap();
    let genesis = ledger.chain.blocks[0].clone();
    let restored = join_from(ledger.store(), &genesis, dir.path(), &snapshot);
    let _executor = catch_up(&restored, &ledger.chain.blocks);

    let check = || {
        assert_never_wrong(&restored, &source, last_day);
        let view = restored.view().unwrap();
        let status = |height| view.get_at(&namespace("cash.balance"), &status_key("bob"), height);
        assert_eq!([taken_at, view.height()].map(status), [Ok(None), Ok(None)]);
        assert!(status(taken_at.previous().unwrap()).is_err(), "the next block may have deleted it");
    };
    assert!(restored.gap().is_some());
    check();
    let mut backfill = Backfill::new(restored.clone());
    while let Some((first, last)) = backfill.wanted() {
        backfill.add(source.backfill_blocks(first, last, usize::MAX).unwrap()).unwrap();
    }
    check();
}
