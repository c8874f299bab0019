//! The path of a submitted transaction before it enters a block: [`ingress`] queue, [`admission`] checks, [`pool`].
//!
//! Backpressure starts in [`ingress`]: if a sender has used up its quota, its transactions are rejected with a time
//! after which to retry.

pub mod admission;
pub mod ingress;
pub(crate) mod pipeline;
pub mod pool;
mod readers;
