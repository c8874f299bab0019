//! What an outsider verifies with only the genesis: receipts, state proofs and evidence of misbehaviour.

pub mod evidence;
pub mod journal;
pub mod proof;
pub mod receipt;
