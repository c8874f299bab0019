//! Validation of a network definition.
//!
//! Names, keys, slots, incarnations and addresses must be unique, references must resolve, and numbers must be in
//! range. There must be at least one organisation and one voter. Validation reports all problems instead of stopping at
//! the first.
//!
//! A key may appear only once in the whole file, because a key with two uses would let its holder act in both. See
//! `docs/consensus.md`, "Node identity", for slots, keys and incarnations.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::key::PublicKey;
use quipu_ledger::block::{BFT_HEADER_VERSION, HEADER_VERSIONS};
use quipu_ledger::limits::{MAX_LIFETIME_RANGE_MS, MAX_MEMBERS, MAX_NODES};
use quipu_ledger::membership::{Grant, Member, NamespaceRights, Node, NodeRole, Organisation, Parameters};

use crate::diagnostic::{DiagnosticCollector, GenesisDiagnostic, GenesisProblem, TomlLocation};
use crate::document::GenesisDocument;
use crate::limits::{MAX_GRANTS, MAX_ROLES, MAX_TIME_MS};
use crate::text;

/// Returns all problems in the definition. Signatures are not checked.
pub(crate) fn check(document: &GenesisDocument) -> Vec<GenesisDiagnostic> {
    let membership = &document.membership;
    let mut validator = GenesisValidator::default();
    if !HEADER_VERSIONS.contains(&document.format) {
        let found = document.format.into();
        let latest = *HEADER_VERSIONS.end();
        let problem = GenesisProblem::UnknownFormat { found, latest };
        validator.diagnostics.push(TomlLocation::top().field("format"), problem);
    }
    validator.check_name(&TomlLocation::top(), &document.name);
    let time = document.time.get();
    if !(1..=MAX_TIME_MS).contains(&time) {
        let problem = GenesisProblem::OutOfRange { found: time, least: 1, most: MAX_TIME_MS };
        validator.diagnostics.push(TomlLocation::top().field("time"), problem);
    }
    validator.check_organisations(&membership.organisations);
    validator.check_parameters(&membership.parameters, membership.organisations.len());
    if document.format == BFT_HEADER_VERSION && !membership.parameters.certificates {
        let location = TomlLocation::table("parameters").field("certificates");
        validator.diagnostics.push(location, GenesisProblem::CertificatesRequired);
    }
    validator.check_members(&membership.members);
    validator.check_namespaces(&membership.namespaces, &membership.members);
    validator.check_nodes(&membership.nodes);
    if !membership.nodes.iter().any(|node| node.role == NodeRole::Voter) {
        validator.diagnostics.push(TomlLocation::top().field("node"), GenesisProblem::NoVoter);
    }
    validator.diagnostics.into_vec()
}

/// The state of one validation pass: the keys and organisations seen so far, and the diagnostics.
#[derive(Default)]
pub(crate) struct GenesisValidator {
    pub(crate) diagnostics: DiagnosticCollector,
    /// Each valid key seen so far, with the location of its first occurrence.
    keys: BTreeMap<PublicKey, TomlLocation>,
    /// The known organisation names, for resolving references. For a node or organisation file, this is only the file's
    /// owner.
    organisations: BTreeSet<String>,
}

impl GenesisValidator {
    /// Creates a validator for a file whose entries all belong to `organisation`.
    pub(crate) fn for_organisation(organisation: &str) -> Self {
        Self { organisations: BTreeSet::from([organisation.to_owned()]), ..Self::default() }
    }

    pub(crate) fn check_name(&mut self, location: &TomlLocation, name: &str) {
        if let Err(problem) = text::check_name(name) {
            self.diagnostics.push(location.field("name"), problem);
        }
    }

    pub(crate) fn check_key(&mut self, location: &TomlLocation, key: PublicKey) {
        match key.check_enrolment() {
            Ok(()) => check_unique(&mut self.keys, &mut self.diagnostics, key, location.field("key")),
            Err(error) => self.diagnostics.push(location.field("key"), GenesisProblem::Key(error)),
        }
    }

    fn check_unique<T: Ord>(&mut self, seen: &mut BTreeMap<T, TomlLocation>, value: T, location: TomlLocation) {
        check_unique(seen, &mut self.diagnostics, value, location);
    }

    fn check_count(&mut self, table: &str, count: usize, cap: usize) {
        if count > cap {
            self.diagnostics.push(TomlLocation::top().field(table), GenesisProblem::TooMany { count, cap });
        }
    }

    /// Returns whether `name` refers to an undefined organisation. Returns false if there are no organisations at all,
    /// so that this is reported once instead of at every reference.
    fn is_unknown_organisation(&self, name: &str) -> bool {
        !self.organisations.is_empty() && !self.organisations.contains(name)
    }

    fn check_organisation_exists(&mut self, location: &TomlLocation, name: &str) {
        if self.is_unknown_organisation(name) {
            let missing = "there is no [[organisation]] of that name";
            let problem = GenesisProblem::Unresolved { kind: "organisation", name: name.to_owned(), missing };
            self.diagnostics.push(location.field("organisation"), problem);
        }
    }

    fn check_organisations(&mut self, organisations: &[Organisation]) {
        if organisations.is_empty() {
            self.diagnostics.push(TomlLocation::top().field("organisation"), GenesisProblem::NoOrganisation);
        }
        self.check_count("organisation", organisations.len(), MAX_MEMBERS);
        let mut names = BTreeMap::new();
        for (index, organisation) in organisations.iter().enumerate() {
            let location = TomlLocation::entry("organisation", index, &organisation.name);
            self.check_name(&location, &organisation.name);
            self.check_unique(&mut names, organisation.name.as_str(), location.field("name"));
            self.check_key(&location, organisation.key);
            self.organisations.insert(organisation.name.clone());
        }
    }

    fn check_parameters(&mut self, parameters: &Parameters, organisations: usize) {
        let location = TomlLocation::table("parameters");
        let (min, max) = MAX_LIFETIME_RANGE_MS.into_inner();
        self.check_range(location.field("max_lifetime"), parameters.max_lifetime_ms, min, max);
        // At least one approval is required, and no more than there are organisations.
        let max = if organisations == 0 { usize::MAX } else { organisations };
        let max = u64::try_from(max).unwrap_or(u64::MAX);
        self.check_range(location.field("approvals"), u64::from(parameters.approvals), 1, max);
    }

    fn check_range(&mut self, location: TomlLocation, value: u64, min: u64, max: u64) {
        if !(min..=max).contains(&value) {
            self.diagnostics.push(location, GenesisProblem::OutOfRange { found: value, least: min, most: max });
        }
    }

    pub(crate) fn check_members(&mut self, members: &[Member]) {
        self.check_count("member", members.len(), MAX_MEMBERS);
        let mut names = BTreeMap::new();
        for (index, member) in members.iter().enumerate() {
            let location = TomlLocation::entry("member", index, &member.name);
            self.check_name(&location, &member.name);
            self.check_unique(&mut names, member.name.as_str(), location.field("name"));
            self.check_organisation_exists(&location, &member.organisation);
            self.check_key(&location, member.key);
            self.check_roles(&location.field("roles"), &member.roles);
        }
    }

    fn check_roles(&mut self, location: &TomlLocation, roles: &[String]) {
        if roles.len() > MAX_ROLES {
            self.diagnostics.push(location.clone(), GenesisProblem::TooMany { count: roles.len(), cap: MAX_ROLES });
        }
        let mut seen = BTreeSet::new();
        for role in roles {
            if let Err(problem) = text::check_name(role) {
                self.diagnostics.push(location.clone(), problem);
            }
            if !seen.insert(role) {
                self.diagnostics.push(location.clone(), GenesisProblem::NamedTwice(role.clone()));
            }
        }
    }

    fn check_namespaces(&mut self, namespaces: &[NamespaceRights], members: &[Member]) {
        self.check_count("namespace", namespaces.len(), MAX_MEMBERS);
        let roles: BTreeSet<&String> = members.iter().flat_map(|member| &member.roles).collect();
        let member_names: BTreeSet<&String> = members.iter().map(|member| &member.name).collect();
        let mut names = BTreeMap::new();
        for (index, namespace) in namespaces.iter().enumerate() {
            let location = TomlLocation::entry("namespace", index, namespace.name.as_str());
            self.check_unique(&mut names, namespace.name.as_str(), location.field("name"));
            let location = location.field("writers");
            if namespace.writers.len() > MAX_GRANTS {
                let problem = GenesisProblem::TooMany { count: namespace.writers.len(), cap: MAX_GRANTS };
                self.diagnostics.push(location.clone(), problem);
            }
            let mut seen = BTreeSet::new();
            for grant in &namespace.writers {
                if !seen.insert(grant) {
                    self.diagnostics.push(location.clone(), GenesisProblem::NamedTwice(text::write_grant(grant)));
                }
                let (kind, name, missing) = match grant {
                    Grant::Role(name) if !roles.contains(name) => ("role", name, "no member has that role"),
                    Grant::Organisation(name) if self.is_unknown_organisation(name) => {
                        ("organisation", name, "there is no [[organisation]] of that name")
                    }
                    Grant::Member(name) if !member_names.contains(name) => {
                        ("member", name, "there is no [[member]] of that name")
                    }
                    Grant::Everyone | Grant::Role(_) | Grant::Organisation(_) | Grant::Member(_) => continue,
                };
                self.diagnostics
                    .push(location.clone(), GenesisProblem::Unresolved { kind, name: name.clone(), missing });
            }
        }
    }

    pub(crate) fn check_nodes(&mut self, nodes: &[Node]) {
        self.check_count("node", nodes.len(), MAX_NODES);
        let mut slots = BTreeMap::new();
        let mut names = BTreeMap::new();
        let mut incarnations = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for (index, node) in nodes.iter().enumerate() {
            let location = TomlLocation::entry("node", index, &node.name);
            self.check_node(&location, node);
            self.check_unique(&mut slots, node.slot, location.field("slot"));
            self.check_unique(&mut names, node.name.as_str(), location.field("name"));
            self.check_unique(&mut incarnations, node.incarnation, location.field("incarnation"));
            self.check_unique(&mut addresses, node.address.as_str(), location.field("address"));
        }
    }

    /// Checks a node's own fields, and that its key is not used elsewhere.
    pub(crate) fn check_node(&mut self, location: &TomlLocation, node: &Node) {
        self.check_name(location, &node.name);
        self.check_organisation_exists(location, &node.organisation);
        self.check_key(location, node.key);
        if node.incarnation.0 == [0; 16] {
            self.diagnostics.push(location.field("incarnation"), GenesisProblem::ZeroIncarnation);
        }
        if let Err(problem) = text::check_address(&node.address) {
            self.diagnostics.push(location.field("address"), problem);
        }
    }
}

/// Records `value` in `seen`, or reports a duplicate if it is already there.
fn check_unique<T: Ord>(
    seen: &mut BTreeMap<T, TomlLocation>,
    diagnostics: &mut DiagnosticCollector,
    value: T,
    location: TomlLocation,
) {
    if let Some(first) = seen.get(&value) {
        diagnostics.push(location, GenesisProblem::Repeated { first: Box::new(first.clone()) });
    } else {
        seen.insert(value, location);
    }
}
