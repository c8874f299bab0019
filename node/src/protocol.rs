//! The messages between nodes, and the adapters that connect them to the consensus engine and to callers.

pub(crate) mod any_frame;
pub(crate) mod bft;
pub mod block;
pub mod peer;
pub mod peer_extension;
pub mod peer_v3;
pub mod responder;
