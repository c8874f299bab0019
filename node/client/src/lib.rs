//! HEADER

pub mod change_request;
pub mod client;
pub(crate) mod file_hash;
pub mod protocol;
pub mod transport;
