//! A chain as Parquet tables, for SQL engines such as DuckDB and Spark.
//!
//! A [`TableWriter`] takes blocks with their outcomes and writes `DIR/TABLE/FIRST-LAST.parquet` for each [`Table`] and
//! each aligned range of [`RANGE_BLOCKS`] heights. It executes nothing and keeps no state but the chain's context, so
//! its memory does not grow with the chain. A later writer continues in the same directory, and replaces the files of
//! the last range. The tables are as trustworthy as their source: no signature is checked here.
//!
//! [`write_rows`] gives the same rows to any other [`RowSink`], such as the SQL mirror.

mod directory;
mod error;
mod file;
mod range;
mod rows;
mod schema;
mod sink;
mod state;
mod writer;

pub use self::error::TablesError;
pub use self::range::RANGE_BLOCKS;
pub use self::rows::{level_4_row, write_rows};
pub use self::schema::{Column, ColumnType, Table};
pub use self::sink::{Cell, RowSink};
pub use self::writer::{TableWriter, TablesSummary};
