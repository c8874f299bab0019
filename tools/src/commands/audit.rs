//! Audit commands: verification of chains, receipts, state proofs and evidence, and the export and import of a chain.

pub(crate) mod evidence;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod mapreduce;
pub(crate) mod proof;
pub(crate) mod receipt;
pub(crate) mod verify;
