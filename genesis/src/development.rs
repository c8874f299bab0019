//! The genesis of a development network: one organisation that owns all nodes, and one client with write access.
//!
//! It is built with the normal ceremony functions, so a development network differs from a production one only in who
//! holds the keys. `quipu network up` creates the keys, directories and processes.

use quipu_crypto::id::TimeMs;
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::block::HEADER_VERSION;
use quipu_ledger::membership::{Grant, NamespaceRights, NodeRole};

use crate::ceremony::{self, SignError};
use crate::diagnostic::{GenesisDiagnostic, GenesisDiagnostics, TomlLocation};
use crate::document::GenesisDocument;
use crate::party_files::{NodeFile, OrganisationFile};
use crate::text;

/// The name of the only organisation.
pub const ORGANISATION: &str = "development";
/// The name of the only member.
pub const CLIENT: &str = "client";
/// The role that grants write access to [`NAMESPACE`].
pub const WRITER: &str = "writer";
/// The name of the only namespace.
pub const NAMESPACE: &str = "default";

/// Builds and signs a genesis in which all `nodes` are voters and `client` may write.
///
/// # Errors
/// Returns [`SignError`] if the names, keys or addresses fail validation.
pub fn genesis(
    name: &str,
    time: TimeMs,
    nodes: &[NodeFile],
    administrator: &SecretKey,
    client: PublicKey,
) -> Result<GenesisDocument, SignError> {
    genesis_in_format(HEADER_VERSION, name, time, nodes, administrator, client)
}

/// Like [`genesis`], with another [chain format](GenesisDocument::format).
///
/// # Errors
/// Like [`genesis`], and if the format is unknown.
pub fn genesis_in_format(
    format: u8,
    name: &str,
    time: TimeMs,
    nodes: &[NodeFile],
    administrator: &SecretKey,
    client: PublicKey,
) -> Result<GenesisDocument, SignError> {
    let mut organisation =
        OrganisationFile::new(ORGANISATION, administrator.public()).with_member(CLIENT, client, &[WRITER]);
    for node in nodes {
        organisation = organisation.with_node(node.clone(), NodeRole::Voter);
    }
    let namespace = text::read_namespace(NAMESPACE).map_err(|problem| {
        GenesisDiagnostics::from(GenesisDiagnostic { place: TomlLocation::table("namespace"), problem })
    })?;
    let writers = vec![Grant::Role(WRITER.to_owned())];
    let rights = NamespaceRights { name: namespace, writers };
    let parameters = ceremony::default_parameters(1);
    let mut document = ceremony::assemble(name, time, &[organisation], vec![rights], parameters);
    document.format = format;
    ceremony::sign(&mut document, ORGANISATION, administrator)?;
    Ok(document)
}
