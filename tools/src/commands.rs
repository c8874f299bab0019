//! The subcommands, in groups. `data` and `ops` may use `audit`, and `linked` and `gateway` any other group.

pub(crate) mod audit;
pub(crate) mod bench;
pub(crate) mod data;
pub(crate) mod devnet;
pub(crate) mod docs;
pub(crate) mod gateway;
pub(crate) mod governance;
pub(crate) mod linked;
pub(crate) mod ops;
