//! The public node and organisation files that are exchanged in the genesis ceremony.
//!
//! They contain no secrets. Each party writes its own file and can validate it locally, with
//! [`OrganisationFile::check`] or [`NodeFile::check`], before sending it to the others.

use std::path::Path;

use quipu_crypto::id::{Incarnation, Slot};
use quipu_crypto::key::PublicKey;
use quipu_ledger::membership::{Member, Node, NodeRole};

use crate::diagnostic::{DiagnosticCollector, GenesisDiagnostic, GenesisDiagnostics, TomlLocation};
use crate::document::ReadError;
use crate::file::{self, FileError};
use crate::parse::reader::TableReader;
use crate::parse::{reader, tables};
use crate::validate::GenesisValidator;
use crate::writer;

/// The format version of node and organisation files.
pub(crate) const PARTY_FORMAT: u8 = 1;

/// The public details of a node, as `quipu-node init` writes them to `node.pub.toml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFile {
    /// The node's name, which must be unique in the network.
    pub name: String,
    /// The node's public key, used both for signatures and for TLS.
    pub key: PublicKey,
    /// The random id of the node's data directory.
    pub incarnation: Incarnation,
    /// The `host:port` at which other nodes and clients reach the node's QUIC endpoint.
    pub address: String,
}

/// One organisation's contribution to a genesis: its administrator key, members and nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrganisationFile {
    /// The organisation's name, which must be unique in the network.
    pub name: String,
    /// The public key of the administrator, who signs the genesis.
    pub key: PublicKey,
    /// The organisation's members, which may submit transactions. Their `organisation` field is this organisation's
    /// name.
    pub members: Vec<Member>,
    /// The organisation's nodes, each as a voter or a learner.
    pub nodes: Vec<(NodeFile, NodeRole)>,
}

impl NodeFile {
    /// Reads and validates the node file at `path`.
    ///
    /// # Errors
    /// Returns [`ReadError`] if the file is unreadable or invalid.
    pub fn read(path: &Path) -> Result<Self, ReadError> {
        ReadError::read_and_parse(path, Self::parse)
    }

    /// Parses and validates a node file.
    ///
    /// # Errors
    /// Returns all problems in the file.
    pub fn parse(text: &str) -> Result<Self, GenesisDiagnostics> {
        let mut diagnostics = DiagnosticCollector::default();
        let mut top = TableReader::new(TomlLocation::top(), reader::parse(text)?, &mut diagnostics);
        top.format(PARTY_FORMAT, "format = 1")?;
        let file = Self::parse_fields(&mut top);
        top.finish();
        diagnostics.extend_at_new_locations(file.check());
        GenesisDiagnostics::ok_if_empty(diagnostics.into_vec(), file)
    }

    fn parse_fields(fields: &mut TableReader<'_>) -> Self {
        Self {
            name: tables::parse_name(fields),
            key: tables::parse_key(fields),
            incarnation: tables::parse_incarnation(fields),
            address: tables::parse_address(fields),
        }
    }

    /// Validates the node's fields and returns all problems.
    #[must_use]
    pub fn check(&self) -> Vec<GenesisDiagnostic> {
        let mut validator = GenesisValidator::for_organisation("");
        let node = self.to_node(Slot::ZERO, "", NodeRole::Voter);
        validator.check_node(&TomlLocation::top(), &node);
        validator.diagnostics.into_vec()
    }

    /// Converts the file into a membership entry.
    pub(crate) fn to_node(&self, slot: Slot, organisation: &str, role: NodeRole) -> Node {
        Node {
            slot,
            name: self.name.clone(),
            organisation: organisation.to_owned(),
            key: self.key,
            incarnation: self.incarnation,
            address: self.address.clone(),
            role,
        }
    }

    /// Formats the node file as TOML.
    #[must_use]
    pub fn to_toml(&self) -> String {
        writer::format_node(self)
    }

    /// Writes the node file to a new file at `path`.
    ///
    /// # Errors
    /// Fails if the file already exists, or on an I/O error.
    pub fn write(&self, path: &Path) -> Result<(), FileError> {
        file::create(path, &self.to_toml())
    }
}

impl OrganisationFile {
    /// Creates an organisation with this administrator key and no members or nodes.
    #[must_use]
    pub fn new(name: impl Into<String>, key: PublicKey) -> Self {
        Self { name: name.into(), key, members: Vec::new(), nodes: Vec::new() }
    }

    /// Adds a member with its roles.
    #[must_use]
    pub fn with_member(mut self, name: impl Into<String>, key: PublicKey, roles: &[&str]) -> Self {
        let roles = roles.iter().map(|&role| role.to_owned()).collect();
        self.members.push(Member { key, name: name.into(), organisation: self.name.clone(), roles });
        self
    }

    /// Adds a node.
    #[must_use]
    pub fn with_node(mut self, node: NodeFile, role: NodeRole) -> Self {
        self.nodes.push((node, role));
        self
    }

    /// Reads and validates the organisation file at `path`.
    ///
    /// # Errors
    /// Returns [`ReadError`] if the file is unreadable or invalid.
    pub fn read(path: &Path) -> Result<Self, ReadError> {
        ReadError::read_and_parse(path, Self::parse)
    }

    /// Parses and validates an organisation file.
    ///
    /// # Errors
    /// Returns all problems in the file.
    pub fn parse(text: &str) -> Result<Self, GenesisDiagnostics> {
        let mut diagnostics = DiagnosticCollector::default();
        let mut top = TableReader::new(TomlLocation::top(), reader::parse(text)?, &mut diagnostics);
        top.format(PARTY_FORMAT, "format = 1")?;
        let name = tables::parse_name(&mut top);
        let file = Self {
            key: tables::parse_key(&mut top),
            members: top.tables("member", |_, fields| tables::parse_member_of(&name, fields)),
            nodes: top.tables("node", |_, fields| (NodeFile::parse_fields(fields), tables::parse_node_role(fields))),
            name,
        };
        top.finish();
        diagnostics.extend_at_new_locations(file.check());
        GenesisDiagnostics::ok_if_empty(diagnostics.into_vec(), file)
    }

    /// Validates this file alone and returns all problems. Conflicts with other organisations are detected when the
    /// assembled genesis is checked.
    #[must_use]
    pub fn check(&self) -> Vec<GenesisDiagnostic> {
        let mut validator = GenesisValidator::for_organisation(&self.name);
        validator.check_name(&TomlLocation::top(), &self.name);
        validator.check_key(&TomlLocation::top(), self.key);
        validator.check_members(&self.members);
        validator.check_nodes(&self.to_nodes(Slot::ZERO));
        validator.diagnostics.into_vec()
    }

    /// Converts the nodes into membership entries with consecutive slots, starting at `first`.
    pub(crate) fn to_nodes(&self, first: Slot) -> Vec<Node> {
        let slots = std::iter::successors(Some(first), |slot| Some(slot.next()));
        self.nodes.iter().zip(slots).map(|((node, role), slot)| node.to_node(slot, &self.name, *role)).collect()
    }

    /// Formats the organisation file as TOML.
    #[must_use]
    pub fn to_toml(&self) -> String {
        writer::format_organisation(self)
    }

    /// Writes the organisation file to a new file at `path`.
    ///
    /// # Errors
    /// Fails if the file already exists or would be too large to read, or on an I/O error.
    pub fn write(&self, path: &Path) -> Result<(), FileError> {
        file::create(path, &file::readable(path, self.to_toml())?)
    }
}
