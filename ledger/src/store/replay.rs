//! HEADER

pub(crate) mod headers_only;
pub(crate) mod overlay;
pub(crate) mod write_only;
