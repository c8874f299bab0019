//! Frees the tables and blob files of pruned bodies.
//!
//! Pruning only writes a range deletion. What is left to free is read from the tables themselves, so the work survives
//! a restart, and does not depend on which program pruned.

use std::collections::BTreeSet;

use quipu_crypto::id::Height;

use super::CompactionWorker;
use super::plan::{TableGroup, TableLayout};
use crate::storage::store::db::space;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::{Family, height_key};

const WHAT: &str = "freeing the space of pruned blocks";

/// How far pruned bodies have been freed.
#[derive(Debug, Default)]
pub(super) struct PrunedBodies {
    /// No table has a deleted body below this height.
    freed_below: Height,
    /// The height to reach next, and a sequence number after its deletion. A compaction would keep the bodies for any
    /// snapshot before that. Later pruning does not move the target, or overlapping snapshots could delay it for ever.
    target: Option<(Height, u64)>,
    /// The tables that have been read without an error.
    checked: BTreeSet<String>,
}

impl CompactionWorker {
    /// Checks or compacts one group of tables that has pruned bodies. Fails if that is impossible for all such groups.
    pub(super) fn free_pruned(&mut self) -> Result<(), StoreError> {
        let pruned = *self.shared.pruned.lock();
        if pruned <= self.pruned.freed_below {
            return Ok(());
        }
        let (below, sequence) = *(self.pruned.target).get_or_insert((pruned, self.database.last_sequence()));
        if self.database.has_snapshot_before(sequence)? {
            return Ok(());
        }
        let layout = TableLayout::new(self.database.tables(Family::Bodies)?, 0, &self.corrupt_tables);
        let mut result = Ok(());
        for group in layout.into_groups() {
            if self.has_deleted_body(&group, below)? {
                match self.free_group(&group, below, pruned) {
                    Ok(()) => return Ok(()),
                    Err(error) => result = Err(error),
                }
            }
        }
        self.pruned.target = None;
        result?;
        self.pruned.freed_below = below;
        self.pruned.checked = BTreeSet::new();
        Ok(())
    }

    /// Whether the tables of `group` have a deleted body below `below`, or are too damaged to tell. Only membership
    /// blocks are not deleted there, so this reads few records.
    fn has_deleted_body(&self, group: &TableGroup, below: Height) -> Result<bool, StoreError> {
        let end = height_key(below).to_vec().min([group.last.as_slice(), &[0]].concat());
        if group.first >= end {
            return Ok(false);
        }
        let mut records = self.database.scan_with_deleted(Family::Bodies, end)?;
        records.seek(&group.first);
        while let Some(key) = records.key() {
            if !self.database.contains(Family::Bodies, key)? {
                return Ok(true);
            }
            records.next();
        }
        Ok(records.status().is_err())
    }

    fn free_group(&mut self, group: &TableGroup, below: Height, pruned: Height) -> Result<(), StoreError> {
        if group.names.iter().any(|name| self.corrupt_tables.contains(name)) {
            return self.drop_unread(group, pruned);
        }
        // The group grows whenever more is pruned. Reading only its new tables lets the check catch up.
        let mut tables = self.database.tables(Family::Bodies)?;
        tables.retain(|table| group.names.contains(&table.name) && !self.pruned.checked.contains(&table.name));
        let first = tables.iter().filter_map(|table| table.start_key.as_deref()).min();
        let last = tables.iter().filter_map(|table| table.end_key.as_deref()).max();
        if let Some(range) = first.zip(last) {
            let result = self.database.check_tables(Family::Bodies, range, || !self.is_stopped());
            if self.judge(Family::Bodies, group, range, result)? {
                self.pruned.checked.extend(group.names.iter().cloned());
            }
            return Ok(());
        }
        if self.has_unflushed(Family::Bodies, (&group.first, &group.last))? {
            return self.database.flush();
        }
        // This may use the reserve below the floor, because it is how a full disk gets its space back.
        let kept = (self.database).table_bytes(Family::Bodies, &height_key(pruned), &group.last)?;
        space::check_room(WHAT, kept, space::room(self.database.free_space()?, 0))?;
        if self.has_new_tables(Family::Bodies, std::slice::from_ref(group), (&group.first, &group.last))? {
            return Ok(());
        }
        self.database.rewrite(Family::Bodies, &group.first, &group.last)?;
        if self.has_deleted_body(group, below)? {
            return Err(self.database.compaction_error(Family::Bodies));
        }
        Ok(())
    }

    /// Deletes the tables of a corrupt group that lie wholly below `pruned`, without reading them. RocksDB cannot do
    /// that in level 0.
    fn drop_unread(&mut self, group: &TableGroup, pruned: Height) -> Result<(), StoreError> {
        let last = height_key(pruned.previous().unwrap_or_default());
        let can_drop = self.database.tables(Family::Bodies)?.iter().any(|table| {
            table.level > 0 && group.names.contains(&table.name) && table.end_key.as_deref() <= Some(last.as_slice())
        });
        if !can_drop {
            let names = group.names.iter().filter(|name| self.corrupt_tables.contains(*name));
            let names = Vec::from_iter(names.map(String::as_str)).join(", ");
            let error = format!(
                "one of the tables {names} in {} is corrupt; check the disk, and replace the node if this lasts after \
                 more blocks are pruned",
                self.database.dir().display()
            );
            return Err(StoreError::System { what: WHAT, error });
        }
        // The tables may have membership blocks and deletions, so both are written again first.
        let deletion = (self.shared.deletion)(&self.database, Height::ZERO..pruned)?;
        self.database.write_apart(deletion)?;
        let bodies = self.database.family(Family::Bodies)?;
        (self.database.db).delete_file_in_range_cf(bodies, height_key(Height::ZERO), last)?;
        self.corrupt_tables.retain(|name| !group.names.contains(name));
        self.pruned.target = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
