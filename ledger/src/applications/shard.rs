//! Sharded namespaces, whose keys are spread over linked ledgers.
//!
//! A key hashes to one of 4,096 [`Bucket`]s, and is stored with its bucket as a prefix. The [`Ring`] plans which ledger
//! should have each bucket. What a ledger does have is in its own [`ShardRecord`], which execution checks for every
//! operation. Safety therefore needs no common view of the ring, and a client with an old one is refused.
//!
//! | Key in the system namespace | Value |
//! | --- | --- |
//! | `ring/NAME` | The [`Ring`] that the administrators have approved |
//! | `shard/NAME` | The [`ShardRecord`] |
//! | `transit/NAME` | The last batch of a move, until the target has confirmed it |
//! | `discard/NAME/` | The buckets that the ledger has [given up](GiveUp), until their keys are deleted |

mod bucket;
mod give_up;
mod moves;
mod proof;
mod record;
mod ring;

pub use self::bucket::{BUCKETS, Bucket, BucketSet, plain_key, stored_key};
pub use self::give_up::{DiscardStep, GiveUp};
pub use self::moves::{Batch, MoveKind, MoveStep};
pub use self::proof::{SHARD_PROOF_VERSION, ShardProof, ShardProofError};
pub use self::record::{Outgoing, SHARD_PREFIX, ShardRecord, Stage};
pub use self::ring::{RING_PREFIX, Ring};
