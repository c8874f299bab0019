//! Keeps receipts: what shows offline, to whoever has the genesis, that a transaction stands in the chain and what came
//! of it.
//!
//! Invariants: every byte is under a signature, or under a hash that is ([`Certification`]). The rules are those of
//! `certificate` and `rules`, none is new. Leaves clocks, files and words for people to others.

mod certified_header;
mod error;
mod verified;
pub(crate) mod voter_transitions;

pub(crate) use certified_header::Named;
pub use certified_header::{Attested, Certification, Certified, Change, Footing, Naming, Roll, Signer, Since, Step};
pub use error::ReceiptFault;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs, TransactionId};
use quipu_crypto::merkle::InclusionProof;
use serde::{Deserialize, Serialize};
pub use verified::Proven;
pub(crate) use voter_transitions::Voters;

use crate::block::{Block, Executed};
use crate::codec::{self, DecodeError};
use crate::limits::{MAX_RECEIPT_BYTES, MAX_RECEIPT_RESULTS};
use crate::operation::Version;
use crate::result::{BlockResults, Outcome, TransactionResult};
use crate::transaction::SignedTransaction;

/// The version of receipts. Those of version 1 had every membership block in them, and are not read any more.
pub const RECEIPT_VERSION: u8 = 2;

/// A transaction, what came of it, and what shows both.
///
/// The results chain binds id, outcome, height and position, so neither the block nor its header is needed: from the
/// leaf of the result a Merkle path and a few links lead to the quadruple that a header names, from there a path to a
/// certified header, and from its certificate to the voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// [`RECEIPT_VERSION`].
    pub version: u8,
    /// Body and signature.
    #[serde(with = "serde_bytes")]
    pub transaction: Vec<u8>,
    /// What came of it.
    pub outcome: Outcome,
    /// Where its result stands among those of its block.
    pub place: InclusionProof,
    /// The results chain up to the block before.
    pub before: Hash,
    /// The results of the blocks after it, up to the height that the naming header has as executed.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_RECEIPT_RESULTS>")]
    pub after: Vec<BlockResults>,
    /// What shows that a majority has signed the header which names that height.
    pub certification: Certification,
}

/// What a reader demands beyond a true receipt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demands {
    /// A block that the reader knows to be in the chain. Keys of voters that left before it prove nothing then.
    pub trust: Option<(Height, Hash)>,
    /// The certified header must not be older.
    pub not_before: Option<TimeMs>,
}

impl Receipt {
    /// The canonical bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads a receipt from its canonical bytes.
    ///
    /// # Errors
    /// Where they are none, or of a version that this program does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let other = "it is of a version of receipts that this program does not read";
        codec::decode_version(bytes, MAX_RECEIPT_BYTES, RECEIPT_VERSION, other)
    }

    /// What the receipt proves to someone who has block 0 from a source of trust.
    ///
    /// # Errors
    /// The first thing in it that is false, or the first demand that it does not meet.
    pub fn verify(&self, genesis: &Block, demands: &Demands) -> Result<Proven, ReceiptFault> {
        let transaction = SignedTransaction::decode(self.transaction.as_slice()).map_err(ReceiptFault::Transaction)?;
        if transaction.body().network != genesis.header().network {
            return Err(ReceiptFault::WrongNetwork);
        }
        let transaction = transaction.verify().map_err(|_| ReceiptFault::SenderSignature)?;
        let certified = self.certification.judge(genesis, demands.trust)?;
        let version = self.locate(transaction.id(), &certified.executed)?;
        certified.meet(demands)?;
        Ok(Proven {
            transaction,
            outcome: self.outcome,
            version,
            certified,
        })
    }

    /// Where the transaction stands if `executed` is true: the results chain says it, link by link.
    fn locate(&self, id: TransactionId, executed: &Executed) -> Result<Version, ReceiptFault> {
        let result = TransactionResult {
            id,
            outcome: self.outcome,
        };
        let root = self.place.root(result.leaf()).ok_or(ReceiptFault::Result)?;
        let own = BlockResults {
            count: self.place.count,
            root,
        };
        let chain = self
            .after
            .iter()
            .fold(own.link(&self.before), |chain, results| results.link(&chain));
        if chain != executed.results_chain {
            return Err(ReceiptFault::Result);
        }
        let after = u64::try_from(self.after.len()).unwrap_or(u64::MAX);
        let height = executed.height.get().checked_sub(after).map(Height);
        let position = u32::try_from(self.place.index).ok();
        let version = height
            .zip(position)
            .map(|(height, position)| Version { height, position });
        version.ok_or(ReceiptFault::Result)
    }
}
