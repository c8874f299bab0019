//! A row, encoded for one of the two databases.

use std::borrow::Cow;
use std::iter;
use std::time::Duration;

use bytes::BufMut;
use jiff::civil::{DateTime, datetime};
use quipu_analytics::tables::Cell;
use tokio_postgres::types::Type;

use crate::schema::Dialect;

const UNIX_EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
/// 2000-01-01, from which PostgreSQL counts microseconds.
const POSTGRES_EPOCH_MS: i64 = 946_684_800_000;

/// The fields of a row: each is a big-endian `i32` length, or -1 for NULL, and that many bytes.
///
/// That is the framing of PostgreSQL's binary `COPY` and of its arrays. For SQLite, times, amounts and lists are text.
#[derive(Clone, Default)]
pub(crate) struct Row(Vec<u8>);

impl Row {
    /// A row of text or binary fields, which are the same in both databases.
    pub(crate) fn of(fields: &[impl AsRef<[u8]>]) -> Self {
        let mut row = Self::default();
        fields.iter().for_each(|field| row.push_field(Some(field.as_ref())));
        row
    }

    /// The start of a one-dimensional PostgreSQL array. Its elements follow as fields.
    pub(crate) fn array(element: &Type, count: usize) -> Self {
        let dimensions = 1;
        let has_nulls = 1;
        let first_index = 1;
        let header = [dimensions, has_nulls, element.oid().cast_signed(), length(count), first_index];
        Self(header.map(i32::to_be_bytes).concat())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn fields(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let mut rest = self.bytes();
        iter::from_fn(move || {
            let length;
            (length, rest) = rest.split_first_chunk()?;
            let length = usize::try_from(i32::from_be_bytes(*length)).ok();
            Some(length.and_then(|length| rest.split_off(..length)))
        })
    }

    /// The first field, unless it is NULL.
    pub(crate) fn first(&self) -> Option<&[u8]> {
        self.fields().next()?
    }

    pub(crate) fn push_field(&mut self, field: Option<&[u8]>) {
        self.0.put_i32(field.map_or(-1, |bytes| length(bytes.len())));
        self.0.extend_from_slice(field.unwrap_or_default());
    }

    pub(crate) fn push(&mut self, dialect: Dialect, cell: Cell<'_>) {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let mut push = |bytes: &[u8]| self.push_field(Some(bytes));
        match (cell, dialect) {
            (Cell::Null, _) => self.push_field(None),
            (Cell::Flag(flag), _) => push(&[flag.into()]),
            (Cell::Number(number), _) => push(&signed(number).to_be_bytes()),
            (Cell::Binary(bytes), _) => push(bytes),
            (Cell::Time(time), Dialect::Postgres) => {
                let millis = signed(time.0).saturating_sub(POSTGRES_EPOCH_MS);
                push(&millis.saturating_mul(1000).to_be_bytes());
            }
            (Cell::Time(time), Dialect::Sqlite) => {
                push(format!("{:.3}Z", UNIX_EPOCH.saturating_add(Duration::from_millis(time.0))).as_bytes());
            }
            (Cell::Decimal(units), Dialect::Postgres) => push(&numeric(units)),
            (Cell::Decimal(units), Dialect::Sqlite) => push(units.to_string().as_bytes()),
            (Cell::List(names), Dialect::Postgres) => {
                let mut array = Self::array(&Type::TEXT, names.len());
                names.iter().for_each(|name| array.push_field(Some(&escaped(name.as_bytes()))));
                push(array.bytes());
            }
            (Cell::List(names), Dialect::Sqlite) => {
                let names = names.iter().map(|name| escaped_text(name));
                push(serde_json::Value::from_iter(names).to_string().as_bytes());
            }
        }
    }
}

/// The value of a field that holds a height, a position or a version.
pub(crate) fn number(field: &[u8]) -> Option<u64> {
    i64::from_be_bytes(field.try_into().ok()?).try_into().ok()
}

/// A name without NUL, which PostgreSQL's `text` cannot hold. Different names stay different.
pub(crate) fn escaped_text(name: &str) -> String {
    name.replace('\\', r"\\").replace('\0', r"\0")
}

/// Like [`escaped_text`] for the bytes of a name, which rarely need a copy.
pub(crate) fn escaped(name: &[u8]) -> Cow<'_, [u8]> {
    if name.contains(&0) || name.contains(&b'\\') {
        escaped_text(&String::from_utf8_lossy(name)).into_bytes().into()
    } else {
        name.into()
    }
}

fn length(count: usize) -> i32 {
    i32::try_from(count).expect("the limits of a block and a batch are far below 2 GiB")
}

/// PostgreSQL's binary `numeric`, with ten digits of base 10,000. The server strips the leading zeros.
fn numeric(units: i128) -> Vec<u8> {
    let mut digits = [0_u16; 10];
    let mut rest = units.unsigned_abs();
    for digit in digits.iter_mut().rev() {
        *digit = (rest % 10_000) as u16;
        rest /= 10_000;
    }
    let count = 10;
    let first_exponent = 9;
    let sign = if units < 0 { 0x4000 } else { 0 };
    let scale = 0;
    [count, first_exponent, sign, scale].into_iter().chain(digits).flat_map(u16::to_be_bytes).collect()
}
