//! The in-memory overlay over a database, compared with a plain map.

use std::collections::BTreeMap;

use super::{Family, Overlay, meta};
use crate::storage::store::db::options::StoreOptions;
use crate::storage::store::db::{Database, OpenMode};
use crate::storage::store::state::batch::DerivedReader;
use crate::storage::store::state::read_pool::ReadPool;

/// The same, whenever what waits in memory goes down into the database: in order and out of order of keys.
#[test]
fn what_was_put_is_known_wherever_it_lies() {
    let dir = tempfile::tempdir().unwrap();
    let database = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Create).unwrap();
    let (mut near, mut expected) = (Overlay::new(false), BTreeMap::new());
    let mut random = 7_u32;
    for step in 1..=3000 {
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let key = (random >> 16).rem_euclid(60).to_be_bytes();
        let value = (random >> 30 != 0).then(|| random.to_be_bytes());
        for family in [Family::State, Family::Places] {
            near.put(family, [(key, value)]);
        }
        match value {
            Some(value) => expected.insert(key, value),
            None => expected.remove(&key),
        };
        if step % 700 == 0 {
            near.put(Family::Meta, [(meta::LATTICE, Some(b"after all others"))]);
            near.flush(&database).unwrap();
        }
        if step % 130 != 0 && step % 700 != 0 {
            continue;
        }
        let known = DerivedReader {
            database: &database,
            overlay: Some(&near),
            readers: &ReadPool::default(),
        };
        let keys: Vec<[u8; 4]> = (0..60_u32).map(u32::to_be_bytes).collect();
        for family in [Family::State, Family::Places] {
            let found = known.get_many(family, &keys, |_, value| Ok(value.map(<[u8]>::to_vec)));
            let model = keys.iter().map(|key| expected.get(key).map(|value| value.to_vec()));
            assert_eq!(
                found.unwrap(),
                model.collect::<Vec<_>>(),
                "{} at step {step}",
                family.name()
            );
            if step < 700 || step % 700 == 0 {
                let records = known.records(family).unwrap().map(Result::unwrap);
                let records: Vec<_> = records.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
                let model = expected.iter().map(|(key, value)| (key.to_vec(), value.to_vec()));
                assert_eq!(records, model.collect::<Vec<_>>(), "{} at step {step}", family.name());
            }
        }
    }
}
