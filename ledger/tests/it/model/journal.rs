//! Reference model of the state journal: after each block, the whole state is compared with the previous one.
//!
//! It follows `FORMAT.md`, section 20, and shares only the hashing with the real implementation.

use std::collections::BTreeMap;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_crypto::merkle;
use quipu_ledger::operation::Version;
use serde_bytes::ByteBuf;

type Key = Option<ByteBuf>;
/// A key's version, value hash, next key, and the height since which that has been the next key.
type Said = (Version, Option<Hash>, Key, Height);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Journal {
    leaves: Vec<Hash>,
    holds: Vec<bool>,
    current: BTreeMap<Key, (u64, Said)>,
}

impl Default for Journal {
    fn default() -> Self {
        let mut journal = Self { leaves: Vec::new(), holds: Vec::new(), current: BTreeMap::new() };
        journal.append(None, (Version::default(), None, None, Height::ZERO), Height::ZERO);
        journal
    }
}

impl Journal {
    fn append(&mut self, key: Key, said: Said, height: Height) {
        let supersedes = self.current.get(&key).map(|(index, _)| *index);
        if let Some(index) = supersedes {
            self.holds[usize::try_from(index).unwrap()] = false;
        }
        let bytes = postcard::to_stdvec(&(&key, &said, height, supersedes)).unwrap();
        let holds = key.is_none() || said.1.is_some();
        let index = u64::try_from(self.leaves.len()).unwrap();
        self.leaves.push(Hash::of(Context::JournalLeaf, &[&bytes]));
        self.holds.push(holds);
        match holds {
            true => self.current.insert(key, (index, said)),
            false => self.current.remove(&key),
        };
    }

    /// `state` is the one after the block at `height`, by the keys of the store; `deleted` says who deleted a key last.
    pub fn follow(
        &mut self,
        height: Height,
        state: &BTreeMap<Vec<u8>, (Version, Vec<u8>)>,
        deleted: impl Fn(&[u8]) -> Version,
    ) {
        let keys: Vec<Key> = state.keys().map(|key| Some(ByteBuf::from(key.clone()))).collect();
        let mut after: BTreeMap<Key, Said> = BTreeMap::new();
        for (key, next) in std::iter::once(&None).chain(&keys).zip(keys.iter().chain([&None])) {
            let (version, value) = match key {
                Some(key) => {
                    let (version, value) = &state[key.as_slice()];
                    (*version, Some(Hash::of(Context::StateValue, &[value])))
                }
                None => (Version::default(), None),
            };
            let before = self.current.get(key).filter(|(_, said)| said.2 == *next);
            let since = before.map_or(height, |(_, said)| said.3);
            after.insert(key.clone(), (version, value, next.clone(), since));
        }
        for key in self.current.keys() {
            let gone = || (deleted(key.as_ref().unwrap()), None, None, height);
            after.entry(key.clone()).or_insert_with(gone);
        }
        for (key, said) in after {
            if self.current.get(&key).is_none_or(|(_, before)| *before != said) {
                self.append(key, said, height);
            }
        }
    }

    pub fn root(&self) -> Hash {
        let pieces = self.holds.chunks(256).map(|piece| {
            let mut bits = [0_u8; 32];
            for (at, _) in piece.iter().enumerate().filter(|(_, holds)| **holds) {
                bits[at / 8] |= 1 << (at % 8);
            }
            Hash::of(Context::JournalBits, &[&bits])
        });
        let bits = merkle::root(&pieces.collect::<Vec<_>>());
        let size = u64::try_from(self.leaves.len()).unwrap().to_le_bytes();
        let entries = merkle::root(&self.leaves);
        Hash::of(Context::StateRoot, &[&size, entries.as_bytes(), bits.as_bytes()])
    }
}
