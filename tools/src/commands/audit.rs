//! Commands that verify: chains, receipts, state proofs, evidence and exports.

pub(crate) mod evidence;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod proof;
pub(crate) mod receipt;
pub(crate) mod verify;
