//! Passes the settings of a node on to the node that replaces it.
//!
//! The settings stay a TOML table, so a setting that the old node omits is also omitted for the new one, and a new
//! setting needs no code here unless it is an address or a path.

use std::net::SocketAddr;
use std::path::{self, Path, PathBuf};

use quipu_ledger::backup::{self, BackupError, MANIFEST_FILE, SETTINGS_FILE};
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::{CONFIG_FILE, ConfigError, ConfigFile, HEADING, invalid, node_dir};

/// The settings that name a file or a directory which the node needs.
const PATHS: [&str; 6] = [
    "archive.place",
    "archive.s3_credentials_file",
    "http.tls.certificate",
    "http.tls.key",
    "operations.tls.certificate",
    "operations.tls.key",
];

/// The `node.toml` of an existing or former node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeSettings {
    /// The directory against which that node resolved relative paths.
    dir: PathBuf,
    node: Table,
}

/// The `node.toml` of a new node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NewConfig {
    /// The text of the file.
    pub text: String,
    /// What differs from the old node's settings, and what the operator must still provide.
    pub notes: Vec<String>,
}

impl From<&ConfigFile> for NewConfig {
    fn from(config: &ConfigFile) -> Self {
        Self { text: config.to_toml(), notes: Vec::new() }
    }
}

impl NodeSettings {
    /// Reads the settings from a node's directory, a backup, or a copy of a `node.toml`.
    ///
    /// # Errors
    /// If there are none, or they are invalid.
    pub fn read(source: &Path) -> Result<Self, ConfigError> {
        if source.join(MANIFEST_FILE).is_file() {
            return Self::of_backup(source)?.ok_or_else(|| invalid(source, "this backup holds no settings"));
        }
        let path = if source.is_dir() { source.join(CONFIG_FILE) } else { source.to_owned() };
        let path = path::absolute(&path).unwrap_or(path);
        let dir = path.parent().unwrap_or(&path);
        let text = super::read_text(&path)?;
        super::parse(&text, &path, dir)?;
        Ok(Self {
            // TOML has no strings that are not UTF-8.
            dir: dir.display().to_string().into(),
            node: text.parse().map_err(|error| invalid(&path, error))?,
        })
    }

    /// The settings in a backup. One of an earlier release, or one that was imported from an export, has none.
    ///
    /// # Errors
    /// If they are damaged or cannot be read.
    pub fn of_backup(dir: &Path) -> Result<Option<Self>, ConfigError> {
        let path = dir.join(SETTINGS_FILE);
        let text = backup::read_settings(dir).map_err(|error| match error {
            BackupError::System { path, source } => ConfigError::Read { path, source },
            _ => invalid(&path, "its content does not match the hash in its first line"),
        })?;
        text.map(|text| toml::from_str(&text).map_err(|error| invalid(&path, error))).transpose()
    }

    pub(crate) fn write_to_backup(&self, dir: &Path) -> Result<(), BackupError> {
        // Backups are handed to others.
        let mut settings = self.clone();
        settings.remove_proxy_credentials();
        backup::write_settings(dir, &toml::to_string(&settings).unwrap_or_default())
    }

    /// Returns whether there is a proxy.
    fn remove_proxy_credentials(&mut self) -> bool {
        let Some(Value::String(url)) = setting(&mut self.node, "tcp.proxy") else { return false };
        *url = super::tcp::without_credentials(url);
        true
    }

    /// The configuration of a new node in `dir` that listens on `listen`. `operations` is the address of its admin
    /// server, if the operator has chosen one.
    ///
    /// # Errors
    /// If the settings are not valid for that node.
    pub fn for_node(
        mut self,
        dir: &Path,
        listen: SocketAddr,
        operations: Option<SocketAddr>,
    ) -> Result<NewConfig, ConfigError> {
        let mut notes = self.move_listeners(listen, operations);
        notes.extend(PATHS.iter().filter_map(|name| self.locate(name, dir)));
        if ["http.tokens", "operations.tokens"].iter().any(|name| setting(&mut self.node, name).is_some()) {
            notes.push(
                "the old node's access tokens are valid here; remove any that have been revoked since".to_owned(),
            );
        }
        // Everybody may read the new file.
        if self.remove_proxy_credentials() {
            notes.push("tcp.proxy is copied without USER:PASSWORD@; add them if the proxy needs them".to_owned());
        }
        let text = format!("{HEADING}{}", self.node);
        let length = u64::try_from(text.len()).unwrap_or(u64::MAX);
        if length > super::MAX_CONFIG_BYTES {
            return Err(ConfigError::TooLong { path: dir.join(CONFIG_FILE), length });
        }
        super::parse(&text, &self.dir.join(CONFIG_FILE), dir)?;
        Ok(NewConfig { text, notes })
    }

    /// Sets the addresses. A node with another `listen` may share a machine with the old one, so its servers move to
    /// their default addresses. So does a server that was bound to an address of the old machine.
    fn move_listeners(&mut self, listen: SocketAddr, operations: Option<SocketAddr>) -> Vec<String> {
        let address = |value: &Value| value.as_str()?.parse::<SocketAddr>().ok();
        let old_listen = self.node.insert("listen".to_owned(), listen.to_string().into());
        let has_moved = old_listen.as_ref().and_then(address) != Some(listen);
        let defaults = node_dir::default_config(listen);
        let must_move = |old: SocketAddr| {
            has_moved || !(old.ip().is_loopback() || old.ip().is_unspecified() || old.ip() == listen.ip())
        };
        let mut notes = Vec::new();
        if let Some(Value::Table(section)) = self.node.get_mut("tcp")
            && let Some(old) = section.get("listen").and_then(address).filter(|old| must_move(*old))
        {
            section.remove("listen");
            notes.push(format!(
                "tcp.listen was {old}, and is not set; set it if others reach this node through tunnels"
            ));
        }
        for (name, default) in [
            ("http.listen", defaults.http.map(|http| http.listen)),
            ("operations.listen", defaults.operations.listen.filter(|_| operations.is_none())),
        ] {
            if let Some(value) = setting(&mut self.node, name)
                && let Some((old, new)) = address(value).zip(default).filter(|(old, new)| old != new)
                && must_move(old)
            {
                *value = new.to_string().into();
                notes.push(format!("{name} is now {new}, and was {old}"));
            }
        }
        if let Some(address) = operations
            && let Value::Table(section) = self.node.entry("operations").or_insert(Table::new().into())
        {
            section.insert("listen".to_owned(), address.to_string().into());
        }
        notes
    }

    /// Points a relative path at the old node's file, if only that exists. Returns a note if it did, or if there is no
    /// such file.
    fn locate(&mut self, name: &str, dir: &Path) -> Option<String> {
        let value = setting(&mut self.node, name)?;
        let written = value.as_str().filter(|text| !text.contains("://"))?;
        let old = self.dir.join(written);
        let new = dir.join(written);
        if new.exists() {
            return None;
        }
        let Ok(old) = old.canonicalize() else {
            return Some(format!(
                "{name}: {} does not exist; copy or mount it before you start the node",
                new.display()
            ));
        };
        *value = old.display().to_string().into();
        Some(format!("{name} is now {}, where the old node has it; do not delete that", old.display()))
    }
}

/// The value of a dotted name.
fn setting<'t>(table: &'t mut Table, name: &str) -> Option<&'t mut Value> {
    let mut parts = name.split('.');
    let section = table.get_mut(parts.next()?)?;
    parts.try_fold(section, |value, part| value.get_mut(part))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn copies_lack_the_password_of_a_proxy_and_another_node_lacks_the_tunnel_port() {
        let old = tempfile::tempdir().unwrap();
        let text = "listen = '0.0.0.0:7400'\n[tcp]\nlisten = '0.0.0.0:7600'\nproxy = 'http://me:hunter2@gate:1'";
        fs::write(old.path().join(CONFIG_FILE), text).unwrap();
        let saved = NodeSettings::read(old.path()).unwrap();
        saved.write_to_backup(old.path()).unwrap();
        assert!(fs::read_to_string(old.path().join(SETTINGS_FILE)).unwrap().contains("http://gate:1"));
        let [same, other] =
            [7400, 7401].map(|port| saved.clone().for_node(old.path(), ([0; 4], port).into(), None).unwrap());
        assert!(same.text.contains("\"http://gate:1\"") && same.text.contains(":7600"), "{}", same.text);
        assert!(!other.text.contains(":7600") && other.notes.concat().contains("tcp.listen was 0.0.0.0:7600"));
    }

    fn old_node() -> (tempfile::TempDir, NodeSettings) {
        let old = tempfile::tempdir().unwrap();
        let text = "\u{feff}listen = '0.0.0.0:7400'\nengine = 'paxos'\noperations.listen = '0.0.0.0:9100'\n\
                    [archive]\nplace = 's3://bucket/chain'\ns3_credentials_file = 's3.key'\n";
        fs::write(old.path().join(CONFIG_FILE), text).unwrap();
        let settings = NodeSettings::read(old.path()).unwrap();
        (old, settings)
    }

    #[test]
    fn only_addresses_and_relative_paths_change() {
        let (old, settings) = old_node();
        let inherit = |listen: &str| {
            let new = settings.clone().for_node(&old.path().join("new"), listen.parse().unwrap(), None).unwrap();
            (crate::config::extra::parse(&new.text).unwrap(), new.notes.concat())
        };
        let (same, notes) = inherit("0.0.0.0:7400");
        assert_eq!(same, crate::config::read_all(old.path()).unwrap());
        assert!(notes.contains("new/s3.key does not exist"), "{notes}");

        let key = old.path().canonicalize().unwrap().join("s3.key");
        fs::write(&key, "").unwrap();
        let ((config, extra), notes) = inherit("0.0.0.0:7401");
        assert_eq!((config.listen.port(), config.http), (7401, None));
        assert_eq!(config.operations.listen.unwrap().to_string(), "127.0.0.1:7501");
        assert_eq!(extra.archive.unwrap().s3_credentials_file, Some(key));
        assert!(notes.contains("was 0.0.0.0:9100"), "{notes}");
    }

    proptest::proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(16))]
        #[test]
        fn any_damage_to_the_settings_of_a_backup_is_an_error(at: proptest::sample::Index, bits in 1_u8..) {
            let (dir, settings) = old_node();
            settings.write_to_backup(dir.path()).unwrap();
            assert_eq!(NodeSettings::of_backup(dir.path()).unwrap().unwrap().node, settings.node);
            let mut bytes = fs::read(dir.path().join(SETTINGS_FILE)).unwrap();
            *at.get_mut(&mut bytes) ^= bits;
            fs::write(dir.path().join(SETTINGS_FILE), bytes).unwrap();
            assert!(NodeSettings::of_backup(dir.path()).is_err());
        }
    }
}
