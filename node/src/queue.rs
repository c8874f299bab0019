//! HEADER

pub mod drop_oldest;
pub mod fair;
