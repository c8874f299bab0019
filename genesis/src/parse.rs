//! TOML parsing for genesis, organisation and node files. Every error is reported with its location.

pub(crate) mod reader;
pub(crate) mod tables;
