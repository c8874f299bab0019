use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use proptest::prelude::*;
use quipu_crypto::id::Height;

use super::*;
use crate::chain::change::KeyChange;
use crate::chain::operation::Version;
use crate::chain::state::{PriorValue, StateKey, StoredRef};
use crate::proofs::journal::{InMemoryEntries, Journal, JournalEntry, entries_for_block};
use crate::storage::store::db::overlay::BlockRecords;
use crate::storage::store::schema::index_key;

/// An index, and the same journal in plain maps.
struct Pair {
    index: JournalIndex,
    journal: Journal,
    active: InMemoryEntries,
    keys: BTreeSet<Vec<u8>>,
    entries: Vec<JournalEntry>,
}

fn state_key(key: &[u8]) -> StateKey {
    StateKey::from_parts("n", key)
}

impl Pair {
    fn new(memory_limit: usize) -> Self {
        let mut pair = Self {
            index: JournalIndex::temporary(&std::env::temp_dir(), memory_limit).unwrap(),
            journal: Journal::default(),
            active: InMemoryEntries::default(),
            keys: BTreeSet::from([Vec::new()]),
            entries: Vec::new(),
        };
        pair.append(vec![JournalEntry::first()]);
        pair
    }

    fn append(&mut self, entries: Vec<JournalEntry>) {
        let mut buffer = Vec::new();
        let encoded = runs::put(&mut BlockRecords::default(), 0, &entries, &mut buffer);
        self.index.append(&encoded).unwrap();
        assert_eq!(self.index.trees().root(), self.journal.root());
        self.entries.extend(entries);
    }

    /// Puts each key with `true`, and deletes the others.
    fn execute(&mut self, writes: impl IntoIterator<Item = (StateKey, bool)>) {
        let version = Version::default();
        let changes = Vec::from_iter(BTreeMap::from_iter(writes).into_iter().map(|(key, is_put)| {
            let existed = self.keys.remove(key.as_bytes());
            self.keys.extend(is_put.then(|| key.as_bytes().to_vec()));
            KeyChange {
                key,
                before: existed.then_some(PriorValue { version, stand_in: Vec::new() }),
                after: is_put.then_some(StoredRef { version, value: b"v" }),
                written: Vec::new(),
            }
        }));
        let Ok(entries) = entries_for_block(&mut self.active, Height(1), &changes);
        self.journal.append_in_memory(&mut self.active, &entries);
        self.append(entries);
    }

    fn deletes(&self) -> impl Iterator<Item = (StateKey, bool)> + use<> {
        self.keys.clone().into_iter().skip(1).map(|key| (StateKey::from_valid_bytes(&key), false))
    }

    fn check(&self, index: &JournalIndex, probes: &[StateKey]) {
        for key in self.keys.iter().skip(1).map(Vec::as_slice).chain(probes.iter().map(StateKey::as_bytes)) {
            for end in [Included(key), Excluded(key)] {
                let found = index.last_within(end).unwrap();
                assert_eq!(found.key(), self.keys.range::<[u8], _>((Unbounded, end)).next_back().unwrap());
                assert_eq!(found.entry, self.entries[usize::try_from(found.index).unwrap()]);
            }
        }
    }
}

fn build(entries: impl IntoIterator<Item = Vec<u8>>) -> Result<JournalIndex, StoreError> {
    let records = (0..).zip(entries).map(|(index, entry)| Ok((index_key(index).into(), entry.into())));
    JournalIndex::of(records, &std::env::temp_dir(), usize::MAX)
}

/// Keys that are prefixes of each other, end in zeros, and differ before and after long equal stretches.
fn key() -> impl Strategy<Value = StateKey> {
    let parts = [vec![0], vec![1], vec![255], vec![0; 3], vec![1, 1, 1, 1, 0], vec![1; 150]];
    prop::collection::vec(prop::sample::select(parts.to_vec()), 1..7).prop_map(|parts| state_key(&parts.concat()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn lookups_match_a_map_while_leaves_split_merge_and_spill(
        blocks in prop::collection::vec(
            (prop::collection::vec((key(), prop::bool::weighted(0.9)), 0..500), 0..600_usize, 0..300_usize),
            1..8,
        ),
        probes in prop::collection::vec(key(), 100),
        memory_limit in prop::sample::select(vec![0, 3000, usize::MAX]),
    ) {
        let mut pair = Pair::new(memory_limit);
        for (writes, first_deleted, deleted) in blocks {
            pair.index.cache.write(&pair.index.trees).unwrap();
            pair.execute(pair.deletes().skip(first_deleted).take(deleted).chain(writes));
            pair.check(&pair.index, &probes);
        }
        pair.check(&build(pair.entries.iter().map(JournalEntry::encode)).unwrap(), &probes);
    }

    #[test]
    fn a_forged_journal_causes_no_panic(
        entries in prop::collection::vec(
            (prop::option::of(key()), prop::option::of(key()), prop::bool::weighted(0.97), prop::option::of(0..900_u64)),
            0..400,
        ),
        probes in prop::collection::vec(key(), 50),
    ) {
        let index = build(entries.into_iter().map(|(key, next, is_put, supersedes)| {
            let mut entry = JournalEntry { key, supersedes, ..JournalEntry::first() };
            entry.link.next = next;
            entry.link.value = is_put.then(Default::default);
            entry.encode()
        })).unwrap();
        for end in probes.iter().map(|key| Included(key.as_bytes())) {
            prop_assert!(index.last_within(end).ok().is_none_or(|found| found.is_last_within(end)));
        }
    }

    #[test]
    fn splitting_any_run_keeps_its_bytes_within_its_group(
        first in prop_oneof![50..70_u64, u64::MAX - 9..],
        entries in 0..20_usize,
        rest in prop::collection::vec(0..3_u8, 0..30),
    ) {
        let run = [JournalEntry::first().encode().repeat(entries), rest].concat();
        let split = runs::split([Ok::<_, ()>((index_key(first).into(), run.clone().into()))].into_iter());
        let (keys, values): (Vec<_>, Vec<_>) = split.flatten().unzip();
        prop_assert_eq!(values.concat(), run);
        prop_assert!(*keys[0] == index_key(first) && **keys.last().unwrap() <= index_key(first | 63)[..]);
    }
}

fn payment(number: u64) -> StateKey {
    let id = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    state_key(format!("payments/{}/with-a-long-name/{id:016x}", number % 50).as_bytes())
}

fn filled(memory_limit: usize) -> Pair {
    let mut pair = Pair::new(memory_limit);
    for block in 0..20 {
        pair.execute((block..20_000).step_by(20).map(|number| (payment(number), true)));
    }
    pair
}

#[test]
fn a_new_key_nearly_always_takes_one_read() {
    let index = filled(usize::MAX).index;
    let wrong = (20_000..21_000).map(payment).filter(|key| {
        let end = Included(key.as_bytes());
        let (first_key, slots) = index.keys.leaf(end).unwrap();
        let guessed = slots.get(leaf::guess(first_key, &slots, key.as_bytes()));
        guessed.and_then(|slot| index.cache.read(leaf::offset(slot), &index.trees, |index, _| Some(index)))
            != Some(index.last_within(end).unwrap().index)
    });
    assert!(wrong.count() < 30);
}

#[test]
fn memory_follows_the_number_of_keys_and_the_limit() {
    let mut pair = filled(usize::MAX);
    assert!((200_000..250_000).contains(&pair.index.keys.memory()));
    pair.execute(pair.deletes().zip((0..100).cycle()).filter_map(|(delete, at)| (at > 0).then_some(delete)));
    assert!(pair.index.keys.memory() < 5000, "{}", pair.index.keys.memory());
    assert!(filled(50_000).index.keys.memory() < 80_000);
}

#[test]
fn a_stale_key_tree_gives_no_answer() {
    let [mut stale, mut pair] = [(); 2].map(|()| Pair::new(usize::MAX));
    let key = state_key(b"k");
    stale.execute([(key.clone(), true)]);
    (0..2).for_each(|_| pair.execute([(key.clone(), true)]));
    pair.index.keys = stale.index.keys;
    assert!(matches!(pair.index.last_within(Included(key.as_bytes())), Err(IndexError::Damaged)));
}
