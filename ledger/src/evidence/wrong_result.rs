//! Keeps the lie of a leader about what came of a block: it names another result of execution than a majority does.
//!
//! Invariant: both speak of executing the same blocks, for both headers lead to the last of them; what follows from a
//! chain is the same for everybody. So also a leader whose history was given up later is not accused.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Term};
use quipu_crypto::merkle::MAX_PATH;
use serde::{Deserialize, Serialize};

use super::misbehaviour::id;
use super::{EvidenceFault, Said, SignedHeader};
use crate::codec;
use crate::receipt::{Attested, Named, Naming, Voters};

/// A header, and what shows that it names a false result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FalseResult {
    /// What the node has signed.
    pub said: SignedHeader,
    /// Hash of the last block that was executed, by what this header names.
    pub executed: Hash,
    /// From that block to the `chain_root` of this header.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub path: Vec<Hash>,
    /// From that block to the `chain_root` of the header that names the certified result.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub naming_path: Vec<Hash>,
    /// That header, where it is below the certified one.
    pub naming: Option<Naming>,
    /// The header that a majority has signed.
    pub certified: Attested,
}

impl FalseResult {
    pub(super) fn said(&self) -> Said {
        Said::Result {
            block: id(&self.said.header),
            executed: self.height(),
        }
    }

    fn height(&self) -> Height {
        self.said.header.executed.height
    }

    /// Whether `voters` have certified another result of the same blocks.
    pub(super) fn check_certified(&self, voters: Voters) -> Result<(), EvidenceFault> {
        let (_, certified) = voters.hear(&self.certified)?;
        let naming = certified.naming(self.naming.as_ref())?;
        let last = BlockId {
            height: self.height(),
            term: Term::ZERO,
            hash: self.executed,
        };
        let said = Named {
            id: id(&self.said.header),
            header: self.said.header.clone(),
        };
        said.expect_below(last, &self.path)?;
        naming.expect_below(last, &self.naming_path)?;
        if naming.header.executed.height != self.height() {
            return Err(EvidenceFault::NoLie("the certified result is that of another height"));
        }
        if naming.header.executed == self.said.header.executed {
            return Err(EvidenceFault::NoLie("the certified result is the same"));
        }
        Ok(())
    }
}
