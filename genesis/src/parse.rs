//! HEADER

pub(crate) mod reader;
pub(crate) mod tables;
