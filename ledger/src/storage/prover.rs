//! Builds receipts, state proofs and evidence from a store.
//!
//! The entry points are methods of [`Store`](crate::store::Store) and its read views. The modules that verify the
//! results ([`receipt`](crate::receipt), [`proof`](crate::proof) and [`evidence`](crate::evidence)) need no store.

mod evidence;
mod historical;
mod membership;
mod receipt;
mod state;
mod time_proof;
pub(crate) mod voter_path;

pub use self::historical::HistoricalPage;
pub use self::receipt::{AssembledReceipt, ReceiptOptions};
pub use self::state::AssembledProof;
