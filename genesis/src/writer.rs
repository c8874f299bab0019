//! The TOML writer for genesis, organisation and node files.
//!
//! Every file written here parses back to the same value. A serde serialiser is not used because the files need
//! comments and an order that suits a human reviewer.

use std::fmt::{Display, Write};

use quipu_ledger::block::BFT_HEADER_VERSION;
use quipu_ledger::membership::{Member, Node, NodeRole, Parameters};
use quipu_ledger::witness::WitnessPolicy;
use toml::Value;

use crate::document::GenesisDocument;
use crate::party_files::{NodeFile, OrganisationFile, PARTY_FORMAT};
use crate::text;

const GENESIS_HEADER: &str = "\
# The genesis of a Quipu ledger network: who takes part, under which rules. Public: it holds no secrets.
# The id of the network is a hash of what this file says; comments, spacing and the order of tables do not count.
# Each organisation reads it and signs it with `quipu genesis sign`; any other edit after that voids all signatures.
# `quipu genesis check` tells what is missing or wrong.
";

const ORGANISATION_HEADER: &str = "\
# One organisation's contribution to a Quipu genesis: its administrator's public key, its members and its nodes.
# This file contains no secrets. Send it to the party that assembles the genesis (`quipu genesis new`).
";

const NODE_HEADER: &str = "\
# The public details of a Quipu node, written by `quipu-node init`. This file contains no secrets.
# Send it to your organisation's administrator. The incarnation is the random id of the node's data directory.
";

/// Builds the text of a TOML file. Write errors are ignored because writing to a `String` cannot fail.
struct TomlWriter(String);

impl TomlWriter {
    fn new(comment: &str, format: u8) -> Self {
        let mut writer = Self(comment.to_owned());
        writer.unquoted("format", format);
        writer
    }

    fn unquoted(&mut self, field: &str, value: impl Display) {
        let _ = writeln!(self.0, "{field} = {value}");
    }

    fn string(&mut self, field: &str, value: impl Display) {
        self.unquoted(field, Value::String(value.to_string()));
    }

    fn strings<T: Display>(&mut self, field: &str, values: impl IntoIterator<Item = T>) {
        let values = values.into_iter().map(|value| Value::String(value.to_string())).collect();
        self.unquoted(field, Value::Array(values));
    }

    fn table(&mut self, table: &str) {
        let _ = writeln!(self.0, "\n[{table}]");
    }

    fn array_table(&mut self, table: &str) {
        let _ = writeln!(self.0, "\n[[{table}]]");
    }

    fn section_comment(&mut self, comment: &str) {
        let _ = write!(self.0, "\n# {comment}");
    }

    fn parameters(&mut self, parameters: &Parameters) {
        self.table("parameters");
        self.comment_line("longest time from a block to the expiry of a transaction in it");
        self.string("max_lifetime", text::write_lifetime(parameters.max_lifetime_ms));
        self.comment_line("whether voters sign commit certificates; without them the membership cannot change");
        self.unquoted("certificates", parameters.certificates);
        self.comment_line("how many organisations must sign a change of the membership");
        self.unquoted("approvals", parameters.approvals);
        self.comment_line("whether single values can be proven to outsiders; this can never change");
        self.unquoted("state_proofs", parameters.state_proofs);
    }

    fn comment_line(&mut self, comment: &str) {
        let _ = writeln!(self.0, "# {comment}");
    }

    fn member(&mut self, member: &Member, organisation: Option<&str>) {
        self.array_table("member");
        self.string("name", &member.name);
        if let Some(organisation) = organisation {
            self.string("organisation", organisation);
        }
        self.string("key", member.key);
        self.strings("roles", &member.roles);
    }

    fn node_identity(&mut self, node: &NodeFile) {
        self.string("name", &node.name);
        self.string("key", node.key);
        self.string("incarnation", node.incarnation);
        self.string("address", &node.address);
    }

    fn role(&mut self, role: NodeRole) {
        self.string("role", text::write_node_role(role));
    }

    fn node(&mut self, node: &Node) {
        self.array_table("node");
        self.unquoted("slot", node.slot);
        self.string("name", &node.name);
        self.string("organisation", &node.organisation);
        self.string("key", node.key);
        self.string("incarnation", node.incarnation);
        self.string("address", &node.address);
        self.role(node.role);
    }
}

/// Formats a genesis file. A golden test pins the output, including its comments.
pub(crate) fn format_genesis(document: &GenesisDocument) -> String {
    let mut writer = TomlWriter::new(GENESIS_HEADER, document.format);
    if document.format == BFT_HEADER_VERSION {
        writer.string("engine", "bft");
    }
    writer.string("name", &document.name);
    writer.string("time", text::write_time(document.time));
    writer.parameters(&document.membership.parameters);
    writer.section_comment("Organisations, each with the key of its administrator.");
    for organisation in &document.membership.organisations {
        writer.array_table("organisation");
        writer.string("name", &organisation.name);
        writer.string("key", organisation.key);
    }
    writer.section_comment(
        "Members may send transactions. Rights to write are given to roles, organisations or members.",
    );
    for member in &document.membership.members {
        writer.member(member, Some(&member.organisation));
    }
    writer.section_comment("Namespaces, each with those who may write in it. Everyone in the network may read.");
    for namespace in &document.membership.namespaces {
        writer.array_table("namespace");
        writer.string("name", &namespace.name);
        writer.strings("writers", namespace.writers.iter().map(text::write_grant));
    }
    writer.section_comment("Nodes. A slot is a node's number for ever; voters order and certify, learners follow.");
    for node in &document.membership.nodes {
        writer.node(node);
    }
    writer.section_comment("Signatures of the organisations; `network` is the id that was signed.");
    for approval in &document.approvals {
        writer.array_table("approval");
        writer.string("organisation", &approval.organisation);
        writer.string("network", approval.network);
        writer.string("signature", approval.signature);
    }
    if document.approvals.is_empty() {
        writer.0.push('\n');
    }
    writer.0
}

/// Formats an organisation file.
pub(crate) fn format_organisation(file: &OrganisationFile) -> String {
    let mut writer = TomlWriter::new(ORGANISATION_HEADER, PARTY_FORMAT);
    writer.string("name", &file.name);
    writer.string("key", file.key);
    for member in &file.members {
        writer.member(member, None);
    }
    for (node, role) in &file.nodes {
        writer.array_table("node");
        writer.node_identity(node);
        writer.role(*role);
    }
    writer.0
}

/// Formats a node file.
pub(crate) fn format_node(file: &NodeFile) -> String {
    let mut writer = TomlWriter::new(NODE_HEADER, PARTY_FORMAT);
    writer.node_identity(file);
    writer.0
}

/// Formats a witness policy.
pub(crate) fn format_witness_policy(policy: &WitnessPolicy) -> String {
    let network = policy.network();
    let threshold = policy.threshold();
    let mut writer = TomlWriter(format!("network = \"{network}\"\nthreshold = {threshold}\n"));
    for witness in policy.witnesses() {
        writer.array_table("witness");
        writer.string("name", &witness.name);
        writer.string("key", witness.key);
        if let Some(address) = &witness.address {
            writer.string("address", address);
        }
    }
    writer.0
}
