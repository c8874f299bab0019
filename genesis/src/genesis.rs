//! The canonical form of a genesis, from which the network id and block 0 are derived.
//!
//! A [`Genesis`] has passed validation, and its lists are sorted and free of duplicates. Equal definitions therefore
//! encode to the same bytes, whatever the order in their files. The organisations' signatures are not part of it.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_ledger::block::{BFT_HEADER_VERSION, Block};
use quipu_ledger::codec;
use quipu_ledger::limits::{MAX_BLOCK_BYTES, MAX_HEADER_BYTES};
use quipu_ledger::membership::{Membership, MembershipRecord};
use serde::Serialize;

use crate::block;
use crate::diagnostic::{GenesisDiagnostic, GenesisDiagnostics, GenesisProblem, TomlLocation};
use crate::document::GenesisDocument;

/// A generous allowance, in bytes, for the length prefixes and enum tags in block 0, on top of its header and
/// membership.
const BLOCK_MARGIN: usize = 64;

/// A validated network definition in canonical order, without signatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Genesis(CanonicalGenesis);

/// The content of a genesis. Its postcard encoding is what the network id hashes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct CanonicalGenesis {
    version: u8,
    name: String,
    time: TimeMs,
    membership: Membership,
}

impl Genesis {
    /// Validates `document` and converts it to canonical form. Signatures are not checked.
    ///
    /// # Errors
    /// Returns all problems in the definition.
    pub fn new(document: &GenesisDocument) -> Result<Self, GenesisDiagnostics> {
        GenesisDiagnostics::ok_if_empty(document.findings(), ())?;
        let mut membership = document.membership.clone();
        membership.nodes.sort_by_key(|node| node.slot);
        membership.organisations.sort_by(|a, b| a.name.cmp(&b.name));
        membership.members.sort_by_key(|member| member.key);
        membership.namespaces.sort_by(|a, b| a.name.cmp(&b.name));
        membership.members.iter_mut().for_each(|member| member.roles.sort());
        membership.namespaces.iter_mut().for_each(|namespace| namespace.writers.sort());
        membership.outgoing.clear();
        let length = codec::encode(&MembershipRecord::Genesis(membership.clone())).len();
        let cap = MAX_BLOCK_BYTES.saturating_sub(MAX_HEADER_BYTES).saturating_sub(BLOCK_MARGIN);
        if length > cap {
            return Err(GenesisDiagnostic {
                place: TomlLocation::top(),
                problem: GenesisProblem::TooLong { length, cap },
            }
            .into());
        }
        Ok(Self(CanonicalGenesis {
            version: document.format,
            name: document.name.clone(),
            time: document.time,
            membership,
        }))
    }

    /// Returns the chain format, which is the version of every block header.
    #[must_use]
    pub fn format(&self) -> u8 {
        self.0.version
    }

    /// Returns whether the BFT engine orders the chain, which follows from its format.
    #[must_use]
    pub fn is_bft(&self) -> bool {
        self.0.version == BFT_HEADER_VERSION
    }

    /// Returns the name of the network.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns the timestamp of block 0.
    #[must_use]
    pub fn time(&self) -> TimeMs {
        self.0.time
    }

    /// Returns the initial membership: organisations, members, namespaces, nodes and parameters.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.0.membership
    }

    /// Returns the canonical bytes: the postcard encoding of the version, name, time and membership.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(&self.0)
    }

    /// Computes the permanent network id, which is the hash of the canonical bytes.
    #[must_use]
    pub fn network_id(&self) -> NetworkId {
        NetworkId(Hash::of(Context::Network, &[&self.encode()]))
    }

    /// Builds block 0, which is a pure function of the genesis.
    #[must_use]
    pub fn block(&self) -> Block {
        block::build_genesis_block(self)
    }
}
