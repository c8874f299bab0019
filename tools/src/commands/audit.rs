//! Audit commands: verification of chains, receipts, state proofs and evidence, and the export, import, archiving and
//! mirroring of a chain.

pub(crate) mod archive;
pub(crate) mod evidence;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod mapreduce;
pub(crate) mod mirror;
pub(crate) mod proof;
pub(crate) mod receipt;
mod sharded_source;
pub(crate) mod source;
pub(crate) mod verify;
pub(crate) mod witness;
