//! The sums that keep `balances` current. No block contains a balance, and SQLite cannot add 38-digit numbers.

use std::collections::BTreeMap;

use quipu_analytics::tables::{Cell, ColumnType, Table};
use quipu_ledger::asset::PostingKind;

use super::NamedCells;
use crate::row::Row;
use crate::schema::{Column, Dialect};

/// The columns of `holds` that identify the row which opened a hold.
pub(crate) const HOLD_KEY: [Column; 5] = [
    Column::new("ledger", ColumnType::Text),
    Column::new("namespace", ColumnType::Text),
    Column::new("account_id", ColumnType::Text),
    Column::new("hold_id", ColumnType::Text),
    Column::new("kind", ColumnType::Text),
];

/// The primary key of `balances`.
type AccountKey = [Vec<u8>; 4];

/// What a batch adds to the balances.
#[derive(Clone, Default)]
pub(crate) struct BalanceChanges {
    /// The available and the held amount.
    sums: BTreeMap<AccountKey, [i128; 2]>,
    /// The number of accounts in `sums` that the batch opens.
    opened: usize,
    /// The [`HOLD_KEY`] of each hold that the batch closes. Only the row that opened it has the reserved amount.
    pub(crate) closed_holds: Vec<Row>,
}

impl BalanceChanges {
    /// Adds a row of `accounts`, `postings` or `holds`.
    pub(super) fn add(&mut self, ledger: &str, table: Table, cells: &NamedCells<'_>) {
        let [namespace, asset, account] = ["namespace", "asset", "account_id"].map(|column| cells.name(column));
        let opening = PostingKind::Hold.name().as_bytes();
        let amounts = match (table, cells.get("amount")) {
            (Table::Postings, Cell::Decimal(amount)) => [amount, 0],
            (Table::Holds, Cell::Decimal(amount)) if cells.bytes("kind") == opening => [amount.wrapping_neg(), amount],
            (Table::Holds, _) => {
                let key = [ledger.as_bytes(), &namespace, &account, &cells.name("hold_id"), opening];
                self.closed_holds.push(Row::of(&key));
                [0, 0]
            }
            _ => {
                self.opened = self.opened.saturating_add(1);
                [0, 0]
            }
        };
        self.add_amounts([ledger.into(), namespace, asset, account], amounts);
    }

    /// The primary keys of the accounts that the batch touches.
    pub(crate) fn keys(&self) -> Vec<Row> {
        self.sums.keys().map(|key| Row::of(key)).collect()
    }

    /// The new rows of `balances`. `stored` has a row for each earlier account and each closed hold: the account's key,
    /// and as text what to add to the available and the held amount. `None` if such a row is missing or malformed.
    pub(crate) fn into_rows(mut self, dialect: Dialect, stored: &[Row]) -> Option<Vec<Row>> {
        if stored.len().checked_add(self.opened) != self.sums.len().checked_add(self.closed_holds.len()) {
            return None;
        }
        for row in stored {
            let fields: Vec<&[u8]> = row.fields().collect::<Option<_>>()?;
            let [key @ .., available, held]: [_; 6] = fields.try_into().ok()?;
            let parse = |text| str::from_utf8(text).ok()?.parse().ok();
            self.add_amounts(key.map(Vec::from), [parse(available)?, parse(held)?]);
        }
        let rows = self.sums.into_iter().map(|([ledger, account @ ..], [available, held])| {
            let mut row = Row::of(&account);
            for cell in [Cell::Decimal(available), Cell::Decimal(held), Cell::Binary(&ledger)] {
                row.push(dialect, cell);
            }
            row
        });
        Some(rows.collect())
    }

    fn add_amounts(&mut self, key: AccountKey, amounts: [i128; 2]) {
        for (sum, amount) in self.sums.entry(key).or_default().iter_mut().zip(amounts) {
            // A partial sum can exceed 128 bits. The balance cannot, so the wrapped total is exact.
            *sum = sum.wrapping_add(amount);
        }
    }
}
