//! The working state of a block's keys: one *cell* for each distinct key, and a transaction's buffered writes to them.

use std::borrow::Cow;

use quipu_crypto::lthash::LtHash;

use super::KeyWrite;
use crate::applications::rule_list::Moment;
use crate::chain::operation::{Condition, Version};
use crate::chain::state::{DigestMode, PriorValue, StateKey, StoredRef};

/// The number of cells for one call of [`update_state_hash`]: enough to hash in parallel lanes, and few enough to keep
/// the threads evenly loaded.
pub(super) const HASH_BATCH_SIZE: usize = 32;

/// The working state of one key during the execution of a block.
pub(super) struct KeyCell<'b> {
    pub(super) key: StateKey,
    pub(super) before: Option<PriorValue>,
    /// The value before the block, if a rule reads it or a condition has matched it. Otherwise execution has only
    /// `before`, which may be a hash.
    pub(super) prior_bytes: Option<Cow<'b, [u8]>>,
    /// The value after the last write by an operation. Meaningless while `written` is empty.
    pub(super) after: Option<StoredRef<'b>>,
    pub(super) written: Vec<KeyWrite>,
    /// If rules write this key, the version and value of each entry of `written`. Operations then never do.
    pub(super) computed: Vec<(Version, Option<Vec<u8>>)>,
}

impl<'b> KeyCell<'b> {
    /// Creates a cell for each key, with its value from before the block.
    pub(super) fn from_loaded(keys: Vec<StateKey>, values: Vec<Option<PriorValue>>) -> Vec<Self> {
        let cell = |(key, before)| Self {
            key,
            before,
            prior_bytes: None,
            after: None,
            written: Vec::new(),
            computed: Vec::new(),
        };
        keys.into_iter().zip(values).map(cell).collect()
    }

    /// The value after the last write. Meaningless while `written` is empty.
    fn last_written(&self) -> Option<StoredRef<'_>> {
        match self.computed.last() {
            Some((version, value)) => value.as_deref().map(|value| StoredRef { version: *version, value }),
            None => self.after,
        }
    }

    fn current(&self) -> Option<CurrentValue<'_>> {
        if self.written.is_empty() {
            let bytes = self.prior_bytes.as_deref();
            return self.before.as_ref().map(|before| CurrentValue::Before(before, bytes));
        }
        self.last_written().map(CurrentValue::Written)
    }

    /// Checks a condition. Every payment of a block has the same guards, so a value that matches the prior one is
    /// remembered, and later conditions are compared with it instead of being hashed while the cell is locked.
    fn satisfies(&mut self, condition: &'b Condition, digest_mode: DigestMode) -> bool {
        let holds = is_satisfied(condition, self.current(), digest_mode);
        if holds
            && self.written.is_empty()
            && let Condition::Value(value) = condition
        {
            self.prior_bytes.get_or_insert(Cow::Borrowed(value));
        }
        holds
    }
}

/// For each of `cells` that was written, removes its old value from `difference` and adds its new one.
pub(super) fn update_state_hash<'c>(
    cells: impl Iterator<Item = &'c KeyCell<'c>>,
    digest_mode: DigestMode,
    difference: &mut LtHash,
) {
    let mut removed = Vec::new();
    let mut entries = Vec::new();
    for cell in cells.filter(|cell| !cell.written.is_empty()) {
        removed.extend(cell.before.as_ref().map(|before| before.element(&cell.key)));
        entries.extend(cell.last_written().map(|stored| (&cell.key, stored)));
    }
    let added = digest_mode.elements(&entries);
    difference.remove(&Vec::from_iter(removed.iter().map(Vec::as_slice)));
    difference.add(&Vec::from_iter(added.iter().map(Vec::as_slice)));
}

/// The value of a key as a transaction sees it.
#[derive(Clone, Copy)]
pub(super) enum CurrentValue<'s> {
    /// The value from before the block, and its bytes if they are known.
    Before(&'s PriorValue, Option<&'s [u8]>),
    /// A value written in this block. It is compared directly rather than by hash, because otherwise many small
    /// conditions could force one large value to be hashed repeatedly.
    Written(StoredRef<'s>),
}

impl CurrentValue<'_> {
    /// The value itself. It is always available for the keys of a rule.
    pub(super) fn to_bytes(self) -> Option<Vec<u8>> {
        match self {
            Self::Before(_, bytes) => bytes.map(<[u8]>::to_vec),
            Self::Written(stored) => Some(stored.value.to_vec()),
        }
    }
}

pub(super) fn is_satisfied(condition: &Condition, current: Option<CurrentValue<'_>>, digest_mode: DigestMode) -> bool {
    match (condition, current) {
        (Condition::Absent, current) => current.is_none(),
        (Condition::Present, current) => current.is_some(),
        (Condition::Version(version), Some(CurrentValue::Before(current, _))) => current.version == *version,
        (Condition::Version(version), Some(CurrentValue::Written(current))) => current.version == *version,
        (Condition::Value(value), Some(CurrentValue::Before(_, Some(bytes)))) => bytes == value,
        (Condition::Value(value), Some(CurrentValue::Before(current, None))) => {
            current.stand_in == *digest_mode.stand_in(value)
        }
        (Condition::Value(value), Some(CurrentValue::Written(current))) => current.value == *value,
        (Condition::Version(_) | Condition::Value(_), None) => false,
    }
}

/// Access to a block's key cells by index, with or without a mutex.
pub(super) trait KeyCells<'b> {
    /// Calls `visit` on the cell with this index. Returns `None` if it is out of range, which an index from the plan
    /// never is.
    fn visit<R>(&mut self, cell: usize, visit: impl FnOnce(&mut KeyCell<'b>) -> R) -> Option<R>;
}

impl<'b> KeyCells<'b> for Vec<KeyCell<'b>> {
    fn visit<R>(&mut self, cell: usize, visit: impl FnOnce(&mut KeyCell<'b>) -> R) -> Option<R> {
        self.get_mut(cell).map(visit)
    }
}

/// The new value of a key, or `None` for a delete.
pub(super) enum NewValue<'b> {
    /// From an operation of the block.
    Given(Option<&'b [u8]>),
    /// From a rule.
    Computed(Option<Vec<u8>>),
}

impl NewValue<'_> {
    fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Given(value) => *value,
            Self::Computed(value) => value.as_deref(),
        }
    }
}

/// The writes of one transaction, which take effect only if it succeeds. The buffer is reused for the next one.
#[derive(Default)]
pub(super) struct WriteBuffer<'b> {
    version: Version,
    /// For each written cell: its index, the last operation that wrote it, and the value.
    writes: Vec<(usize, u32, NewValue<'b>)>,
    /// For each cell, where in `writes` it was last put. Never cleared, so it may point to another cell's write.
    positions: Vec<usize>,
}

impl<'b> WriteBuffer<'b> {
    /// Starts the transaction at `version`, discarding the writes of a failed one.
    pub(super) fn reset(&mut self, version: Version) {
        self.version = version;
        self.writes.clear();
    }

    /// The index of the cell's entry in `writes`, if this transaction has written it.
    fn position(&self, cell: usize) -> Option<usize> {
        let position = *self.positions.get(cell)?;
        let (written, ..) = self.writes.get(position)?;
        (*written == cell).then_some(position)
    }

    /// Calls `read` with a key's current value, taking the buffered writes into account.
    pub(super) fn read<R: Default>(
        &self,
        cells: &mut impl KeyCells<'b>,
        cell: usize,
        read: impl FnOnce(Option<CurrentValue<'_>>) -> R,
    ) -> R {
        let version = self.version;
        match self.position(cell).and_then(|at| self.writes.get(at)) {
            Some((_, _, value)) => read(value.bytes().map(|value| CurrentValue::Written(StoredRef { version, value }))),
            None => cells.visit(cell, |cell| read(cell.current())).unwrap_or_default(),
        }
    }

    /// Like [`Self::read`], but at [`Moment::Start`] it ignores the buffered writes.
    pub(super) fn read_at<R: Default>(
        &self,
        cells: &mut impl KeyCells<'b>,
        cell: usize,
        moment: Moment,
        read: impl FnOnce(Option<CurrentValue<'_>>) -> R,
    ) -> R {
        match moment {
            Moment::Start => cells.visit(cell, |cell| read(cell.current())).unwrap_or_default(),
            Moment::Now => self.read(cells, cell, read),
        }
    }

    /// Checks a condition on a key's current value, taking the buffered writes into account.
    pub(super) fn satisfies(
        &self,
        cells: &mut impl KeyCells<'b>,
        cell: usize,
        condition: &'b Condition,
        digest_mode: DigestMode,
    ) -> bool {
        if self.position(cell).is_some() {
            return self.read(cells, cell, |current| is_satisfied(condition, current, digest_mode));
        }
        cells.visit(cell, |cell| cell.satisfies(condition, digest_mode)).unwrap_or_default()
    }

    pub(super) fn write(&mut self, cell: usize, operation: u32, value: NewValue<'b>) {
        // A transaction leaves one write for each key: its last.
        if let Some(earlier) = self.position(cell).and_then(|at| self.writes.get_mut(at)) {
            *earlier = (cell, operation, value);
            return;
        }
        match self.positions.get_mut(cell) {
            Some(position) => *position = self.writes.len(),
            // This also gives the cells in between a wrong position, which `position` detects.
            None => self.positions.resize(cell.saturating_add(1), self.writes.len()),
        }
        self.writes.push((cell, operation, value));
    }

    pub(super) fn commit(&mut self, cells: &mut impl KeyCells<'b>) {
        let version = self.version;
        for (cell, operation, value) in self.writes.drain(..) {
            cells.visit(cell, |cell| {
                cell.written.push(KeyWrite { position: version.position, operation, deleted: value.bytes().is_none() });
                match value {
                    NewValue::Given(value) => cell.after = value.map(|value| StoredRef { version, value }),
                    NewValue::Computed(value) => cell.computed.push((version, value)),
                }
            });
        }
    }
}
