//! HEADER

#[cfg(feature = "store")]
pub(crate) mod export;
#[cfg(feature = "store")]
pub(crate) mod import;
