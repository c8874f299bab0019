//! Parsers for the tables and fields of genesis, organisation and node files.
//!
//! If a field is missing or malformed, its parser records a diagnostic and returns a placeholder so that parsing can
//! continue. Placeholders are chosen to fail validation only at the field that already has a diagnostic. The caller
//! never returns a document that contains one.

use quipu_crypto::id::{Incarnation, Slot};
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::Signature;
use quipu_ledger::membership::{Member, NamespaceRights, Node, NodeRole, Organisation, Parameters};
use quipu_ledger::operation::Namespace;

use crate::diagnostic::TomlLocation;
use crate::document::Approval;
use crate::limits::DEFAULT_MAX_LIFETIME_MS;
use crate::parse::reader::TableReader;
use crate::text;

pub(crate) fn parse_name(fields: &mut TableReader<'_>) -> String {
    fields.string("name", "name = \"...\"", |name| Ok(name.to_owned())).unwrap_or_default()
}

fn parse_organisation_name(fields: &mut TableReader<'_>) -> String {
    let example = "organisation = \"...\", the name of an organisation in this file";
    fields.string("organisation", example, |name| Ok(name.to_owned())).unwrap_or_default()
}

pub(crate) fn parse_key(fields: &mut TableReader<'_>) -> PublicKey {
    let key = fields.string("key", "key = \"...\", the public key that `quipu key show` prints", text::read_key);
    // The placeholder is a point of small order, so it cannot equal a valid key.
    key.unwrap_or(PublicKey::from_bytes([0; 32]))
}

fn parse_roles(fields: &mut TableReader<'_>) -> Vec<String> {
    fields.strings("roles", "roles = [\"writer\"], or [] for none", |role| Ok(role.to_owned()))
}

pub(crate) fn parse_node_role(fields: &mut TableReader<'_>) -> NodeRole {
    fields.string("role", "role = \"voter\" or \"learner\"", text::read_node_role).unwrap_or(NodeRole::Voter)
}

pub(crate) fn parse_incarnation(fields: &mut TableReader<'_>) -> Incarnation {
    let example = "incarnation = \"...\" from the file that `quipu-node init` wrote";
    fields.string("incarnation", example, text::read_incarnation).unwrap_or_default()
}

pub(crate) fn parse_address(fields: &mut TableReader<'_>) -> String {
    let example = "address = \"host:port\", where other nodes can reach this node";
    fields.string("address", example, |address| Ok(address.to_owned())).unwrap_or_default()
}

pub(crate) fn parse_parameters(top: &mut TableReader<'_>) -> Parameters {
    let placeholder =
        Parameters { max_lifetime_ms: DEFAULT_MAX_LIFETIME_MS, certificates: false, approvals: 1, state_proofs: false };
    let Some(table) = top.table("parameters", "[parameters] with max_lifetime, certificates, approvals, state_proofs")
    else {
        return placeholder;
    };
    top.read_nested(TomlLocation::table("parameters"), table, |fields| {
        let lifetime = fields.string_or_scalar("max_lifetime", "max_lifetime = \"10min\"", text::read_lifetime);
        Parameters {
            max_lifetime_ms: lifetime.unwrap_or(placeholder.max_lifetime_ms),
            certificates: fields.boolean("certificates", "certificates = false").unwrap_or(placeholder.certificates),
            approvals: fields.number("approvals", "approvals = 1").unwrap_or(placeholder.approvals),
            state_proofs: fields.boolean("state_proofs", "state_proofs = true").unwrap_or(placeholder.state_proofs),
        }
    })
}

pub(crate) fn parse_organisation(_: usize, fields: &mut TableReader<'_>) -> Organisation {
    Organisation { name: parse_name(fields), key: parse_key(fields) }
}

pub(crate) fn parse_member(_: usize, fields: &mut TableReader<'_>) -> Member {
    let organisation = parse_organisation_name(fields);
    parse_member_of(&organisation, fields)
}

pub(crate) fn parse_member_of(organisation: &str, fields: &mut TableReader<'_>) -> Member {
    Member {
        name: parse_name(fields),
        organisation: organisation.to_owned(),
        key: parse_key(fields),
        roles: parse_roles(fields),
    }
}

pub(crate) fn parse_namespace(index: usize, fields: &mut TableReader<'_>) -> Option<NamespaceRights> {
    let name = fields.string("name", "name = \"...\"", text::read_namespace);
    let writers = fields.strings("writers", "writers = [\"role:writer\"], or [\"everyone\"]", text::read_grant);
    // The placeholder is a valid namespace name that is unlikely to clash with a real one.
    let placeholder = || Namespace::new(format!("..{index}")).ok();
    Some(NamespaceRights { name: name.or_else(placeholder)?, writers })
}

pub(crate) fn parse_node(index: usize, fields: &mut TableReader<'_>) -> Node {
    let slot = fields.number("slot", "slot = 1, a number that no other node has or had");
    // Placeholder slots count down from `u32::MAX`, so they are unlikely to clash with real ones.
    let placeholder = || u32::MAX.saturating_sub(u32::try_from(index).unwrap_or(u32::MAX));
    Node {
        slot: Slot(slot.unwrap_or_else(placeholder)),
        name: parse_name(fields),
        organisation: parse_organisation_name(fields),
        key: parse_key(fields),
        incarnation: parse_incarnation(fields),
        address: parse_address(fields),
        role: parse_node_role(fields),
    }
}

pub(crate) fn parse_approval(_: usize, fields: &mut TableReader<'_>) -> Approval {
    let organisation = parse_organisation_name(fields);
    let network = fields.string("network", "network = \"...\", the id that was signed", text::read_network);
    let signature =
        fields.string("signature", "signature = \"...\", as written by `quipu genesis sign`", text::read_signature);
    Approval { organisation, network: network.unwrap_or_default(), signature: signature.unwrap_or(Signature::EMPTY) }
}
