//! HEADER

pub mod admission;
pub mod ingress;
pub mod pool;
