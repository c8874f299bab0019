//! The subcommands that copy a chain: to an archive, to an export file or tables, and back into a node.

pub(crate) mod archive;
pub(crate) mod export;
pub(crate) mod import;
