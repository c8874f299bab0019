//! HEADER

pub(crate) mod certification;
pub(crate) mod chain_time;
pub(crate) mod origin;
pub(crate) mod recoveries;
pub(crate) mod signer;
pub(crate) mod submit;
