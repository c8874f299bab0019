//! The interface between the rows of a block and their destination: Parquet files, or the SQL mirror.

use quipu_crypto::id::TimeMs;

use super::schema::Table;

/// 9999-12-31T00:00:00Z. A deadline can be any number, but engines and their drivers fail on years of five digits.
const LATEST_TIME: TimeMs = TimeMs(253_402_214_400_000);

/// A destination for the rows of [`write_rows`](super::write_rows).
pub trait RowSink {
    /// Why a row cannot be added.
    type Error;

    /// Adds a row. The cells of `parts` and `appended`, one after another, are those of [`Table::columns`]. `appended`
    /// has the columns for queries over several ledgers, which Parquet tables of format 1 lack.
    ///
    /// # Errors
    /// If the destination fails.
    fn push<'a>(&mut self, table: Table, parts: &[&[Cell<'a>]], appended: &[&[Cell<'a>]]) -> Result<(), Self::Error>;
}

/// The value of one column in one row.
#[derive(Clone, Copy, Debug)]
pub enum Cell<'a> {
    /// SQL's NULL.
    Null,
    /// A boolean.
    Flag(bool),
    /// A number, which is stored as at most `i64::MAX`.
    Number(u64),
    /// A time up to 9999-12-31.
    Time(TimeMs),
    /// An amount of at most 38 digits.
    Decimal(i128),
    /// Bytes, which are UTF-8 in a text column.
    Binary(&'a [u8]),
    /// A list of texts.
    List(&'a [String]),
}

impl<'a> Cell<'a> {
    /// The cell of a text column.
    #[must_use]
    pub const fn text(text: &'a str) -> Self {
        Self::Binary(text.as_bytes())
    }

    /// The bytes as text, or null if they are not UTF-8.
    pub(super) fn if_text(bytes: &'a [u8]) -> Self {
        str::from_utf8(bytes).map_or(Self::Null, Self::text)
    }

    pub(super) fn time(time: TimeMs) -> Self {
        Self::Time(time.min(LATEST_TIME))
    }

    pub(super) fn count(count: usize) -> Self {
        Self::Number(u64::try_from(count).unwrap_or(u64::MAX))
    }
}
