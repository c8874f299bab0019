//! Chooses the next compaction of an append-only column family from the list of its tables. Performs no I/O.

use std::collections::BTreeSet;

use rocksdb::LiveFile;

use crate::storage::store::db::options::APPEND_ONLY_TABLE_BYTES;

const MIB: u64 = 1024 * 1024;
/// A table whose weight (its size in bytes, plus its share of the blob files) is below this is merged with its small
/// neighbours.
const SMALL_TABLE_WEIGHT: u64 = 16 * MIB;
/// The minimum number of small tables merged at once.
const MIN_RUN: usize = 8;
/// The maximum number of tables in one step.
const MAX_RUN: usize = 1024;
/// The maximum total weight of small tables merged at once.
const MAX_RUN_WEIGHT: u64 = APPEND_ONLY_TABLE_BYTES;
/// Level-0 tables that overlap more than this weight in lower levels wait until there are [`MANY_OVERLAPPING`] of them.
/// While old blocks are backfilled, every new table overlaps almost the whole family.
const CHEAP_MERGE_WEIGHT: u64 = 256 * MIB;
const MANY_OVERLAPPING: usize = 48;

/// Tables whose key ranges overlap, directly or through each other. Most groups have a single table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TableGroup {
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    pub(super) names: Vec<String>,
    /// How many of the tables are in level 0.
    level0: usize,
    /// Estimated bytes of the other tables, including their share of the family's blob files.
    weight: u64,
}

/// What a compaction does to its groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompactionAction {
    /// Moves level-0 tables to the last level without reading them.
    Move,
    /// Rewrites level-0 tables, and the tables that they overlap, into the last level.
    Merge,
    /// Rewrites adjacent small tables as one.
    Coalesce,
}

/// One compaction of adjacent groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CompactionStep {
    pub(super) action: CompactionAction,
    pub(super) groups: Vec<TableGroup>,
}

/// The tables of one family, grouped and in key order.
pub(super) struct TableLayout<'a> {
    groups: Vec<TableGroup>,
    /// Names of tables that must not be rewritten.
    damaged: &'a BTreeSet<String>,
}

impl<'a> TableLayout<'a> {
    pub(super) fn new(mut tables: Vec<LiveFile>, blob_bytes: u64, damaged: &'a BTreeSet<String>) -> Self {
        let bytes = |table: &LiveFile| u64::try_from(table.size).unwrap_or(u64::MAX);
        let blobs_per_byte = blob_bytes.checked_div(tables.iter().map(bytes).sum()).unwrap_or(0);
        tables.sort_unstable_by(|one, other| one.start_key.cmp(&other.start_key));
        let mut groups: Vec<TableGroup> = Vec::new();
        for table in tables {
            let (level0, weight) = match table.level {
                0 => (1, 0),
                _ => (0, bytes(&table).saturating_mul(blobs_per_byte.saturating_add(1))),
            };
            let first = table.start_key.unwrap_or_default();
            let last = table.end_key.unwrap_or_default();
            match groups.last_mut().filter(|group| first <= group.last) {
                Some(group) => {
                    group.last = last.max(std::mem::take(&mut group.last));
                    group.names.push(table.name);
                    group.level0 = group.level0.saturating_add(level0);
                    group.weight = group.weight.saturating_add(weight);
                }
                None => groups.push(TableGroup { first, last, names: vec![table.name], level0, weight }),
            }
        }
        Self { groups, damaged }
    }

    pub(super) fn into_groups(self) -> Vec<TableGroup> {
        self.groups
    }

    /// The next step that empties level 0, with at most `max_open` tables open.
    pub(super) fn drain(&self, max_open: usize) -> Option<CompactionStep> {
        // Checking overlapping tables takes an iterator, which opens all of level 0.
        let can_iterate = self.groups.iter().map(|group| group.level0).sum::<usize>() <= max_open;
        let overlapping = self.groups.iter().find(|group| {
            let is_worthwhile = group.weight <= CHEAP_MERGE_WEIGHT || group.level0 >= MANY_OVERLAPPING;
            can_iterate && group.level0 > 0 && group.names.len() > 1 && is_worthwhile && !self.is_damaged(group)
        });
        if let Some(group) = overlapping {
            return Some(CompactionStep { action: CompactionAction::Merge, groups: vec![group.clone()] });
        }
        let stands_alone = |group: &TableGroup| group.level0 == 1 && group.names.len() == 1 && !self.is_damaged(group);
        let run = self.runs(stands_alone).next()?;
        // RocksDB rewrites instead of moving if any two level-0 tables of the family overlap.
        let rewrites = self.groups.iter().any(|group| group.level0 > 1);
        Some(CompactionStep {
            action: if rewrites { CompactionAction::Merge } else { CompactionAction::Move },
            groups: run.iter().take(max_open.min(MAX_RUN)).cloned().collect(),
        })
    }

    /// The next step that merges small tables below level 0, and writes at most `room` bytes.
    pub(super) fn coalesce(&self, room: u64) -> Option<CompactionStep> {
        let is_small =
            |group: &TableGroup| group.level0 == 0 && group.weight < SMALL_TABLE_WEIGHT && !self.is_damaged(group);
        self.runs(is_small).find_map(|run| {
            // An earlier result is merged again only with three times its weight, which bounds write amplification.
            let mut later_weight: u64 = run.iter().map(|group| group.weight).sum();
            let similar = run.iter().skip_while(|group| {
                later_weight = later_weight.saturating_sub(group.weight);
                group.weight.saturating_mul(3) > later_weight
            });
            let mut total = 0_u64;
            let fitting = similar.take(MAX_RUN).take_while(|group| {
                total = total.saturating_add(group.weight);
                total <= MAX_RUN_WEIGHT.min(room)
            });
            let groups: Vec<TableGroup> = fitting.cloned().collect();
            let action = CompactionAction::Coalesce;
            (groups.len() >= MIN_RUN).then_some(CompactionStep { action, groups })
        })
    }

    /// The longest runs of adjacent groups that satisfy `belongs`.
    fn runs(&self, belongs: impl Fn(&TableGroup) -> bool) -> impl Iterator<Item = &[TableGroup]> {
        let runs = self.groups.split(move |group| !belongs(group));
        runs.filter(|run| !run.is_empty())
    }

    fn is_damaged(&self, group: &TableGroup) -> bool {
        group.names.iter().any(|name| self.damaged.contains(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(level: i32, first: u8, last: u8, size: usize) -> LiveFile {
        LiveFile {
            column_family_name: String::new(),
            name: format!("{first}-{last}"),
            size,
            level,
            start_key: Some(vec![first]),
            end_key: Some(vec![last]),
            num_entries: 0,
            num_deletions: 0,
        }
    }

    fn told(step: Option<CompactionStep>) -> Option<(CompactionAction, String)> {
        let step = step?;
        let names: Vec<String> = step.groups.into_iter().flat_map(|group| group.names).collect();
        Some((step.action, names.join(" ")))
    }

    #[test]
    fn level_0_is_drained_within_the_file_limit_and_around_damage() {
        let drain = |ranges: &[(i32, u8, u8)], max_open, damaged: &[&str]| {
            let tables = ranges.iter().map(|(level, first, last)| table(*level, *first, *last, 1));
            let damaged = damaged.iter().map(ToString::to_string).collect();
            told(TableLayout::new(tables.collect(), 0, &damaged).drain(max_open))
        };
        let step = |action, names: &str| Some((action, names.to_owned()));
        let disjoint = [(0, 0, 1), (0, 2, 3), (0, 4, 5), (6, 6, 7), (0, 8, 9)];
        assert_eq!(drain(&disjoint, 9, &[]), step(CompactionAction::Move, "0-1 2-3 4-5"));
        assert_eq!(drain(&disjoint, 2, &[]), step(CompactionAction::Move, "0-1 2-3"));
        let truncated = [(0, 0, 2), (0, 2, 3), (0, 4, 5)];
        assert_eq!(drain(&truncated, 3, &[]), step(CompactionAction::Merge, "0-2 2-3"));
        assert_eq!(drain(&truncated, 2, &[]), step(CompactionAction::Merge, "4-5"));
        assert_eq!(drain(&truncated, 3, &["0-2"]), step(CompactionAction::Merge, "4-5"));
        assert_eq!(drain(&truncated[..2], 3, &["0-2"]), None);
    }

    #[test]
    fn small_tables_are_merged_only_with_similar_ones() {
        let coalesce = |first_size, count, blob_bytes| {
            let later = (1..=count).map(|key| table(6, key, key, 100));
            let tables = later.chain([table(6, 0, 0, first_size)]).collect();
            let step = TableLayout::new(tables, blob_bytes, &BTreeSet::new()).coalesce(u64::MAX);
            step.map(|step| step.groups.len())
        };
        assert_eq!(coalesce(100, 6, 0), None);
        assert_eq!(coalesce(100, 7, 0), Some(8));
        assert_eq!(coalesce(1000, 8, 0), Some(8), "the large one is left alone");
        assert_eq!(coalesce(1000, 30, 0), Some(31));
        assert_eq!(coalesce(100, 7, 256 * MIB), None, "their blobs are large");
    }

    /// Regression: a pruning node flushes a few MiB at a time, and kept a file for each flush.
    #[test]
    fn tables_of_a_few_mib_are_merged_if_there_is_room() {
        let coalesce = |room| {
            let tables = (0..8).map(|key| table(6, key, key, 10 << 20)).collect();
            TableLayout::new(tables, 0, &BTreeSet::new()).coalesce(room).map(|step| step.groups.len())
        };
        assert_eq!([80 * MIB, 79 * MIB].map(coalesce), [Some(8), None]);
    }
}
