//! HEADER

pub mod latency;
pub mod logging;
pub mod process;
pub mod status;
pub mod timestamps;
