//! Decompression of gzip with a limit on expansion, and recognition of binary files that were given by mistake.

use std::io::{self, Cursor, Read};

use flate2::read::MultiGzDecoder;

use super::input::{InputReader, RecordInput};
use super::options::Compression;
use super::{GZIP_ALLOWANCE, InputError, MAX_GZIP_RATIO};

/// Bytes at the start that are examined for a signature and for the encoding.
const HEAD_BYTES: u64 = 64 << 10;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

const EXPORT: &str = "export the data as CSV and give that file";
const UNPACK: &str = "unpack it first; only one layer of gzip is read directly";
/// Offset and bytes of a signature, the kind of file, and what to do with it.
const SIGNATURES: &[(usize, &[u8], &str, &str)] = &[
    (0, b"PK\x03\x04", "a zip archive or a spreadsheet (xlsx, ods)", "unpack the archive, or save the sheet as CSV"),
    (0, b"\xd0\xcf\x11\xe0", "an Office document (xls)", EXPORT),
    (0, b"PAR1\x15", "a Parquet file", EXPORT),
    (0, b"SQLite format 3\0", "an SQLite database", EXPORT),
    (0, b"%PDF-", "a PDF document", EXPORT),
    (0, b"<?xml", "an XML document", EXPORT),
    (0, GZIP_MAGIC, "compressed with gzip", UNPACK),
    (0, b"\x28\xb5\x2f\xfd", "compressed with zstd", UNPACK),
    (0, b"\xfd7zXZ\0", "compressed with xz", UNPACK),
    (4, b"1AY&SY", "compressed with bzip2", UNPACK),
    (0, b"7z\xbc\xaf", "a 7z archive", UNPACK),
    (257, b"ustar\0", "a tar archive", UNPACK),
    (257, b"ustar  \0", "a tar archive", UNPACK),
];

/// The uncompressed bytes of an input.
pub(super) struct Unpacked {
    pub(super) gzip: bool,
    /// The first bytes.
    pub(super) head: Cursor<Vec<u8>>,
    /// The bytes after `head`.
    pub(super) rest: Box<dyn Read + Send>,
}

pub(super) fn open(input: &RecordInput, compression: Option<Compression>) -> Result<Unpacked, InputError> {
    let mut magic = Vec::new();
    input.reader().take(2).read_to_end(&mut magic)?;
    let gzip = compression.map_or(magic == GZIP_MAGIC, |given| given == Compression::Gzip);
    let mut rest: Box<dyn Read + Send> = if gzip {
        Box::new(Gunzip { decoder: MultiGzDecoder::new(input.reader()), produced: 0 })
    } else {
        Box::new(input.reader())
    };
    let mut head = Vec::new();
    rest.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    for (offset, signature, kind, hint) in SIGNATURES {
        if head.get(*offset..).is_some_and(|bytes| bytes.starts_with(signature)) {
            return Err(InputError::whole(format!("is {kind}, not CSV or JSON")).with_hint(hint));
        }
    }
    let head = Cursor::new(head);
    Ok(Unpacked { gzip, head, rest })
}

struct Gunzip {
    decoder: MultiGzDecoder<InputReader>,
    produced: u64,
}

impl Read for Gunzip {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.decoder.read(buffer).map_err(|error| {
            let text = match error.kind() {
                io::ErrorKind::UnexpectedEof => "is a truncated gzip file".to_owned(),
                io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => format!("is a corrupt gzip file: {error}"),
                _ => return error,
            };
            InputError::whole(text).with_hint("copy or download it again").into()
        })?;
        self.produced = self.produced.saturating_add(count as u64);
        let consumed = self.decoder.get_ref().position;
        if self.produced > GZIP_ALLOWANCE.max(consumed.saturating_mul(MAX_GZIP_RATIO)) {
            let text = format!("expands to more than {MAX_GZIP_RATIO} times its size, the limit for gzip");
            let problem = InputError::whole(text).with_hint("if you trust the file, unpack it first");
            return Err(problem.into());
        }
        Ok(count)
    }
}
