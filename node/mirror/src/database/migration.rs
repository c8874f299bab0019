//! The migration from schema version 1 to 2. It derives the past from `writes`, so it needs no old block.

use std::collections::BTreeMap;

use quipu_analytics::tables::{Cell, Table, level_4_row};
use quipu_ledger::asset;

use super::{Result, Session};
use crate::batch::json;
use crate::row::{Row, number};
use crate::schema::{Dialect, OMISSIONS, SCHEMA_VERSION, STATE, SqlTable, chain_table, names, version_2_tables};

/// How many writes are in memory at a time. Each has up to 512 KiB.
const PAGE_ROWS: usize = 256;

/// The height of the first asset, by ledger and namespace. From there on, each put in the namespace is an instruction.
type FirstAssets<'a> = BTreeMap<[&'a [u8]; 2], u64>;

impl Session {
    /// Gives the tables the rows that they would have if version 2 had written all blocks.
    pub(super) fn fill_version_2(&self) -> Result<()> {
        let connection = &self.connection;
        let prefix = &self.sql.prefix;
        // This comes first, because it locks out a mirror of an earlier release.
        connection.execute(&format!("UPDATE {prefix}quipu_mirror SET schema_version = {SCHEMA_VERSION}"))?;
        for table in version_2_tables() {
            connection.execute(&format!("DELETE FROM {prefix}{}", table.name))?;
        }
        if self.sql.dialect == Dialect::Sqlite {
            // An older SQLite may have computed other entries from escaped field names, which an update would not find.
            connection.execute("REINDEX state")?;
        }
        let assets =
            connection.select(&format!("SELECT ledger, namespace, min(height) FROM {prefix}assets GROUP BY 1, 2"))?;
        let assets = FirstAssets::from_iter(assets.iter().filter_map(|row| {
            let mut fields = row.fields().flatten();
            Some(([fields.next()?, fields.next()?], number(fields.next()?)?))
        }));
        let writes = chain_table(Table::Writes);
        let columns = names(&writes.columns);
        let key = names(&writes.key);
        let input = self.sql.input(&writes.key);
        let page = |filter| format!("SELECT {columns} FROM {prefix}writes {filter} ORDER BY {key} LIMIT {PAGE_ROWS}");
        let mut rows = connection.select(&page(String::new()))?;
        let next = page(format!("WHERE ({key}) > ({input})"));
        while let Some(last) = rows.last() {
            rows.iter().try_for_each(|write| self.fill_in(write, &assets))?;
            let after = Row::of(&Vec::from_iter(writes.key.iter().map(|column| field(last, column.name))));
            rows = connection.query(&next, &writes.key, &[&after])?;
        }
        Ok(())
    }

    fn fill_in(&self, write: &Row, assets: &FirstAssets<'_>) -> Result<()> {
        let [ledger, namespace, key, value] = ["ledger", "namespace", "key", "value"].map(|name| field(write, name));
        let [height, position] = ["height", "position"].map(|name| number(field(write, name)).unwrap_or_default());
        let add = |table: &SqlTable, cells: &[Cell<'_>]| {
            let row = table.row_beside(write, self.sql.dialect, cells);
            self.connection.query(&self.sql.insert(table), &table.columns, &[&row])
        };
        if assets.get(&[ledger, namespace]).is_some_and(|first| *first <= height)
            && let (Ok(id), Ok(instruction)) = (asset::decode(key), asset::decode(value))
        {
            level_4_row(&id, &instruction, |table, cells| add(chain_table(table), cells)).transpose()?;
        }
        match json::field(self.sql.dialect, value) {
            Some(Err(reason)) => add(&OMISSIONS, &[Cell::text(reason)]).map(drop),
            // PostgreSQL has normalised its values itself.
            Some(Ok(json)) if self.sql.dialect == Dialect::Sqlite && json != value => {
                let update = format!(
                    "UPDATE state SET value_json = ?4
                    WHERE (ledger, namespace, key, height, position) = (?1, ?2, ?3, {height}, {position})"
                );
                let columns = Vec::from_iter(STATE.key.iter().chain(STATE.columns.last()).copied());
                let row = Row::of(&[ledger, namespace, key, &json]);
                self.connection.query(&update, &columns, &[&row]).map(drop)
            }
            _ => Ok(()),
        }
    }
}

/// A field of a row of `writes`. NULL is empty.
fn field<'r>(write: &'r Row, name: &str) -> &'r [u8] {
    chain_table(Table::Writes).field(write, name).flatten().unwrap_or_default()
}
