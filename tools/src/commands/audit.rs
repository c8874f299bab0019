//! Audit commands: verification of chains, receipts, state proofs and evidence.

pub(crate) mod evidence;
pub(crate) mod mapreduce;
pub(crate) mod proof;
pub(crate) mod receipt;
pub(crate) mod sharded_source;
pub(crate) mod source;
pub(crate) mod verify;
pub(crate) mod witness;
