//! Diagnostics for genesis, organisation and node files: what is wrong, where it is, and how to fix it.
//!
//! Parsing and validation collect all diagnostics instead of stopping at the first. Each one gives its location by
//! table, entry number, entry name and field. [`GenesisProblem::code`] is stable; the message text is not.

use std::collections::BTreeSet;
use std::fmt;

use quipu_crypto::id::NetworkId;
use quipu_crypto::key::KeyError;
use quipu_ledger::witness::WitnessPolicyError;

/// The maximum number of characters of a value that a message quotes.
const MAX_QUOTED_CHARS: usize = 48;

/// The maximum number of diagnostics that one collector retains.
const MAX_DIAGNOSTICS: usize = 1000;

/// The location of a problem in a TOML file, displayed as, for example, `[[node]] 2 "beta", key`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TomlLocation {
    table: &'static str,
    entry: Option<(usize, String)>,
    field: Option<String>,
}

impl TomlLocation {
    /// Returns the location of the file's top level, outside any table.
    #[must_use]
    pub fn top() -> Self {
        Self::default()
    }

    /// Returns the location of the single table `[table]`.
    #[must_use]
    pub fn table(table: &'static str) -> Self {
        Self { table, ..Self::default() }
    }

    /// Returns the location of the entry called `name` in the array `[[table]]`. `index` counts from 0 but is displayed
    /// from 1.
    #[must_use]
    pub fn entry(table: &'static str, index: usize, name: &str) -> Self {
        Self { table, entry: Some((index.saturating_add(1), name.to_owned())), field: None }
    }

    /// Returns the location of `field` within this table or entry.
    #[must_use]
    pub fn field(&self, field: impl Into<String>) -> Self {
        Self { field: Some(field.into()), ..self.clone() }
    }
}

impl fmt::Display for TomlLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.entry, self.table) {
            (Some((number, name)), table) if name.is_empty() => write!(f, "[[{table}]] {number}")?,
            (Some((number, name)), table) => write!(f, "[[{table}]] {number} {}", QuotedValue(name))?,
            (None, "") => f.write_str("top of the file")?,
            (None, table) => write!(f, "[{table}]")?,
        }
        match &self.field {
            Some(field) => write!(f, ", {}", QuotedValue(field).unquoted()),
            None => Ok(()),
        }
    }
}

/// Displays a value from a file in quotes, truncated and with control characters escaped.
struct QuotedValue<'a>(&'a str);

impl QuotedValue<'_> {
    fn unquoted(&self) -> String {
        let mut text: String = self.0.chars().take(MAX_QUOTED_CHARS).flat_map(char::escape_debug).collect();
        if self.0.chars().nth(MAX_QUOTED_CHARS).is_some() {
            text.push('…');
        }
        text
    }
}

impl fmt::Display for QuotedValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.unquoted())
    }
}

/// A problem in a genesis, organisation or node file. Its message is written to follow a [`TomlLocation`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GenesisProblem {
    /// The file is not valid TOML.
    #[error("line {line}, column {column}: invalid TOML: {message}")]
    Syntax {
        /// The line of the error, counted from 1.
        line: usize,
        /// The column of the error, counted from 1.
        column: usize,
        /// The TOML parser's message.
        message: String,
    },
    /// The file's format version is not supported.
    #[error("is {found}, but this program reads formats 1 to {latest}; use the version of quipu that wrote the file")]
    UnknownFormat {
        /// The format version in the file.
        found: i64,
        /// The newest supported version for this kind of file.
        latest: u8,
    },
    /// A required field or table is missing. The payload is an example of it.
    #[error("is missing; add it: {0}")]
    Missing(&'static str),
    /// A field or table is not recognised. The payload lists the known fields.
    #[error("unknown field; correct its spelling or remove it (known: {0})")]
    UnknownField(String),
    /// A value has the wrong TOML type.
    #[error("is {found}, but must be {expected}")]
    WrongType {
        /// A description of the actual type.
        found: &'static str,
        /// A description of the required type.
        expected: &'static str,
    },
    /// A value cannot be parsed.
    #[error("{} is not {expected}", QuotedValue(.found))]
    Unreadable {
        /// The value in the file.
        found: String,
        /// A description of the required syntax.
        expected: &'static str,
    },
    /// A public key is not a canonically encoded point of prime order.
    #[error(transparent)]
    Key(KeyError),
    /// A name has invalid characters or an invalid length.
    #[error("{} is not a name; a name has 1 to 64 of the letters a-z, 0-9, '-', '_', '.'", QuotedValue(.0))]
    Name(String),
    /// A value that must be unique appears more than once.
    #[error("duplicates {first}; the values must be unique")]
    Repeated {
        /// The location of the earlier occurrence.
        first: Box<TomlLocation>,
    },
    /// A list contains the same item twice.
    #[error("lists {} twice; remove one", QuotedValue(.0))]
    NamedTwice(String),
    /// A reference to an organisation, role or member that does not exist.
    #[error("refers to the {kind} {}, but {missing}; correct it or add one", QuotedValue(.name))]
    Unresolved {
        /// The kind of reference: "organisation", "role" or "member".
        kind: &'static str,
        /// The name that could not be resolved.
        name: String,
        /// The part of the message that explains what is missing.
        missing: &'static str,
    },
    /// A list has more entries than the format allows.
    #[error("has {count} entries, but at most {cap} are allowed")]
    TooMany {
        /// The number of entries.
        count: usize,
        /// The maximum number of entries.
        cap: usize,
    },
    /// A number is out of range.
    #[error("is {found}, but must be from {least} to {most}")]
    OutOfRange {
        /// The value in the file.
        found: u64,
        /// The minimum allowed value.
        least: u64,
        /// The maximum allowed value.
        most: u64,
    },
    /// A node's incarnation is all zeros, so it was not randomly generated.
    #[error("must not be zero; copy it from the node.pub.toml that `quipu-node init` wrote")]
    ZeroIncarnation,
    /// A node's address is a wildcard address such as `0.0.0.0`, which other nodes cannot connect to.
    #[error("{} is a wildcard address; use an address at which other nodes can reach this node", QuotedValue(.0))]
    Unreachable(String),
    /// The genesis has no organisations.
    #[error("none is defined; a network needs at least one [[organisation]]")]
    NoOrganisation,
    /// The genesis has no voter.
    #[error("no node has the role \"voter\"; a network needs at least one voter")]
    NoVoter,
    /// The membership does not fit in block 0.
    #[error(
        "the membership takes {length} bytes, but at most {cap} fit in block 0; remove some entries and add \
         them once the network is running"
    )]
    TooLong {
        /// The size of the encoded membership in bytes.
        length: usize,
        /// The size limit in bytes.
        cap: usize,
    },
    /// An organisation has not signed the genesis.
    #[error("has not signed yet; its administrator must review the file and run `quipu genesis sign`")]
    Unsigned,
    /// A signature is valid, but for an earlier version of the file.
    #[error(
        "is for network {signed}, but the file was edited afterwards and now defines {now}; it must be signed again"
    )]
    Stale {
        /// The network id that the organisation signed.
        signed: NetworkId,
        /// The network id of the file's current content.
        now: NetworkId,
    },
    /// A signature does not verify under its organisation's key.
    #[error("does not verify under this organisation's key; its administrator must sign again")]
    WrongSignature,
    /// A witness policy breaks one of its rules.
    #[error(transparent)]
    WitnessPolicy(WitnessPolicyError),
    /// The `engine` of a genesis does not match its `format`.
    #[error(
        "does not match the format; write format = 3 and engine = \"bft\", or format = 2 and no engine (each node then \
         chooses Raft or Paxos in its node.toml)"
    )]
    WrongEngine,
    /// A genesis for the BFT engine turns certificates off.
    #[error("must be true, because the BFT engine commits blocks with certificates")]
    CertificatesRequired,
}

impl GenesisProblem {
    /// Returns the problem's stable, machine-readable code.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Syntax { .. } => "syntax",
            Self::UnknownFormat { .. } => "unknown_format",
            Self::Missing(_) => "missing",
            Self::UnknownField(_) => "unknown_field",
            Self::WrongType { .. } => "wrong_type",
            Self::Unreadable { .. } => "unreadable",
            Self::Key(_) => "key",
            Self::Name(_) => "name",
            Self::Repeated { .. } => "repeated",
            Self::NamedTwice(_) => "named_twice",
            Self::Unresolved { .. } => "unresolved",
            Self::TooMany { .. } => "too_many",
            Self::OutOfRange { .. } => "out_of_range",
            Self::ZeroIncarnation => "zero_incarnation",
            Self::Unreachable(_) => "unreachable",
            Self::NoOrganisation => "no_organisation",
            Self::NoVoter => "no_voter",
            Self::TooLong { .. } => "too_long",
            Self::Unsigned => "unsigned",
            Self::Stale { .. } => "stale_signature",
            Self::WrongSignature => "wrong_signature",
            Self::WitnessPolicy(_) => "witness_policy",
            Self::WrongEngine => "wrong_engine",
            Self::CertificatesRequired => "certificates_required",
        }
    }
}

/// A problem in a genesis, organisation or node file, together with its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GenesisDiagnostic {
    /// The table, entry and field that has the problem.
    pub place: TomlLocation,
    /// The problem, whose message also suggests a fix.
    pub problem: GenesisProblem,
}

impl fmt::Display for GenesisDiagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.problem)
    }
}

/// Collects up to [`MAX_DIAGNOSTICS`] diagnostics and drops the rest, which bounds memory use and output.
#[derive(Debug, Default)]
pub(crate) struct DiagnosticCollector(Vec<GenesisDiagnostic>);

impl DiagnosticCollector {
    pub(crate) fn push(&mut self, location: TomlLocation, problem: GenesisProblem) {
        if self.0.len() < MAX_DIAGNOSTICS {
            self.0.push(GenesisDiagnostic { place: location, problem });
        }
    }

    /// Adds the diagnostics from validation, except at locations that already have one. Those fields may hold
    /// placeholders, whose validation errors would be misleading.
    pub(crate) fn extend_at_new_locations(&mut self, others: Vec<GenesisDiagnostic>) {
        let reported: BTreeSet<TomlLocation> = self.0.iter().map(|diagnostic| diagnostic.place.clone()).collect();
        for diagnostic in others {
            if !reported.contains(&diagnostic.place) {
                self.push(diagnostic.place, diagnostic.problem);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn into_vec(self) -> Vec<GenesisDiagnostic> {
        self.0
    }
}

/// A non-empty list of diagnostics, displayed one per line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GenesisDiagnostics(Vec<GenesisDiagnostic>);

impl GenesisDiagnostics {
    /// Returns `Ok(value)` if `diagnostics` is empty.
    ///
    /// # Errors
    /// Returns the diagnostics if there are any.
    pub(crate) fn ok_if_empty<T>(diagnostics: Vec<GenesisDiagnostic>, value: T) -> Result<T, Self> {
        if diagnostics.is_empty() { Ok(value) } else { Err(Self(diagnostics)) }
    }

    pub(crate) fn append(&mut self, mut more: Self) {
        self.0.append(&mut more.0);
    }

    /// Converts the list into a vector.
    #[must_use]
    pub fn into_vec(self) -> Vec<GenesisDiagnostic> {
        self.0
    }

    /// Returns the diagnostics as a slice.
    #[must_use]
    pub fn as_slice(&self) -> &[GenesisDiagnostic] {
        &self.0
    }
}

impl From<GenesisDiagnostic> for GenesisDiagnostics {
    fn from(diagnostic: GenesisDiagnostic) -> Self {
        Self(vec![diagnostic])
    }
}

impl std::error::Error for GenesisDiagnostics {}

impl fmt::Display for GenesisDiagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, diagnostic) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{diagnostic}")?;
        }
        Ok(())
    }
}
