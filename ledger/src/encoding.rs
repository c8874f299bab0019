//! The canonical encoding, its size limits, and the safe display of keys and values.

pub mod codec;
pub mod display;
pub mod limits;
