//! An append-only list of records in one buffer, and a sort that reads little of their keys.

/// The number of key bytes that one pass of the sort compares. The eighth byte of its integer is a length.
const SORT_STEP: usize = 7;

/// Records in the order of their writes. A record is identified by its position.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// The key and the value of each record.
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

/// Where a record is in [`Records::bytes`].
#[derive(Clone, Copy, Debug, Default)]
struct Span {
    start: usize,
    key_length: u32,
    /// [`Self::TOMBSTONE`] if the record deletes the key.
    value_length: u32,
}

impl Span {
    const TOMBSTONE: u32 = u32::MAX;
}

impl Records {
    pub(super) const fn len(&self) -> usize {
        self.spans.len()
    }

    /// The memory that the records take, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len().saturating_add(size_of_val(self.spans.as_slice()))
    }

    /// Appends a record. A value of `None` is a tombstone.
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a record is smaller than a block");
        self.spans.push(Span {
            start: self.bytes.len(),
            key_length: length(key),
            value_length: value.map_or(Span::TOMBSTONE, length),
        });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
    }

    pub(super) fn append(&mut self, other: &Self) {
        let offset = self.bytes.len();
        self.spans.extend(other.spans.iter().map(|span| Span { start: span.start.saturating_add(offset), ..*span }));
        self.bytes.extend_from_slice(&other.bytes);
    }

    /// Removes all records, and keeps the memory for about as many.
    pub(super) fn clear(&mut self) {
        self.bytes.shrink_to(self.bytes.len().saturating_mul(4));
        self.spans.shrink_to(self.spans.len().saturating_mul(4));
        self.bytes.clear();
        self.spans.clear();
    }

    pub(super) fn key(&self, position: usize) -> &[u8] {
        let span = self.span(position);
        self.slice(span.start, span.key_length)
    }

    /// `None` for a tombstone.
    pub(super) fn value(&self, position: usize) -> Option<&[u8]> {
        let span = self.span(position);
        let start = span.start.saturating_add(widen(span.key_length));
        (span.value_length != Span::TOMBSTONE).then(|| self.slice(start, span.value_length))
    }

    fn span(&self, position: usize) -> Span {
        *self.spans.get(position).expect("positions are of existing records")
    }

    fn slice(&self, start: usize, length: u32) -> &[u8] {
        let bytes = self.bytes.get(start..start.saturating_add(widen(length)));
        bytes.expect("spans are within the buffer")
    }

    /// The position of the last record of each key, in key order.
    pub(super) fn newest(&self) -> Vec<usize> {
        let mut items: Vec<(u64, usize)> = (0..self.len()).map(|position| (0, position)).collect();
        let mut newest = Vec::with_capacity(items.len());
        self.sort(&mut items, 0, &mut newest);
        newest
    }

    /// Sorts records whose keys agree in their first `depth` bytes. The next few bytes of each key are copied into an
    /// integer, so that comparisons follow no pointers. Only records that agree in those bytes too are looked at again.
    fn sort(&self, items: &mut [(u64, usize)], depth: usize, newest: &mut Vec<usize>) {
        let rest = |position: usize| self.key(position).get(depth..).unwrap_or_default();
        for (digits, position) in items.iter_mut() {
            *digits = sort_digits(rest(*position));
        }
        items.sort_unstable();
        for group in items.chunk_by_mut(|left, right| left.0 == right.0) {
            match *group {
                [_, .., (_, last)] if rest(last).len() > SORT_STEP => {
                    self.sort(group, depth.saturating_add(SORT_STEP), newest);
                }
                [.., (_, last)] => newest.push(last),
                [] => {}
            }
        }
    }
}

/// An integer that orders byte strings by their first [`SORT_STEP`] bytes, and then by their length up to one more.
fn sort_digits(bytes: &[u8]) -> u64 {
    if let Some(first) = bytes.first_chunk() {
        return u64::from_be_bytes(*first) | 0xff;
    }
    let length = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
    u64::from_be_bytes(std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0))) | u64::from(length)
}

/// Lengths and positions are kept in 32 bits to save memory.
pub(super) fn widen(number: u32) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
