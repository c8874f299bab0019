//! Copies of a ledger: exports, backups and snapshots, and the offline verification of any copy.

#[cfg(feature = "store")]
pub mod backup;
pub mod export;
mod finding;
#[cfg(feature = "store")]
pub mod snapshot;
#[cfg(feature = "store")]
pub mod transfer;
#[cfg(feature = "store")]
pub mod verify;
/// The findings of verification. Verification itself needs the feature `store`.
#[cfg(not(feature = "store"))]
pub mod verify {
    pub use super::finding::{AuditFinding, FindingKind, FindingLocation};
}
