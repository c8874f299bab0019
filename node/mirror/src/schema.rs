//! The mirror's tables, and the statements on them. This is a stored format: a change needs a new [`SCHEMA_VERSION`].
//!
//! Values are always parameters. The only outside text in a statement is the schema's name, as a quoted identifier.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use quipu_analytics::tables::ColumnType::{self, Binary, Decimal, Flag, List, Number, Text, Time};
use quipu_analytics::tables::{Cell, Table};

use crate::row::{Row, escaped};

pub(crate) const SCHEMA_VERSION: u64 = 2;
/// The names of the views and of the one index that is not a primary key, in version 1.
pub(crate) const OTHER_NAMES: [&str; 3] = ["history", "payments", "quipu_holds_by_id"];
/// The view that version 2 adds.
pub(crate) const STATUS_VIEW: &str = "account_statuses";
/// The primary key of a table with at most one row for each operation.
const OPERATION: &[&str] = &["ledger", "height", "position", "operation"];
/// The one text column that is `jsonb` in PostgreSQL.
pub(crate) const VALUE_JSON: &str = "value_json";

/// The tables that only grow. Each key follows the order of the chain, so that an insert touches only the end of its
/// index. An index in any other order costs a page write for each row, so users add only those that they need.
pub(crate) static CHAIN_TABLES: LazyLock<BTreeMap<Table, SqlTable>> = LazyLock::new(|| {
    let keys: [(Table, &[&str]); 11] = [
        (Table::Blocks, &["ledger", "height"]),
        (Table::Transactions, &["ledger", "height", "position"]),
        (Table::Members, &["ledger", "height", "key"]),
        (Table::Writes, OPERATION),
        (Table::Assets, OPERATION),
        (Table::Accounts, OPERATION),
        (Table::Postings, &["ledger", "height", "position", "operation", "account_id"]),
        (Table::Holds, OPERATION),
        (Table::RefundedPayments, OPERATION),
        (Table::StatusChanges, OPERATION),
        (Table::IssuerChanges, OPERATION),
    ];
    keys.map(|(table, key)| (table, SqlTable::new(table.name(), parquet_columns(table), key))).into()
});

pub(crate) static STATE: LazyLock<SqlTable> = LazyLock::new(|| {
    let json = Column { is_optional: true, ..Column::new(VALUE_JSON, Text) };
    SqlTable::new("state", parquet_columns(Table::Writes).chain([json]), &["ledger", "namespace", "key"])
});

/// The writes whose value is JSON that `value_json` cannot hold.
pub(crate) static OMISSIONS: LazyLock<SqlTable> = LazyLock::new(|| {
    let is_kept = |column: &Column| [OPERATION, &["namespace", "key", "key_text"]].concat().contains(&column.name);
    let columns = parquet_columns(Table::Writes).filter(is_kept);
    SqlTable::new("json_omissions", columns.chain([Column::new("reason", Text)]), OPERATION)
});

pub(crate) static BALANCES: LazyLock<SqlTable> = LazyLock::new(|| {
    let columns = [
        Column::new("namespace", Text),
        Column::new("asset", Text),
        Column::new("account_id", Text),
        Column::new("available", Decimal),
        Column::new("held", Decimal),
        Column::new("ledger", Text),
    ];
    SqlTable::new("balances", columns, &["ledger", "namespace", "asset", "account_id"])
});

pub(crate) static POSITIONS: LazyLock<SqlTable> = LazyLock::new(|| {
    let columns = [
        Column::new("ledger", Text),
        Column::new("schema_version", Number),
        Column::new("network", Text),
        Column::new("height", Number),
        Column::new("hash", Text),
        Column::new("context", Binary),
    ];
    SqlTable::new("quipu_mirror", columns, &["ledger"])
});

pub(crate) fn version_1_tables() -> impl Iterator<Item = &'static SqlTable> {
    let chain = CHAIN_TABLES.range(..=Table::Holds).map(|(_, table)| table);
    chain.chain([&*STATE, &*BALANCES, &*POSITIONS])
}

/// The tables that version 2 adds. It adds no column, which would break a user's view or trigger that has `*`.
pub(crate) fn version_2_tables() -> impl Iterator<Item = &'static SqlTable> {
    let chain = CHAIN_TABLES.range(Table::RefundedPayments..).map(|(_, table)| table);
    chain.chain([&*OMISSIONS])
}

pub(crate) fn chain_table(table: Table) -> &'static SqlTable {
    CHAIN_TABLES.get(&table).expect("only `operations` is not mirrored")
}

fn parquet_columns(table: Table) -> impl Iterator<Item = Column> {
    table
        .columns()
        .into_iter()
        .map(|column| Column { is_optional: column.is_optional, ..Column::new(column.name, column.kind) })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Postgres,
    Sqlite,
}

#[derive(Clone, Copy)]
pub(crate) struct Column {
    pub(crate) name: &'static str,
    pub(crate) kind: ColumnType,
    is_optional: bool,
}

impl Column {
    pub(crate) const fn new(name: &'static str, kind: ColumnType) -> Self {
        Self { name, kind, is_optional: false }
    }

    fn definition(&self, dialect: Dialect) -> String {
        let (postgres, sqlite) = match self.kind {
            Flag => ("boolean", "INTEGER"),
            Number => ("bigint", "INTEGER"),
            Time => ("timestamptz", "TEXT"),
            Decimal => ("numeric(38, 0)", "TEXT"),
            Binary => ("bytea", "BLOB"),
            Text if self.name == VALUE_JSON => ("jsonb", "TEXT"),
            Text => ("text", "TEXT"),
            List => ("text[]", "TEXT"),
        };
        let kind = if dialect == Dialect::Postgres { postgres } else { sqlite };
        format!("{} {kind}{}", self.name, if self.is_optional { "" } else { " NOT NULL" })
    }
}

pub(crate) struct SqlTable {
    pub(crate) name: &'static str,
    pub(crate) columns: Vec<Column>,
    /// The primary key. Its constraint is named `quipu_TABLE_key`, by which the mirror recognises its own tables.
    pub(crate) key: Vec<Column>,
}

impl SqlTable {
    fn new(name: &'static str, columns: impl IntoIterator<Item = Column>, key: &[&str]) -> Self {
        let columns = Vec::from_iter(columns);
        let find =
            |name: &&str| *columns.iter().find(|column| column.name == *name).expect("a key consists of columns");
        let key = key.iter().map(find).collect();
        Self { name, columns, key }
    }

    /// The field of one of this table's rows, or `None` if the table has no such column.
    pub(crate) fn field<'r>(&self, row: &'r Row, name: &str) -> Option<Option<&'r [u8]>> {
        row.fields().nth(self.columns.iter().position(|column| column.name == name)?)
    }

    /// A row that has the fields of a row of `writes` in the columns of the same name, and `cells` in the others.
    pub(crate) fn row_beside(&self, write: &Row, dialect: Dialect, cells: &[Cell<'_>]) -> Row {
        let mut row = Row::default();
        let mut cells = cells.iter().copied();
        for column in &self.columns {
            match chain_table(Table::Writes).field(write, column.name).ok_or_else(|| cells.next()) {
                Ok(field) => row.push_field(field),
                Err(Some(Cell::Binary(name))) => row.push_field(Some(&escaped(name))),
                Err(cell) => row.push(dialect, cell.unwrap_or(Cell::Null)),
            }
        }
        row
    }

    fn is_key(&self, column: &Column) -> bool {
        self.key.iter().any(|key| key.name == column.name)
    }
}

/// Writes statements for one database.
///
/// A statement's parameters are *input rows*. SQLite runs the statement for each row. PostgreSQL gets an array for each
/// column, which needs neither a round trip for each row nor the privilege to create a temporary table.
pub(crate) struct Sql {
    pub(crate) dialect: Dialect,
    /// What precedes a table's name: the quoted schema and a dot, or nothing in SQLite.
    pub(crate) prefix: String,
}

impl Sql {
    /// `schema` is `None` for SQLite.
    pub(crate) fn new(schema: Option<&str>) -> Self {
        Self {
            dialect: schema.map_or(Dialect::Sqlite, |_| Dialect::Postgres),
            prefix: schema.map(|name| quoted(name) + ".").unwrap_or_default(),
        }
    }

    fn create_table(&self, SqlTable { name, columns, key }: &SqlTable) -> String {
        let prefix = &self.prefix;
        let columns = list(columns, |it| it.definition(self.dialect));
        let key = names(key);
        format!("CREATE TABLE {prefix}{name} ({columns}, CONSTRAINT quipu_{name}_key PRIMARY KEY ({key}));")
    }

    /// Nothing here depends on a table of version 1, so that restoring a dump of that version can drop those.
    pub(crate) fn create_version_2(&self) -> String {
        let tables = String::from_iter(version_2_tables().map(|table| self.create_table(table)));
        let prefix = &self.prefix;
        let account = names(&BALANCES.key);
        format!(
            "{tables} CREATE VIEW {prefix}{STATUS_VIEW} AS SELECT {account}, status, time FROM (
                SELECT {account}, status, time,
                    row_number() OVER (PARTITION BY {account} ORDER BY height DESC, position DESC, operation DESC) AS age
                FROM {prefix}status_changes
            ) AS changes WHERE age = 1 AND status <> 'active';"
        )
    }

    pub(crate) fn create_version_1(&self) -> String {
        let prefix = &self.prefix;
        let [history, payments, holds_by_id] = OTHER_NAMES;
        let tables = String::from_iter(version_1_tables().map(|table| self.create_table(table)));
        format!(
            "{tables}
            CREATE INDEX {holds_by_id} ON {prefix}holds (ledger, namespace, account_id, hold_id);
            CREATE VIEW {prefix}{history} AS SELECT * FROM {prefix}writes WHERE NOT moved;
            CREATE VIEW {prefix}{payments} AS SELECT * FROM {prefix}postings WHERE CAST(amount AS numeric) > 0;"
        )
    }

    /// The input rows as a query.
    pub(crate) fn input(&self, columns: &[Column]) -> String {
        let numbers = 1..=columns.len();
        match self.dialect {
            Dialect::Postgres => format!("SELECT {}", list(numbers, |number| format!("unnest(${number})"))),
            Dialect::Sqlite => format!("VALUES ({})", list(numbers, |number| format!("?{number}"))),
        }
    }

    /// The clauses that select the rows of `table` whose `columns` equal an input row.
    pub(crate) fn matching(&self, table: &str, columns: &[Column]) -> String {
        let prefix = &self.prefix;
        let names = names(columns);
        let input = self.input(columns);
        let operator = if self.dialect == Dialect::Postgres { "IN" } else { "=" };
        format!("FROM {prefix}{table} WHERE ({names}) {operator} ({input})")
    }

    pub(crate) fn insert(&self, SqlTable { name, columns, .. }: &SqlTable) -> String {
        format!("INSERT INTO {}{name} ({}) {}", self.prefix, names(columns), self.input(columns))
    }

    /// Replaces the row that has the key of an input row. Only for SQLite.
    pub(crate) fn update(table: &SqlTable) -> String {
        let [key, others] = [true, false].map(|is_key| {
            let columns = table.columns.iter().zip(1_usize..).filter(|(it, _)| table.is_key(it) == is_key);
            Vec::from_iter(columns.map(|(column, number)| format!("{} = ?{number}", column.name)))
        });
        format!("UPDATE {} SET {} WHERE {}", table.name, others.join(", "), key.join(" AND "))
    }

    pub(crate) fn upsert(&self, table: &SqlTable) -> String {
        let updated = table.columns.iter().filter(|column| !table.is_key(column));
        let updates = list(updated, |Column { name, .. }| format!("{name} = excluded.{name}"));
        let insert = self.insert(table);
        let key = names(&table.key);
        format!("{insert} ON CONFLICT ({key}) DO UPDATE SET {updates}")
    }
}

pub(crate) fn quoted(identifier: &str) -> String {
    format!("\"{}\"", identifier.replace('"', "\"\""))
}

pub(crate) fn names(columns: &[Column]) -> String {
    list(columns, |column| column.name.to_owned())
}

fn list<T>(items: impl IntoIterator<Item = T>, write: impl Fn(T) -> String) -> String {
    Vec::from_iter(items.into_iter().map(write)).join(", ")
}
