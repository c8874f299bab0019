//! The `[access_log]` section of `node.toml`.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The access log, which has a JSON line for each HTTP request and each read of a QUIC client. It is
/// off if the section is omitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessLogConfig {
    /// The file to append to, or `/dev/stdout`. A relative path is resolved against the node's directory. A reload
    /// reopens the file. While it cannot be written, the node refuses the requests that it would log, except
    /// the reads of nodes and administrators.
    path: PathBuf,
}

impl AccessLogConfig {
    /// The file of the node in `dir`.
    pub(crate) fn path(&self, dir: &Path) -> PathBuf {
        dir.join(&self.path)
    }
}
