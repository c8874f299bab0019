//! HEADER

pub(crate) mod audit;
pub(crate) mod bench;
pub(crate) mod data;
pub(crate) mod devnet;
pub(crate) mod docs;
pub(crate) mod governance;
pub(crate) mod ops;
