//! The subcommands, in groups. `copy`, `data` and `ops` may use `audit`, and `linked` and `serve` any other group.

pub(crate) mod audit;
pub(crate) mod bench;
pub(crate) mod copy;
pub(crate) mod data;
pub(crate) mod devnet;
pub(crate) mod docs;
pub(crate) mod governance;
pub(crate) mod linked;
pub(crate) mod ops;
pub(crate) mod serve;
