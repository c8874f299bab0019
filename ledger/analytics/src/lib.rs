//! x

pub mod tables;
