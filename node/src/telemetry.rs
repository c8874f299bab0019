//! What a node reports about itself: status, latency of its pipeline stages, and logs.

pub(crate) mod access_log;
pub(crate) mod archive;
pub mod latency;
pub mod logging;
pub mod process;
pub(crate) mod reserve;
pub mod status;
pub mod timestamps;
pub(crate) mod version;
