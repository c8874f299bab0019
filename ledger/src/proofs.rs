//! What an outsider verifies offline: receipts, state proofs, evidence of misbehaviour and cosignatures.

pub mod evidence;
pub mod journal;
pub mod proof;
pub mod receipt;
pub mod time_proof;
pub mod witness;
