//! HEADER

pub(crate) mod backup;
pub(crate) mod doctor;
pub(crate) mod top;
