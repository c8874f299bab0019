//! The genesis file: the TOML document that people review and sign.
//!
//! The network is defined by the canonical [`Genesis`] derived from the document, so comments, spacing and the order of
//! tables have no effect. [`GenesisDocument::parse`] round-trips the output of [`GenesisDocument::to_toml`]. Unknown
//! fields are rejected, never ignored.
//!
//! A document that parses may still be invalid or unsigned. [`GenesisDocument::validate`] checks the definition, and
//! the ceremony functions check the signatures.

use std::path::{Path, PathBuf};

use quipu_crypto::id::{NetworkId, Slot, TimeMs};
use quipu_crypto::signature::Signature;
use quipu_ledger::block::{BFT_HEADER_VERSION, HEADER_VERSIONS};
use quipu_ledger::membership::Membership;

use crate::diagnostic::{DiagnosticCollector, GenesisDiagnostic, GenesisDiagnostics, GenesisProblem, TomlLocation};
use crate::file::{self, FileError};
use crate::genesis::Genesis;
use crate::parse::reader::TableReader;
use crate::parse::{reader, tables};
use crate::{text, validate, writer};

/// A parsed genesis file: a network definition and the signatures collected so far. It may be invalid or not fully
/// signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GenesisDocument {
    /// The chain format version, one of [`HEADER_VERSIONS`]. [`BFT_HEADER_VERSION`] selects the BFT engine. It cannot
    /// be changed later.
    pub format: u8,
    /// The name of the network.
    pub name: String,
    /// The timestamp of block 0. No later block can have an earlier timestamp.
    pub time: TimeMs,
    /// The initial membership and parameters, in file order. `outgoing` is always empty.
    pub membership: Membership,
    /// The organisations' signatures collected so far.
    pub approvals: Vec<Approval>,
}

/// An organisation's signature on a genesis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Approval {
    /// The name of the signing organisation.
    pub organisation: String,
    /// The network id that was signed. It distinguishes a signature on an earlier version of the file from an invalid
    /// signature.
    pub network: NetworkId,
    /// The administrator's signature over [`crate::ceremony::approval_hash`].
    pub signature: Signature,
}

/// An error from reading a genesis, organisation or node file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The file could not be read as text.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file was read, but its content is invalid.
    #[error("{}:\n{findings}", path.display())]
    Content {
        /// The path of the invalid file.
        path: PathBuf,
        /// The problems found in the file.
        findings: GenesisDiagnostics,
    },
}

impl ReadError {
    /// Reads `path` and parses its text with `parse`, adding the path to any error.
    pub(crate) fn read_and_parse<T>(
        path: &Path,
        parse: impl FnOnce(&str) -> Result<T, GenesisDiagnostics>,
    ) -> Result<T, Self> {
        parse(&file::read(path)?).map_err(|diagnostics| Self::Content { path: path.to_owned(), findings: diagnostics })
    }
}

impl GenesisDocument {
    /// Reads and parses the file at `path`. The result may still be invalid or unsigned; see [`crate::ceremony`].
    ///
    /// # Errors
    /// Returns [`ReadError`] if the file cannot be read or parsed.
    pub fn read(path: &Path) -> Result<Self, ReadError> {
        ReadError::read_and_parse(path, Self::parse)
    }

    /// Parses a genesis document from TOML.
    ///
    /// # Errors
    /// Fails if the text is not TOML, or if a field is missing, unknown or malformed. The error lists all such fields,
    /// together with the problems that [`Self::validate`] finds in the other fields.
    pub fn parse(text: &str) -> Result<Self, GenesisDiagnostics> {
        let mut diagnostics = DiagnosticCollector::default();
        let mut top = TableReader::new(TomlLocation::top(), reader::parse(text)?, &mut diagnostics);
        let mut document = Self {
            format: parse_format(&mut top)?,
            name: top
                .string("name", "name = \"...\", the name of the network", |name| Ok(name.to_owned()))
                .unwrap_or_default(),
            time: top.string_or_scalar("time", "time = \"2026-11-23T12:00:00Z\"", text::read_time).unwrap_or_default(),
            membership: Membership {
                parameters: tables::parse_parameters(&mut top),
                organisations: top.tables("organisation", tables::parse_organisation),
                members: top.tables("member", tables::parse_member),
                namespaces: top.tables("namespace", tables::parse_namespace).into_iter().flatten().collect(),
                nodes: top.tables("node", tables::parse_node),
                next_slot: Slot::ZERO,
                outgoing: Vec::new(),
            },
            approvals: top.tables("approval", tables::parse_approval),
        };
        document.membership.next_slot = Membership::slot_after(&document.membership.nodes);
        top.finish();
        if !diagnostics.is_empty() {
            diagnostics.extend_at_new_locations(document.findings());
        }
        GenesisDiagnostics::ok_if_empty(diagnostics.into_vec(), document)
    }

    /// Formats the document as TOML, with explanatory comments.
    #[must_use]
    pub fn to_toml(&self) -> String {
        writer::format_genesis(self)
    }

    /// Writes the document to a new file.
    ///
    /// # Errors
    /// Fails if the file already exists or would be too large to read, or on an I/O error.
    pub fn write(&self, path: &Path) -> Result<(), FileError> {
        file::create(path, &file::readable(path, self.to_toml())?)
    }

    /// Atomically overwrites the file at `path`. Use it only to save added signatures.
    ///
    /// # Errors
    /// Fails if the file would be too large to read, or on an I/O error. The file is never left partly written.
    pub fn replace(&self, path: &Path) -> Result<(), FileError> {
        file::replace(path, &file::readable(path, self.to_toml())?)
    }

    /// Returns all problems in the network definition. Signatures are not checked.
    #[must_use]
    pub fn findings(&self) -> Vec<GenesisDiagnostic> {
        validate::check(self)
    }

    /// Creates an unsigned document from a canonical genesis.
    #[must_use]
    pub fn of(genesis: &Genesis) -> Self {
        Self {
            format: genesis.format(),
            name: genesis.name().to_owned(),
            time: genesis.time(),
            membership: genesis.membership().clone(),
            approvals: Vec::new(),
        }
    }

    /// Validates the definition and returns the canonical genesis. Signatures are not checked.
    ///
    /// # Errors
    /// Returns all problems in the definition.
    pub fn validate(&self) -> Result<Genesis, GenesisDiagnostics> {
        Genesis::new(self)
    }
}

/// Reads `format` and `engine`. The engine follows from the format, but the file names it for those who review it.
fn parse_format(top: &mut TableReader<'_>) -> Result<u8, GenesisDiagnostics> {
    let format = top.format(*HEADER_VERSIONS.end(), "format = 2")?;
    if format == BFT_HEADER_VERSION {
        top.string("engine", "engine = \"bft\", which format 3 requires", |engine| {
            (engine == "bft").then_some(()).ok_or(GenesisProblem::WrongEngine)
        });
    } else {
        top.optional_string::<()>("engine", |_| Err(GenesisProblem::WrongEngine));
    }
    Ok(format)
}
