//! HEADER

pub(crate) mod manifest;
