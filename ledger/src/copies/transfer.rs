//! Moves a whole chain between a store and an export file, whose format is in [`export`](crate::export).

mod export;
mod import;

pub use self::export::{ExportBlocks, ExportSource, ExportSourceError};
pub use self::import::{audit_export, audit_import, import, import_blocks, read, replay, verify};
