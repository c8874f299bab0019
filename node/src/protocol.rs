//! HEADER

pub mod block;
pub mod peer;
pub mod responder;
