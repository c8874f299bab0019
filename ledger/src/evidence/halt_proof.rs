//! Keeps what a node leaves that had to stop: a majority has signed another block than it had committed, or another
//! result of executing the chain than it had found.
//!
//! Invariants: what a majority has signed is proven as in a receipt, and nothing else is: what the node says of itself
//! is called its word. Who signed both of two histories has lied only where one term has both ([`Lie`]).

use std::fmt;

use quipu_crypto::hash::Hash;
use quipu_crypto::merkle::MAX_PATH;
use serde::{Deserialize, Serialize};

use super::{Evidence, EvidenceFault, Guilty, Lie};
use crate::block::{Block, Executed};
use crate::codec::{self, DecodeError};
use crate::limits::MAX_EVIDENCE_BYTES;
use crate::receipt::{Certification, Certified, Named, ReceiptFault, Step};

/// The only version so far. Evidence, receipts and state proofs have other numbers.
pub const OVERRULED_VERSION: u8 = 192;

/// A majority's word against that of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overruled {
    /// [`OVERRULED_VERSION`].
    pub version: u8,
    /// What the node had.
    pub held: Held,
    /// What a majority has signed in its place.
    pub certified: Certification,
}

/// What the node had that stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Held {
    /// Another block of the height of the naming header.
    Block {
        /// Its hash.
        hash: Hash,
        /// What shows that a majority had signed this one, too, where the node had that.
        certified: Option<Box<Certification>>,
    },
    /// Another result than the naming header names.
    Result {
        /// What it had found.
        found: Executed,
        /// The last block that was executed for it, as it travels but without a signature.
        #[serde(with = "serde_bytes")]
        block: Vec<u8>,
        /// From that block to the `chain_root` of the naming header: so both speak of the same blocks.
        #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
        path: Vec<Hash>,
    },
}

/// What is certain if no majority of the voters' keys was used to lie, and what the node says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ruling {
    /// What a majority has signed.
    pub certified: Certified,
    /// What the node had.
    pub held: Side,
    /// Who has signed both histories in one term.
    pub guilty: Vec<Guilty>,
}

/// The side of the node that stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Side {
    /// A block, and who had signed it where that is proven.
    Block(Hash, Option<Box<Certified>>),
    /// A result.
    Result(Executed),
}

impl Overruled {
    /// The canonical bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads one from its canonical bytes.
    ///
    /// # Errors
    /// Where they are none, or of a version that this program does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let other = "it is nothing that a stopped node leaves";
        codec::decode_version(bytes, MAX_EVIDENCE_BYTES, OVERRULED_VERSION, other)
    }

    /// What it proves to someone who has block 0 from a source of trust.
    ///
    /// # Errors
    /// The first thing that is false, or [`EvidenceFault::NoLie`] where both sides agree.
    pub fn verify(&self, genesis: &Block) -> Result<Ruling, EvidenceFault> {
        let certified = self.certified.judge(genesis, None)?;
        let mut guilty = Vec::new();
        let held = match &self.held {
            Held::Block { hash, .. } if *hash == certified.naming.hash => {
                return Err(EvidenceFault::NoLie(
                    "a majority has signed the very block that the node had",
                ));
            }
            Held::Block { hash, certified: own } => {
                let own = own.as_deref().map(|own| {
                    guilty = self.signed_both(own, genesis);
                    let judged = own.judge(genesis, None)?;
                    let is_it = (judged.naming.height, judged.naming.hash) == (certified.naming.height, *hash);
                    let other = EvidenceFault::NoLie("the two histories do not part where it says");
                    if is_it { Ok(Box::new(judged)) } else { Err(other) }
                });
                Side::Block(*hash, own.transpose()?)
            }
            Held::Result { found, block, path } => {
                self.check_result(found, block, path, &certified)?;
                Side::Result(*found)
            }
        };
        Ok(Ruling {
            certified,
            held,
            guilty,
        })
    }

    /// Whether the certified result is another one, of the same blocks.
    fn check_result(
        &self,
        found: &Executed,
        block: &[u8],
        path: &[Hash],
        certified: &Certified,
    ) -> Result<(), EvidenceFault> {
        let block = Block::decode(block).map_err(ReceiptFault::Block)?;
        if block.signature().is_some() {
            return Err(EvidenceFault::NoLie(
                "the block in it has a signature, which nothing would cover",
            ));
        }
        let heights = [found.height, certified.executed.height];
        if heights != [block.header().height; 2] || *found == certified.executed {
            return Err(EvidenceFault::NoLie(
                "the certified result is the same, or of another height",
            ));
        }
        let naming = self.certified.naming.as_ref().map(|naming| &naming.header);
        let naming = Named::read(naming.unwrap_or(&self.certified.certified.footing.header))?;
        Ok(naming.expect_below(block.id(), path)?)
    }

    /// Who has signed two blocks of one height and term with the two certificates.
    fn signed_both(&self, own: &Certification, genesis: &Block) -> Vec<Guilty> {
        let [one, other] = [own, &self.certified].map(|side| &side.certified.certificate);
        let lies = Lie::in_certificates(genesis.header().network, one, other).into_iter();
        let proven = |lie| {
            let mut evidence = Evidence::of_founder(lie);
            evidence.steps.clone_from(&self.certified.steps);
            evidence
                .steps
                .push(Step::Signed(Box::new(self.certified.certified.clone())));
            evidence.verify(genesis).ok()
        };
        lies.filter_map(proven).collect()
    }
}

impl fmt::Display for Ruling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (naming, executed) = (self.certified.naming, self.certified.executed);
        let height = naming.height;
        match &self.held {
            Side::Block(hash, own) => {
                write!(f, "block {height} is {}. {}. ", naming.hash, self.certified)?;
                write!(f, "The node that stopped had {hash} there")?;
                match own {
                    Some(own) => write!(f, ", and that is signed as well. {own}")?,
                    None => f.write_str(", and shows nobody who has signed that")?,
                }
            }
            Side::Result(found) => write!(
                f,
                "executing the chain up to block {} gives the state {} and the results {}. {}. The node that stopped \
                 had found the state {} and the results {}: its copy is damaged, or its program another one",
                executed.height,
                executed.state_digest,
                executed.results_chain,
                self.certified,
                found.state_digest,
                found.results_chain,
            )?,
        }
        if self.guilty.is_empty() {
            return f.write_str(". It proves of nobody that he lied");
        }
        self.guilty.iter().try_for_each(|guilty| write!(f, ". {guilty}"))
    }
}
