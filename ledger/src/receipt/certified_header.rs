//! Keeps what shows that a majority has signed a header: who they are, and how the voters of block 0 lead to them.
//!
//! Invariants: a certificate counts only under the membership block to which the certified header itself leads
//! ([`Footing`]), so nobody can put another one in its place; every byte is under a signature, or under a hash that is.
//! Leaves what the header's quadruple says to whoever has something to prove by it.

use std::fmt;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, TimeMs};
use quipu_crypto::merkle::{self, Frontier, InclusionProof, MAX_PATH};
use serde::{Deserialize, Serialize};

use super::voter_transitions::Voters;
use super::{Demands, ReceiptFault};
use crate::block::{Block, Executed, Header};
use crate::certificate::Certificate;
use crate::display::in_line;
use crate::limits::{MAX_HEADER_BYTES, MAX_RECEIPT_STEPS};
use crate::recovery::Recovered;
use crate::voter_set::{Electorate, Voter};
use crate::{codec, rules};

/// A certified header, and what makes the signatures under it count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certification {
    /// The header that names what was executed, where the certified one names a much later height.
    pub naming: Option<Naming>,
    /// The header that a majority has signed.
    pub certified: Attested,
    /// Where the way to the voters begins; none where it does with block 0.
    pub since: Option<Since>,
    /// From there on: few, for a majority of those who are known may speak for any later voters.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_RECEIPT_STEPS>")]
    pub steps: Vec<Step>,
}

/// From voters that the reader knows to later ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// A majority of the known ones has signed a header under the others, whatever was changed between.
    Signed(Box<Attested>),
    /// The next membership block, judged by the rules of the chain: for a recovery, which those who lost their vote by
    /// it did not sign, and for what was left undecided before it.
    Ruled(Box<Change>),
}

/// A header that a majority has signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attested {
    /// The header.
    pub footing: Footing,
    /// Their signatures.
    pub certificate: Certificate,
    /// Who votes there, where the reader does not know it yet.
    pub roll: Option<Roll>,
}

/// Who votes by a membership block, without the rest of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roll {
    /// Encoding of that block's header; none where it is the very one beside which this stands.
    pub header: Option<serde_bytes::ByteBuf>,
    /// The voters.
    pub electorate: Electorate,
    /// The leaf of its record.
    pub record: Hash,
}

/// A header below the certified one, which names what came of the transaction's block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Naming {
    /// Its encoding.
    #[serde(with = "serde_bytes")]
    pub header: Vec<u8>,
    /// From its block to the `chain_root` of the certified header.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub path: Vec<Hash>,
}

/// A header that leads to the membership block in force there, so that nobody can put another one in its place.
///
/// Without that path, signatures that honest nodes gave under one membership could be counted under another: one that
/// was asked for and never came, or that no longer held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footing {
    /// Its encoding.
    #[serde(with = "serde_bytes")]
    pub header: Vec<u8>,
    /// From the membership block to the header's own `chain_root`. Empty where it is this very block, or block 0, which
    /// the network's name binds.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub path: Vec<Hash>,
}

/// A block that the reader must know to be in the chain: what happened to the membership before it is left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Since {
    /// That block.
    pub footing: Footing,
    /// Who votes there; none for those of block 0.
    pub roll: Option<Roll>,
}

/// A membership block, with what is needed to judge it by the rules of the chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The membership block in force before, as it travels but without a signature; none where the reader has it.
    pub before: Option<serde_bytes::ByteBuf>,
    /// Encoding of the header before it.
    #[serde(with = "serde_bytes")]
    pub parent: Vec<u8>,
    /// Over the blocks before it.
    pub frontier: Frontier,
    /// The block as it travels.
    #[serde(with = "serde_bytes")]
    pub block: Vec<u8>,
    /// For the second half of a change, and for nothing else: the header of which it carries the certificate.
    pub certified: Option<Footing>,
}

/// What a majority of the voters has signed: certain if no majority of their keys was used to lie.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certified {
    /// What came of the chain up to some height.
    pub executed: Executed,
    /// The last block after which the state is certainly the same.
    pub same_state_to: Height,
    /// It was executed by then, as the leader's clock told.
    pub executed_by: TimeMs,
    /// The block that says so: the signed one, or one below it.
    pub naming: BlockId,
    /// The block that was signed.
    pub block: BlockId,
    /// When that was made.
    pub time: TimeMs,
    /// Who signed it: a majority of the voters, of each set while a change was under way.
    pub signers: Vec<Signer>,
    /// The membership block that says who they are.
    pub in_force: BlockId,
    /// Recoveries below the certified block: who signed rests there on the organisations' word alone.
    pub recoveries: Vec<Recovered>,
    /// Every block of which the hash was shown.
    shown: Vec<BlockId>,
}

/// A node that signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signer {
    /// Its name.
    pub node: String,
    /// Who runs it.
    pub organisation: String,
}

impl Signer {
    pub(crate) fn of(voter: &Voter) -> Self {
        Self {
            node: voter.name.clone(),
            organisation: voter.organisation.clone(),
        }
    }
}

impl Certification {
    /// What was certified, for someone who has block 0 from a source of trust. `trust` is a block that he knows.
    ///
    /// # Errors
    /// The first thing in it that is false; [`ReceiptFault::NeedsTrust`] where it begins at another block.
    pub fn judge(&self, genesis: &Block, trust: Option<(Height, Hash)>) -> Result<Certified, ReceiptFault> {
        let mut voters = match &self.since {
            Some(since) => Voters::since(since, genesis, trust)?,
            None => Voters::of(genesis.clone()),
        };
        for step in &self.steps {
            voters = voters.follow(step)?;
        }
        let (voters, certified) = voters.hear(&self.certified)?;
        let naming = certified.naming(self.naming.as_ref())?;
        Ok(Certified {
            executed: naming.header.executed,
            same_state_to: naming.header.same_state_to(),
            executed_by: naming.header.time,
            naming: naming.id,
            block: certified.id,
            time: certified.header.time,
            signers: voters.signers(&self.certified.certificate),
            in_force: voters.in_force(),
            shown: [voters.passed(), &[naming.id, certified.id]].concat(),
            recoveries: voters.into_recoveries(),
        })
    }
}

impl Certified {
    /// Whether it is all that the reader demands.
    ///
    /// # Errors
    /// The first demand that it does not meet.
    pub fn meet(&self, demands: &Demands) -> Result<(), ReceiptFault> {
        if let Some((height, hash)) = demands.trust {
            let found = self.shown.iter().find(|id| id.height == height);
            let found = found.ok_or(ReceiptFault::NotShown {
                height,
                certified: self.block.height,
            })?;
            if found.hash != hash {
                return Err(ReceiptFault::AnotherChain(*found));
            }
        }
        match demands.not_before {
            Some(not_before) if self.time < not_before => Err(ReceiptFault::TooOld {
                time: self.time,
                not_before,
            }),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Certified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let signers: Vec<String> = self.signers.iter().map(ToString::to_string).collect();
        let (certified, in_force) = (self.block.height, self.in_force.height);
        write!(
            f,
            "A majority of the voters of membership block {in_force} has signed that, with block {certified}: {}",
            signers.join(", ")
        )
    }
}

impl fmt::Display for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Administrators may have agreed on any names.
        let [node, organisation] = [&self.node, &self.organisation].map(|name| in_line(name.as_bytes()));
        write!(f, "{node} of {organisation}")
    }
}

/// A header with what names its block.
#[derive(Clone, Debug)]
pub(crate) struct Named {
    pub(crate) id: BlockId,
    pub(crate) header: Header,
}

impl Named {
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, ReceiptFault> {
        let header: Header = codec::decode(bytes, MAX_HEADER_BYTES).map_err(ReceiptFault::Header)?;
        let id = BlockId {
            height: header.height,
            term: header.term,
            hash: Hash::of(Context::Header, &[bytes]),
        };
        Ok(Self { id, header })
    }

    /// The header that names what was executed: one below this one, or this one itself.
    pub(crate) fn naming(&self, naming: Option<&Naming>) -> Result<Self, ReceiptFault> {
        let Some(naming) = naming else { return Ok(self.clone()) };
        let named = Self::read(&naming.header)?;
        self.expect_below(named.id, &naming.path)?;
        Ok(named)
    }

    /// Whether `path` leads from `block` to this header's `chain_root`; an empty one where the two are one block.
    pub(crate) fn expect_below(&self, block: BlockId, path: &[Hash]) -> Result<(), ReceiptFault> {
        let leads = if block.height == self.id.height {
            path.is_empty() && block.hash == self.id.hash
        } else {
            let proof = InclusionProof {
                index: block.height.get(),
                count: self.id.height.get(),
                path: path.to_vec(),
            };
            let root = proof.root(rules::chain_leaf(&block.hash));
            root.is_some_and(|root| merkle::bind(Context::ChainRoot, proof.count, root) == self.header.chain_root)
        };
        if leads {
            Ok(())
        } else {
            Err(ReceiptFault::NotBelow {
                height: block.height,
                above: self.id.height,
            })
        }
    }
}
