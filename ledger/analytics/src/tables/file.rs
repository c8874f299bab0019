//! Parquet files. Rows are buffered by column, and written as a row group when they reach a size in bytes.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, mem};

use bytes::Bytes;
use parquet::basic::{Compression, ZstdLevel};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::record::RowAccessor;
use parquet::schema::parser::parse_message_type;

use super::error::{TablesError, at};
use super::schema::{Format, Table};
use super::sink::{Cell, RowSink};

/// A row group ends with the row that brings its buffers to this size.
const ROW_GROUP_BYTES: usize = 16 * 1024 * 1024;

/// Columns whose values rarely repeat or can be large. A dictionary or statistics would only cost time.
const UNINDEXED_COLUMNS: [&str; 4] = ["value", "value_text", "id", "transaction_id"];

/// The open files of one range, one for each table.
pub(super) struct RangeFiles {
    files: BTreeMap<Table, TableFile>,
    format: Format,
}

impl RangeFiles {
    pub(super) fn create(path_of: impl Fn(Table) -> PathBuf, format: Format) -> Result<Self, TablesError> {
        let create = |table| Ok((table, TableFile::create(path_of(table), table, format)?));
        let files = format.tables().map(create).collect::<Result<_, _>>()?;
        Ok(Self { files, format })
    }

    pub(super) fn finish(self) -> Result<(), TablesError> {
        self.files.into_values().try_for_each(TableFile::finish)
    }
}

impl RowSink for RangeFiles {
    type Error = TablesError;

    fn push<'a>(&mut self, table: Table, parts: &[&[Cell<'a>]], appended: &[&[Cell<'a>]]) -> Result<(), TablesError> {
        let appended = if self.format == Format::Basic { &[] } else { appended };
        self.files.get_mut(&table).map_or(Ok(()), |file| file.push(parts, appended))
    }
}

/// The buffered values of one column. Only the fields for the column's type are used.
#[derive(Default)]
struct Column {
    /// Parquet's definition levels: 0 for a null or an empty list, and 1 for a value.
    definitions: Vec<i16>,
    /// Parquet's repetition levels of a list: 0 starts a row, and 1 continues it.
    repetitions: Vec<i16>,
    flags: Vec<bool>,
    numbers: Vec<i64>,
    /// All binary values, one after another, and the length of each.
    bytes: Vec<u8>,
    lengths: Vec<usize>,
}

impl Column {
    fn push(&mut self, cell: Cell<'_>) {
        match cell {
            Cell::Null => self.definitions.push(0),
            Cell::Flag(flag) => {
                self.definitions.push(1);
                self.flags.push(flag);
            }
            Cell::Number(number) => {
                self.definitions.push(1);
                self.numbers.push(i64::try_from(number).unwrap_or(i64::MAX));
            }
            Cell::Binary(bytes) => {
                self.definitions.push(1);
                self.bytes.extend_from_slice(bytes);
                self.lengths.push(bytes.len());
            }
            Cell::Time(time) => self.push(Cell::Number(time.0)),
            Cell::Decimal(units) => self.push(Cell::Binary(&units.to_be_bytes())),
            Cell::List(items) => {
                self.repetitions.push(0);
                self.repetitions.extend(items.iter().skip(1).map(|_| 1));
                if items.is_empty() {
                    self.push(Cell::Null);
                }
                items.iter().for_each(|item| self.push(Cell::text(item)));
            }
        }
    }

    /// The bytes that are in use, apart from the repetition levels and flags, which are fewer.
    fn size(&self) -> usize {
        let numbers = size_of_val(self.numbers.as_slice()).saturating_add(size_of_val(self.lengths.as_slice()));
        let others = size_of_val(self.definitions.as_slice()).saturating_add(self.bytes.len());
        numbers.saturating_add(others)
    }

    fn write(self, writer: &mut ColumnWriter<'_>) -> Result<usize, ParquetError> {
        // The writer ignores the definition levels of a required column.
        let definitions = Some(self.definitions.as_slice());
        let repetitions = Some(self.repetitions.as_slice()).filter(|levels| !levels.is_empty());
        let mut bytes = Bytes::from(self.bytes);
        let arrays = self.lengths.iter().map(|length| ByteArray::from(bytes.split_to(*length)));
        match writer {
            ColumnWriter::BoolColumnWriter(writer) => writer.write_batch(&self.flags, definitions, None),
            ColumnWriter::Int64ColumnWriter(writer) => writer.write_batch(&self.numbers, definitions, None),
            ColumnWriter::ByteArrayColumnWriter(writer) => {
                writer.write_batch(&Vec::from_iter(arrays), definitions, repetitions)
            }
            ColumnWriter::FixedLenByteArrayColumnWriter(writer) => {
                writer.write_batch(&Vec::from_iter(arrays.map(FixedLenByteArray::from)), definitions, None)
            }
            _ => Err(ParquetError::General("no table has a column of this type".to_owned())),
        }
    }
}

/// A file that is being written.
struct TableFile {
    path: PathBuf,
    writer: SerializedFileWriter<File>,
    columns: Vec<Column>,
}

impl TableFile {
    fn create(path: PathBuf, table: Table, format: Format) -> Result<Self, TablesError> {
        let mut properties = WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default()));
        for name in UNINDEXED_COLUMNS {
            properties = properties
                .set_column_dictionary_enabled(name.into(), false)
                .set_column_statistics_enabled(name.into(), EnabledStatistics::None);
        }
        let file = File::create_new(&path).map_err(at(&path))?;
        let schema = parse_message_type(&table.schema(format)).expect("the schemas are valid");
        let writer = SerializedFileWriter::new(file, Arc::new(schema), Arc::new(properties.build()));
        let writer = writer.map_err(write_error(&path))?;
        let columns = writer.schema_descr().columns().iter().map(|_| Column::default());
        Ok(Self { path, columns: columns.collect(), writer })
    }

    /// Adds a row. The cells of `parts` and `appended`, one after another, are those of the table's columns.
    fn push<'a>(&mut self, parts: &[&[Cell<'a>]], appended: &[&[Cell<'a>]]) -> Result<(), TablesError> {
        let parts = parts.iter().chain(appended);
        let count: usize = parts.clone().map(|part| part.len()).sum();
        assert_eq!(count, self.columns.len(), "a row has one cell for each column");
        for (column, cell) in self.columns.iter_mut().zip(parts.copied().flatten()) {
            column.push(*cell);
        }
        if self.buffered() >= ROW_GROUP_BYTES {
            self.write_row_group().map_err(write_error(&self.path))?;
        }
        Ok(())
    }

    /// Writes the remaining rows and the footer, and fsyncs the file.
    fn finish(mut self) -> Result<(), TablesError> {
        if self.buffered() > 0 {
            self.write_row_group().map_err(write_error(&self.path))?;
        }
        self.writer.finish().map_err(write_error(&self.path))?;
        self.writer.inner().sync_all().map_err(at(&self.path))
    }

    fn buffered(&self) -> usize {
        self.columns.iter().map(Column::size).sum()
    }

    fn write_row_group(&mut self) -> Result<(), ParquetError> {
        let mut group = self.writer.next_row_group()?;
        for column in &mut self.columns {
            let mut writer = group.next_column()?.expect("there is one buffer for each column");
            mem::take(column).write(writer.untyped())?;
            writer.close()?;
        }
        group.close().map(drop)
    }
}

/// Reads the `hash` column of a row in a file of [`Table::Blocks`].
pub(super) fn read_block_hash(path: &Path, row: usize) -> Result<String, TablesError> {
    const HASH_COLUMN: usize = 2;
    let file = File::open(path).map_err(at(path))?;
    let read = || {
        let reader = SerializedFileReader::new(file).ok()?;
        let row = reader.get_row_iter(None).ok()?.nth(row)?.ok()?;
        let hash = (row.len() > HASH_COLUMN).then(|| row.get_string(HASH_COLUMN));
        hash?.ok().cloned()
    };
    read().ok_or_else(|| TablesError::Damaged(path.to_owned()))
}

/// Unwraps an I/O error, such as a full disk, so that the caller sees its kind.
fn write_error(path: &Path) -> impl FnOnce(ParquetError) -> TablesError {
    move |error| {
        at(path)(match error {
            ParquetError::External(cause) => cause.downcast().map_or_else(io::Error::other, |cause| *cause),
            other => io::Error::other(other),
        })
    }
}
