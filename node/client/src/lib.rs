//! The Rust client of Quipu.
#![forbid(unsafe_code)]

pub mod change_request;
mod client;
mod file_hash;
#[cfg(feature = "process-usage")]
mod process_usage;
pub mod protocol;
#[doc(hidden)]
pub mod transport;

pub use self::client::{
    Client, ClientError, ClientSettings, Endpoint, KnownNetwork, Listing, ReadError, ReadOptions, SeedNode,
};
pub use self::file_hash::file_hash;
