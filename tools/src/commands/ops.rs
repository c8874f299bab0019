//! Commands for node operators: backups, diagnosis and live monitoring.

pub(crate) mod backup;
pub(crate) mod doctor;
pub(crate) mod top;
