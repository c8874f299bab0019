//! Overlay keys. Almost all keys are short and are stored inline, so that comparing them follows no pointers.
//!
//! Keys sort bytewise, as they do in RocksDB.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

/// The longest inline key, in bytes. With this limit the enum takes 48 bytes.
const MAX_INLINE_BYTES: usize = 46;

/// The key of a record.
#[derive(Clone, Debug)]
pub(super) enum OverlayKey {
    /// The length and the buffer of an inline key.
    Short(u8, [u8; MAX_INLINE_BYTES]),
    Long(Box<[u8]>),
}

impl From<&[u8]> for OverlayKey {
    fn from(bytes: &[u8]) -> Self {
        let mut inline = [0; MAX_INLINE_BYTES];
        match (inline.get_mut(..bytes.len()), u8::try_from(bytes.len())) {
            (Some(prefix), Ok(length)) => {
                prefix.copy_from_slice(bytes);
                Self::Short(length, inline)
            }
            _ => Self::Long(bytes.into()),
        }
    }
}

impl Borrow<[u8]> for OverlayKey {
    fn borrow(&self) -> &[u8] {
        match self {
            Self::Short(length, bytes) => bytes.get(..usize::from(*length)).unwrap_or_default(),
            Self::Long(bytes) => bytes,
        }
    }
}

impl Ord for OverlayKey {
    fn cmp(&self, other: &Self) -> Ordering {
        Borrow::<[u8]>::borrow(self).cmp(other.borrow())
    }
}

impl PartialOrd for OverlayKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for OverlayKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for OverlayKey {}

impl Hash for OverlayKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Borrow::<[u8]>::borrow(self).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Borrow;

    use super::{MAX_INLINE_BYTES, OverlayKey};

    #[test]
    fn keys_of_every_length_sort_as_their_bytes() {
        let mut keys: Vec<Vec<u8>> = (0..MAX_INLINE_BYTES + 4)
            .flat_map(|length| [vec![1; length], vec![2; length]])
            .collect();
        keys.push([vec![1; MAX_INLINE_BYTES], vec![0]].concat());
        let mut sorted: Vec<OverlayKey> = keys.iter().map(|key| OverlayKey::from(key.as_slice())).collect();
        sorted.sort();
        keys.sort();
        let sorted: Vec<&[u8]> = sorted.iter().map(Borrow::borrow).collect();
        assert_eq!(sorted, keys);
    }
}
