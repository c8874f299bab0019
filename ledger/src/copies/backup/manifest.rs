//! The text format of a backup manifest, specified in `FORMAT.md`.
//!
//! The encoding is canonical: the parser rejects any text that the encoder would not produce. The last line is a hash
//! of all the others, which detects truncation. File names are restricted to the characters that RocksDB uses, so they
//! cannot point outside the backup directory.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::str::FromStr;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, NetworkId};

use super::FileMismatch;
use crate::storage::store::StoreSummary;

/// The maximum size of a manifest in bytes, enough for five million files.
pub const MAX_MANIFEST_BYTES: usize = 512 * 1024 * 1024;
/// The maximum length of a file name or node name in bytes.
const MAX_NAME_BYTES: usize = 64;
/// The first line of a manifest: the format name and version.
const TITLE: &str = "quipu-backup 1";

/// The description of a backup: its origin, the state of its store, and its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupManifest {
    /// The name of the node that made the backup.
    pub node: String,
    /// The store's identity and heights at the time of the backup.
    pub standing: StoreSummary,
    /// The files of the store by name.
    pub files: BTreeMap<String, FileRecord>,
}

/// The expected length and hash of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileRecord {
    /// The file's length in bytes.
    pub length: u64,
    /// The hash of the file's contents.
    pub hash: Hash,
}

/// An error in parsing a backup manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The text is longer than [`MAX_MANIFEST_BYTES`].
    #[error("it is larger than the {MAX_MANIFEST_BYTES} bytes allowed for a manifest")]
    TooLong,
    /// The first line does not have the expected format name and version.
    #[error("its first line is not '{TITLE}': it is not a manifest, or was written by another version of Quipu")]
    Title,
    /// The hash in the last line does not match, or the text is not UTF-8.
    #[error("its last line is not the hash of the lines before it: it was truncated or modified")]
    Hash,
    /// The line with this keyword is missing or cannot be parsed.
    #[error("its '{0}' line is missing or invalid")]
    Line(&'static str),
    /// The text parses, but is not the canonical encoding.
    #[error("it is not in canonical form: lines are out of order, duplicated or formatted differently")]
    Form,
}

impl FileRecord {
    /// Returns how `found` differs from this record, if it does.
    pub(super) fn mismatch(&self, found: Self) -> Option<FileMismatch> {
        if found.length != self.length {
            return Some(self.length_mismatch(found.length));
        }
        (found.hash != self.hash).then_some(FileMismatch::Content)
    }

    pub(super) const fn length_mismatch(&self, found: u64) -> FileMismatch {
        let expected = self.length;
        FileMismatch::Length { expected, found }
    }
}

impl BackupManifest {
    /// The total size of all files in bytes.
    #[must_use]
    pub fn length(&self) -> u64 {
        self.files.values().fold(0, |sum, file| sum.saturating_add(file.length))
    }

    /// Encodes the manifest as text.
    #[must_use]
    pub fn encode(&self) -> String {
        let StoreSummary { network, incarnation, tip, executed, certified } = self.standing;
        let mut text = format!(
            "{TITLE}\nnetwork {network}\nnode {}\nincarnation {incarnation}\ntip {} {} {}\nexecuted {executed}\n\
             certified {certified}\n",
            self.node, tip.height, tip.term, tip.hash,
        );
        for (name, file) in &self.files {
            // Writing into a string does not fail.
            let _ = writeln!(text, "file {} {} {name}", file.length, file.hash);
        }
        let end = checksum_line(&text);
        text.push_str(&end);
        text
    }

    /// Parses a manifest.
    ///
    /// # Errors
    /// [`ManifestError`] for any text that [`Self::encode`] would not produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        if bytes.len() > MAX_MANIFEST_BYTES {
            return Err(ManifestError::TooLong);
        }
        let text = str::from_utf8(bytes).map_err(|_| ManifestError::Hash)?;
        if text.lines().next() != Some(TITLE) {
            return Err(ManifestError::Title);
        }
        let body = text.rfind("end ").and_then(|end| text.split_at_checked(end));
        let (body, _) = body.filter(|(body, end)| checksum_line(body) == *end).ok_or(ManifestError::Hash)?;
        let manifest = Self::parse_lines(body)?;
        (manifest.encode() == text).then_some(manifest).ok_or(ManifestError::Form)
    }

    fn parse_lines(text: &str) -> Result<Self, ManifestError> {
        let mut lines = text.lines().skip(1);
        let mut next = |name| lines.next().and_then(|line| line_value(line, name)).ok_or(ManifestError::Line(name));
        let network = NetworkId(parse_value(next("network")?, "network")?);
        let node = next("node")?;
        let node = is_valid_name(node).then(|| node.to_owned()).ok_or(ManifestError::Line("node"))?;
        let summary = StoreSummary {
            network,
            incarnation: parse_value(next("incarnation")?, "incarnation")?,
            tip: parse_block_id(next("tip")?).ok_or(ManifestError::Line("tip"))?,
            executed: parse_value(next("executed")?, "executed")?,
            certified: parse_value(next("certified")?, "certified")?,
        };
        let files =
            lines.map(|line| line_value(line, "file").and_then(parse_file_record).ok_or(ManifestError::Line("file")));
        let files = files.collect::<Result<_, _>>()?;
        Ok(Self { node, standing: summary, files })
    }
}

/// Returns the checksum line that follows `text`.
fn checksum_line(text: &str) -> String {
    format!("end {}\n", Hash::of(Context::BackupManifest, &[text.as_bytes()]))
}

fn line_value<'t>(line: &'t str, name: &str) -> Option<&'t str> {
    line.strip_prefix(name)?.strip_prefix(' ')
}

fn parse_value<T: FromStr>(text: &str, name: &'static str) -> Result<T, ManifestError> {
    text.parse().map_err(|_| ManifestError::Line(name))
}

fn parse_block_id(text: &str) -> Option<BlockId> {
    let mut words = text.split(' ');
    Some(BlockId {
        height: words.next()?.parse().ok()?,
        term: words.next()?.parse().ok()?,
        hash: words.next()?.parse().ok()?,
    })
}

fn parse_file_record(text: &str) -> Option<(String, FileRecord)> {
    let (length, rest) = text.split_once(' ')?;
    let (hash, name) = rest.split_once(' ')?;
    let record = FileRecord { length: length.parse().ok()?, hash: hash.parse().ok()? };
    // A leading dot is rejected to exclude `.` and `..`.
    (is_valid_name(name) && !name.starts_with('.')).then(|| (name.to_owned(), record))
}

/// Whether `name` is a valid node name or RocksDB file name. Slashes and spaces are not allowed.
fn is_valid_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(allowed)
}
