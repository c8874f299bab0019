//! HEADER

#[cfg(feature = "store")]
pub(crate) mod evidence;
#[cfg(feature = "store")]
pub(crate) mod historical;
#[cfg(feature = "store")]
pub(crate) mod membership;
#[cfg(feature = "store")]
pub(crate) mod receipt;
#[cfg(feature = "store")]
pub(crate) mod state;
#[cfg(feature = "store")]
pub(crate) mod voter_path;
