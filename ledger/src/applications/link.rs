//! Links between ledgers. A link is a light client: the voters of another ledger, against which execution verifies
//! that ledger's state proofs.
//!
//! Administrators approve the first voters. After that, any member can advance the link with a header that a majority
//! of the known voters has signed. A link never crosses a forced recovery, which may have dropped certified blocks.
//!
//! Execution accepts the certificates of a BFT ledger only from [`Level::BFT_LINKS`] on.

mod contact;

use quipu_crypto::id::{BlockId, NetworkId};
use serde::{Deserialize, Serialize};

pub use self::contact::Contact;
use crate::chain::block::Block;
use crate::chain::level::Level;
use crate::chain::state::StateKey;
use crate::chain::voter_set::VoterSet;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_LINK_PROOF_BYTES, MAX_TRANSACTION_BYTES};
use crate::proofs::proof::{PROOF_VERSION, StateProof, StateQuery};
use crate::proofs::receipt::{CertifiedHeader, RuleSource, TrustedVoters, VerifyPolicy, VoterSetTransition};

/// The start of the key of every link in the system namespace.
pub const LINK_PREFIX: &str = "link/";
/// The start of the key of every [`Contact`] in the system namespace.
pub const CONTACT_PREFIX: &str = "contact/";
/// The key in the system namespace that exists from a ledger's first link on.
pub(crate) const LINKED_KEY: &str = "linked";

/// What a ledger trusts of another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The other ledger.
    pub network: NetworkId,
    /// The membership block of the other ledger that lists `voters`.
    pub membership: BlockId,
    /// The voters whose quorum can certify the other ledger's state.
    pub voters: VoterSet,
}

impl Link {
    /// A link to the ledger of this membership block.
    #[must_use]
    pub fn to(membership_block: &Block) -> Self {
        Self {
            network: membership_block.header().network,
            membership: membership_block.id(),
            voters: membership_block.electorate(),
        }
    }

    /// The key in the system namespace of the link to `network`.
    #[must_use]
    pub fn key(network: NetworkId) -> Vec<u8> {
        format!("{LINK_PREFIX}{network}").into_bytes()
    }

    /// Decodes the value of a link's record.
    ///
    /// # Errors
    /// If the bytes are not the canonical encoding of a link.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_TRANSACTION_BYTES)
    }

    /// The link after a header that a majority of this link's voters has signed under a later membership. `None` if the
    /// header does not verify, or has the same membership.
    #[must_use]
    pub fn advanced_by(&self, header: &CertifiedHeader) -> Option<Self> {
        self.advanced_at(Level::HIGHEST, header)
    }

    /// Like [`Self::advanced_by`], for a link that a ledger at `level` holds.
    pub(crate) fn advanced_at(&self, level: Level, header: &CertifiedHeader) -> Option<Self> {
        let (voters, _) = self.trusted_voters(level).verify_certified_header(header).ok()?;
        let (membership, voters) = voters.into_voter_set();
        (membership != self.membership).then_some(Self { network: self.network, membership, voters })
    }

    /// The value that an encoded state proof shows `key` to have had on the other ledger. `None` if the proof does not
    /// verify from this link's voters, is about another key, or shows that the key is absent.
    #[must_use]
    pub fn proven_value(&self, proof: &[u8], key: &StateKey) -> Option<Vec<u8>> {
        self.proven_at(Level::HIGHEST, proof, key)
    }

    /// Like [`Self::proven_value`], for a link that a ledger at `level` holds.
    pub(crate) fn proven_at(&self, level: Level, proof: &[u8], key: &StateKey) -> Option<Vec<u8>> {
        let proof: StateProof = codec::decode(proof, MAX_LINK_PROOF_BYTES).ok()?;
        let certification = &proof.certification;
        let is_signed = |step: &VoterSetTransition| matches!(step, VoterSetTransition::Signed(_));
        let has_link_form = certification.since.is_none() && certification.steps.iter().all(is_signed);
        if proof.version != PROOF_VERSION || !has_link_form || proof.question != StateQuery::Key(key.clone()) {
            return None;
        }
        let certified = certification.verify_from(self.trusted_voters(level)).ok()?;
        let state = proof.verify_state(certified, &VerifyPolicy::default()).ok()?;
        state.entries.into_iter().next().map(|entry| entry.value)
    }

    fn trusted_voters(&self, level: Level) -> TrustedVoters {
        let rule_source = if level < Level::BFT_LINKS { RuleSource::AlwaysMajority } else { RuleSource::Header };
        TrustedVoters::from_voter_set(self.network, self.membership, self.voters.clone(), rule_source)
    }
}
