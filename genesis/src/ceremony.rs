//! The genesis ceremony: assembling the organisations' files into one genesis, signing it and verifying the signatures.
//!
//! No step requires another party's secret key. Each organisation signs the network id, so changing any value in the
//! genesis invalidates all signatures. Nodes and auditors must obtain a genesis through [`require_complete`] or
//! [`read_complete`], which check that every organisation has signed.

use std::collections::BTreeMap;
use std::path::Path;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{NetworkId, Slot, TimeMs};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::signature;
use quipu_crypto::signer::{KeySigner, SignerError, sign_verified};
use quipu_ledger::block::HEADER_VERSION;
use quipu_ledger::membership::{Membership, NamespaceRights, Organisation, Parameters};

use crate::diagnostic::{DiagnosticCollector, GenesisDiagnostic, GenesisDiagnostics, GenesisProblem, TomlLocation};
use crate::document::{Approval, GenesisDocument, ReadError};
use crate::genesis::Genesis;
use crate::limits::{DEFAULT_CERTIFICATES, DEFAULT_MAX_LIFETIME_MS, DEFAULT_STATE_PROOFS};
use crate::party_files::OrganisationFile;

/// An error from signing a genesis document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SignError {
    /// The genesis fails validation.
    #[error("cannot sign an invalid genesis; fix these problems first:\n{0}")]
    Unsound(#[from] GenesisDiagnostics),
    /// The genesis has no organisation with this name.
    #[error("cannot sign: the genesis has no organisation \"{name}\"; its organisations are: {known}")]
    UnknownOrganisation {
        /// The requested organisation.
        name: String,
        /// The organisations in the genesis, separated by commas.
        known: String,
    },
    /// The signing key is not the organisation's administrator key.
    #[error(
        "cannot sign: the administrator key of organisation \"{name}\" is {expected}, but the signing key \
             is {given}; use the administrator's key"
    )]
    WrongKey {
        /// The requested organisation.
        name: String,
        /// The administrator key listed in the genesis.
        expected: PublicKey,
        /// The public key of the supplied signing key.
        given: PublicKey,
    },
    /// The administrator's signer gave no valid signature.
    #[error(transparent)]
    Signer(SignerError),
}

/// An error from merging the signatures of two copies of a genesis.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MergeError {
    /// One of the copies fails validation, so it has no network id to compare.
    #[error("cannot merge signatures of an invalid genesis; fix these problems first:\n{0}")]
    Unsound(#[from] GenesisDiagnostics),
    /// The two copies define different networks.
    #[error("cannot merge: this file defines network {ours}, but the other defines {theirs}; one of them was edited")]
    OtherNetwork {
        /// The network id of the document being merged into.
        ours: NetworkId,
        /// The network id of the other copy.
        theirs: NetworkId,
    },
}

/// Returns the default parameters for a genesis with this many organisations. Membership changes then need the approval
/// of more than half of them.
#[must_use]
pub fn default_parameters(organisations: usize) -> Parameters {
    let half = u32::try_from(organisations / 2).unwrap_or(u32::MAX);
    Parameters {
        max_lifetime_ms: DEFAULT_MAX_LIFETIME_MS,
        certificates: DEFAULT_CERTIFICATES,
        approvals: half.saturating_add(1),
        state_proofs: DEFAULT_STATE_PROOFS,
    }
}

/// Assembles the organisations' files into an unsigned genesis document.
///
/// Slots are assigned from 1, ordered by organisation name and then by each node's position in its file, so the order
/// of `files` does not affect the result.
///
/// For a BFT network, set the result's `format` to [`BFT_HEADER_VERSION`](quipu_ledger::block::BFT_HEADER_VERSION)
/// before it is signed.
///
/// The result is not validated; for example, two organisations may have the same name. Call [`check`] on it.
#[must_use]
pub fn assemble(
    name: impl Into<String>,
    time: TimeMs,
    files: &[OrganisationFile],
    namespaces: Vec<NamespaceRights>,
    parameters: Parameters,
) -> GenesisDocument {
    let mut files: Vec<&OrganisationFile> = files.iter().collect();
    files.sort_by(|a, b| a.name.cmp(&b.name));
    let mut nodes = Vec::new();
    let mut slot = Slot::ZERO;
    for file in &files {
        nodes.extend(file.to_nodes(slot.next()));
        slot = slot.plus(u32::try_from(file.nodes.len()).unwrap_or(u32::MAX));
    }
    let membership = Membership {
        next_slot: Membership::slot_after(&nodes),
        nodes,
        outgoing: Vec::new(),
        organisations: files.iter().map(|file| Organisation { name: file.name.clone(), key: file.key }).collect(),
        members: files.iter().flat_map(|file| file.members.clone()).collect(),
        namespaces,
        parameters,
    };
    GenesisDocument { format: HEADER_VERSION, name: name.into(), time, membership, approvals: Vec::new() }
}

/// Returns the hash that an organisation signs to approve a genesis: the network id, hashed under its own context.
#[must_use]
pub fn approval_hash(network: &NetworkId) -> Hash {
    Hash::of(Context::GenesisApproval, &[network.0.as_bytes()])
}

/// Signs the genesis as `organisation` and adds the signature to the document, replacing that organisation's earlier
/// one.
///
/// # Errors
/// Fails if the genesis is invalid, has no such organisation, or lists another key for it. The document is then
/// unchanged.
pub fn sign(document: &mut GenesisDocument, organisation: &str, key: &SecretKey) -> Result<(), SignError> {
    sign_with(document, organisation, key)
}

/// Like [`sign`], with any signer. Blocks until the signer answers.
///
/// # Errors
/// Like [`sign`], and [`SignError::Signer`].
pub fn sign_with(document: &mut GenesisDocument, organisation: &str, key: &dyn KeySigner) -> Result<(), SignError> {
    let network = document.validate()?.network_id();
    let organisations = &document.membership.organisations;
    let Some(entry) = organisations.iter().find(|listed| listed.name == organisation) else {
        let names: Vec<&str> = organisations.iter().map(|listed| listed.name.as_str()).collect();
        return Err(SignError::UnknownOrganisation { name: organisation.to_owned(), known: names.join(", ") });
    };
    if entry.key != key.public() {
        let expected = entry.key;
        let given = key.public();
        return Err(SignError::WrongKey { name: organisation.to_owned(), expected, given });
    }
    let signature = sign_verified(key, &approval_hash(&network)).map_err(SignError::Signer)?;
    document.approvals.retain(|approval| approval.organisation != organisation);
    document.approvals.push(Approval { organisation: organisation.to_owned(), network, signature });
    Ok(())
}

/// Copies the valid signatures from `other`, a separately signed copy of the same genesis, and returns how many were
/// added.
///
/// A valid signature in `document` is kept. An invalid one is replaced if `other` has a valid one for that
/// organisation.
///
/// # Errors
/// Fails if either copy is invalid or their network ids differ. The document is then unchanged.
pub fn merge(document: &mut GenesisDocument, other: &GenesisDocument) -> Result<usize, MergeError> {
    let ours = document.validate()?.network_id();
    let theirs = other.validate()?.network_id();
    if ours != theirs {
        return Err(MergeError::OtherNetwork { ours, theirs });
    }
    let keys = administrator_keys(&document.membership.organisations);
    let verifies = |approval: &Approval| {
        let key = keys.get(approval.organisation.as_str());
        key.is_some_and(|key| check_approval(approval, *key, &ours).is_ok())
    };
    let mut to_add: BTreeMap<String, Approval> = BTreeMap::new();
    for approval in other.approvals.iter().filter(|approval| verifies(approval)) {
        to_add.insert(approval.organisation.clone(), approval.clone());
    }
    for approval in document.approvals.iter().filter(|approval| verifies(approval)) {
        to_add.remove(&approval.organisation);
    }
    document.approvals.retain(|approval| !to_add.contains_key(&approval.organisation));
    let added = to_add.len();
    document.approvals.extend(to_add.into_values());
    Ok(added)
}

fn administrator_keys(organisations: &[Organisation]) -> BTreeMap<&str, PublicKey> {
    organisations.iter().map(|organisation| (organisation.name.as_str(), organisation.key)).collect()
}

/// Returns all problems in the document: those in the definition first, then those in the signatures. An empty result
/// means that the genesis is ready to use.
#[must_use]
pub fn check(document: &GenesisDocument) -> Vec<GenesisDiagnostic> {
    require_complete(document).err().map_or_else(Vec::new, GenesisDiagnostics::into_vec)
}

/// Returns the genesis if it is valid and every organisation has signed it.
///
/// # Errors
/// Returns the problems that [`check`] reports.
pub fn require_complete(document: &GenesisDocument) -> Result<Genesis, GenesisDiagnostics> {
    let genesis = document.validate();
    let network = genesis.as_ref().ok().map(Genesis::network_id);
    let approvals = GenesisDiagnostics::ok_if_empty(check_approvals(document, network.as_ref()), ());
    match (genesis, approvals) {
        (Ok(genesis), Ok(())) => Ok(genesis),
        (Err(mut diagnostics), Err(more)) => {
            diagnostics.append(more);
            Err(diagnostics)
        }
        (Err(diagnostics), Ok(())) | (Ok(_), Err(diagnostics)) => Err(diagnostics),
    }
}

/// Reads the genesis file at `path` and checks that it is valid and signed by every organisation.
///
/// # Errors
/// Returns [`ReadError`] if the file is unreadable, invalid or not fully signed.
pub fn read_complete(path: &Path) -> Result<Genesis, ReadError> {
    ReadError::read_and_parse(path, |text| require_complete(&GenesisDocument::parse(text)?))
}

/// Reports missing, duplicate and invalid signatures. Signatures are verified only if `network` is known, which
/// requires a valid definition.
fn check_approvals(document: &GenesisDocument, network: Option<&NetworkId>) -> Vec<GenesisDiagnostic> {
    let mut diagnostics = DiagnosticCollector::default();
    let organisations = &document.membership.organisations;
    let keys = administrator_keys(organisations);
    let mut signed = BTreeMap::new();
    for (index, approval) in document.approvals.iter().enumerate() {
        let location = TomlLocation::entry("approval", index, &approval.organisation);
        let Some(key) = keys.get(approval.organisation.as_str()) else {
            let missing = "there is no [[organisation]] of that name";
            let problem =
                GenesisProblem::Unresolved { kind: "organisation", name: approval.organisation.clone(), missing };
            diagnostics.push(location.field("organisation"), problem);
            continue;
        };
        if let Some(first) = signed.insert(approval.organisation.as_str(), location.field("organisation")) {
            diagnostics.push(location.field("organisation"), GenesisProblem::Repeated { first: Box::new(first) });
        }
        if let Some(network) = network
            && let Err(problem) = check_approval(approval, *key, network)
        {
            diagnostics.push(location.field("signature"), problem);
        }
    }
    for (index, organisation) in organisations.iter().enumerate() {
        if !signed.contains_key(organisation.name.as_str()) {
            diagnostics.push(TomlLocation::entry("organisation", index, &organisation.name), GenesisProblem::Unsigned);
        }
    }
    diagnostics.into_vec()
}

fn check_approval(approval: &Approval, key: PublicKey, current: &NetworkId) -> Result<(), GenesisProblem> {
    let signed = approval.network;
    if !signature::verify(&key, &approval_hash(&signed), &approval.signature) {
        return Err(GenesisProblem::WrongSignature);
    }
    if signed != *current {
        return Err(GenesisProblem::Stale { signed, now: *current });
    }
    Ok(())
}
