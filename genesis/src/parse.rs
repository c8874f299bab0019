//! Reads the TOML of a genesis file, and reports every mistake in it with its location.

pub(crate) mod reader;
pub(crate) mod tables;
