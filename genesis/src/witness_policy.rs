//! The TOML file of a [`WitnessPolicy`], as `ledger/FORMAT.md` specifies it.
//!
//! The file belongs to a verifier, and is no part of the genesis.

use std::path::Path;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::NetworkId;
use quipu_ledger::witness::{Witness, WitnessPolicy, WitnessPolicyError};

use crate::diagnostic::{DiagnosticCollector, GenesisDiagnostic, GenesisDiagnostics, GenesisProblem, TomlLocation};
use crate::document::ReadError;
use crate::parse::reader::{self, TableReader};
use crate::parse::tables;
use crate::{text, writer};

/// Reads and validates the policy at `path`, a file of at most [`MAX_FILE_BYTES`](crate::limits::MAX_FILE_BYTES).
///
/// # Errors
/// Returns [`ReadError`] if the file is unreadable or invalid.
pub fn read(path: &Path) -> Result<WitnessPolicy, ReadError> {
    ReadError::read_and_parse(path, parse)
}

/// Parses and validates a policy.
///
/// # Errors
/// Returns all missing, unknown and malformed fields or, if there are none, the first rule that the policy breaks.
pub fn parse(toml: &str) -> Result<WitnessPolicy, GenesisDiagnostics> {
    let mut diagnostics = DiagnosticCollector::default();
    let mut top = TableReader::new(TomlLocation::top(), reader::parse(toml)?, &mut diagnostics);
    let network = top.string("network", "network = \"...\", the network id", text::read_network);
    let threshold = top.number("threshold", "threshold = 3, the number of witnesses that must cosign");
    let witnesses = top.tables("witness", |_, fields| Witness {
        name: tables::parse_name(fields),
        key: tables::parse_key(fields),
        address: fields.optional_string("address", |address| text::check_address(address).map(|()| address.to_owned())),
    });
    top.finish();
    GenesisDiagnostics::ok_if_empty(diagnostics.into_vec(), ())?;
    let network = network.unwrap_or(NetworkId(Hash::ZERO));
    let threshold = threshold.and_then(|number| usize::try_from(number).ok());
    WitnessPolicy::new(network, threshold.unwrap_or_default(), witnesses).map_err(|error| {
        let place = match error {
            WitnessPolicyError::Threshold { .. } => TomlLocation::top(),
            // An array of tables is shown in double brackets.
            _ => TomlLocation::table("[witness]"),
        };
        let problem = GenesisProblem::WitnessPolicy(error);
        GenesisDiagnostic { place, problem }.into()
    })
}

/// Formats a policy as TOML.
#[must_use]
pub fn to_toml(policy: &WitnessPolicy) -> String {
    writer::format_witness_policy(policy)
}
