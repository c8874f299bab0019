//! Reading `gateway.toml`, adding and revoking its tokens, and the token file of a development network.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use quipu_ledger::atomic_file::sync_dir;
use tempfile::NamedTempFile;
use toml::de::DeTable;

use super::{AGENT_PREFIX, Config, Grant, StaticToken, TOKEN_PREFIX, hash_token};

const MAX_FILE_BYTES: u64 = 1024 * 1024;
/// The shortest development token that is accepted from an existing file.
const MIN_TOKEN_BYTES: usize = 16;

/// Why the configuration cannot be used or changed. No message contains a token.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A file cannot be read or written.
    #[error("cannot access {path}: {1}", path = .0.display())]
    Io(PathBuf, io::Error),
    /// A file is invalid, or would be after the change.
    #[error("{path}: {1}", path = .0.display())]
    Invalid(PathBuf, String),
    /// The token to revoke does not exist.
    #[error("{} has no token of that name; `quipu gateway token list` shows the names", .0.display())]
    UnknownToken(PathBuf),
    /// Neither a token nor an OIDC caller is configured.
    #[error(
        "the gateway does not start without authentication; create a token with `quipu gateway token add`, or add \
         [[oidc.callers]] to {}", .0.display()
    )]
    NoAuthentication(PathBuf),
}

/// The location of a gateway's configuration.
#[derive(Clone, Debug)]
pub struct ConfigFile {
    /// Symbolic links are not resolved, because Kubernetes updates a mounted file by replacing a link.
    path: PathBuf,
    is_optional: bool,
}

/// A file's inode, size and change time, which differ after an edit. `None` if there is no file.
pub(crate) type FileVersion = Option<(u64, u64, i64, i64)>;

pub(crate) fn file_version(path: &Path) -> FileVersion {
    let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

impl ConfigFile {
    /// `gateway.toml` in `dir`. If the file does not exist, it counts as empty.
    #[must_use]
    pub fn in_dir(dir: &Path) -> Self {
        Self { is_optional: true, ..Self::at(dir.join("gateway.toml")) }
    }

    /// The file at `path`, which must exist, except for [`Self::add_token`].
    #[must_use]
    pub fn at(path: PathBuf) -> Self {
        Self { path: std::path::absolute(&path).unwrap_or(path), is_optional: false }
    }

    /// The file's absolute path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The base of the relative paths in the file.
    pub(crate) fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    pub(crate) fn version(&self) -> FileVersion {
        file_version(&self.path)
    }

    /// Reads and validates the file, and makes the paths of its key files absolute.
    pub(crate) fn read(&self) -> Result<Config, ConfigError> {
        let (_, mut config) = self.load(self.is_optional)?;
        for grant in config.grants_mut() {
            match grant.key.strip_prefix(AGENT_PREFIX).map(|key| self.folder().join(key)) {
                None => grant.key = self.folder().join(&grant.key).display().to_string(),
                Some(public) if public.is_file() => grant.key = format!("{AGENT_PREFIX}{}", public.display()),
                Some(_) => {}
            }
        }
        Ok(config)
    }

    /// The name and the grant of each static token.
    ///
    /// # Errors
    /// If the file is unreadable or invalid.
    pub fn tokens(&self) -> Result<Vec<(String, Grant)>, ConfigError> {
        let tokens = self.read()?.tokens.into_iter();
        Ok(tokens.map(|token| (token.name, token.grant)).collect())
    }

    /// Creates a token, appends its hash to the file, and returns the token.
    ///
    /// # Errors
    /// If the name is taken, if the name, the grant or the file is invalid, or if the file cannot be replaced.
    pub fn add_token(&self, name: &str, grant: Grant) -> Result<String, ConfigError> {
        let token = new_token().map_err(|error| self.io(error))?;
        let entry = StaticToken { name: name.to_owned(), sha256: hash_token(&token), grant };
        entry.validate().map_err(|reason| self.invalid(reason))?;
        let fields = toml::to_string(&entry).map_err(|error| self.invalid(error.to_string()))?;
        fs::create_dir_all(self.folder()).map_err(|error| self.io(error))?;
        self.edit(|text, tokens| {
            if tokens.iter().any(|token| token.name == name) {
                return Err(self.invalid(format!("the token {name} exists; revoke it first, or use another name")));
            }
            tokens.push(entry);
            let gap = if text.is_empty() { "" } else { "\n\n" };
            Ok(format!("{}{gap}[[tokens]]\n{fields}", text.trim_end()))
        })?;
        Ok(token)
    }

    /// Removes every token called `name`. A running gateway refuses it from its next request on.
    ///
    /// # Errors
    /// If there is no such token, or the file is invalid or cannot be replaced.
    pub fn revoke_token(&self, name: &str) -> Result<(), ConfigError> {
        self.edit(|text, tokens| {
            if tokens.iter().all(|token| token.name != name) {
                return Err(ConfigError::UnknownToken(self.path.clone()));
            }
            tokens.retain(|token| token.name != name);
            without_token(text, name).ok_or_else(|| self.not_editable())
        })
    }

    /// Edits the file as text, which keeps its comments. `change` also edits the list of tokens, and the new text is
    /// written only if it parses to that list.
    fn edit(
        &self,
        change: impl FnOnce(&str, &mut Vec<StaticToken>) -> Result<String, ConfigError>,
    ) -> Result<(), ConfigError> {
        let target = fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
        // Without the lock, a concurrent edit could bring a revoked token back.
        let _lock = lock_folder_of(&target).map_err(|error| self.io(error))?;
        let (text, mut config) = self.load(true)?;
        let text = change(&text, &mut config.tokens)?;
        if !Config::parse(&text).is_ok_and(|edited| edited.tokens == config.tokens) {
            return Err(self.not_editable());
        }
        check_size(&text).and_then(|()| replace(&target, &text, 0o644)).map_err(|error| self.io(error))
    }

    fn load(&self, is_optional: bool) -> Result<(String, Config), ConfigError> {
        let text = match read_text(&self.path) {
            Err(error) if is_optional && error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.map_err(|error| self.io(error))?,
        };
        let config = Config::parse(&text).map_err(|reason| self.invalid(reason))?;
        Ok((text, config))
    }

    fn not_editable(&self) -> ConfigError {
        self.invalid("the tokens are not written as [[tokens]] sections; edit the file yourself".to_owned())
    }

    fn invalid(&self, reason: String) -> ConfigError {
        ConfigError::Invalid(self.path.clone(), reason)
    }

    fn io(&self, error: io::Error) -> ConfigError {
        ConfigError::Io(self.path.clone(), error)
    }
}

/// Reads the file `token` in `dir`, after creating it if necessary.
pub(crate) fn development_token(dir: &Path) -> Result<String, ConfigError> {
    let path = dir.join("token");
    let read = || {
        fs::create_dir_all(dir)?;
        let _lock = lock_folder_of(&path)?;
        if !path.try_exists()? {
            replace(&path, &format!("{}\n", new_token()?), 0o600)?;
        }
        read_text(&path)
    };
    let text = read().map_err(|error| ConfigError::Io(path.clone(), error))?;
    let token = text.trim();
    if token.len() < MIN_TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        let reason = format!("expected a token of at least {MIN_TOKEN_BYTES} characters; delete the file to get one");
        return Err(ConfigError::Invalid(path, reason));
    }
    Ok(token.to_owned())
}

fn new_token() -> io::Result<String> {
    let secret = quipu_crypto::random::bytes::<32>().map_err(io::Error::other)?;
    Ok(format!("{TOKEN_PREFIX}{}", hex::encode(secret)))
}

/// Cuts out each `[[tokens]]` section called `name`, from its header to the end of the line with its last value.
fn without_token(text: &str, name: &str) -> Option<String> {
    let document = DeTable::parse(text).ok()?.into_inner();
    let mut text = text.to_owned();
    for entry in document.get("tokens")?.get_ref().as_array()?.iter().rev() {
        let fields = entry.get_ref().as_table()?;
        if fields.get("name")?.get_ref().as_str() == Some(name) {
            let end = fields.values().map(|value| value.span().end).max()?;
            let (_, after) = text.get(end..)?.split_once('\n').unwrap_or_default();
            text = [text.get(..entry.span().start)?, after.trim_start()].concat();
        }
    }
    Some(text)
}

fn read_text(path: &Path) -> io::Result<String> {
    let text = io::read_to_string(File::open(path)?.take(MAX_FILE_BYTES + 1))?;
    check_size(&text).map(|()| text)
}

fn check_size(text: &str) -> io::Result<()> {
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other(format!("the file is limited to {MAX_FILE_BYTES} bytes")));
    }
    Ok(())
}

fn lock_folder_of(path: &Path) -> io::Result<File> {
    let folder = File::open(path.parent().unwrap_or(path))?;
    folder.lock().map(|()| folder)
}

/// Replaces a file atomically and durably. It keeps its owner and mode, so the gateway can still read it after root
/// has revoked a token. A new file gets `mode`, and the owner of its folder.
fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    let mut file = NamedTempFile::new_in(folder)?;
    if let Ok(old) = fs::metadata(path) {
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        file.as_file().set_permissions(old.permissions())?;
    } else {
        let owner = fs::metadata(folder)?;
        let _only_root_may = fchown(&file, Some(owner.uid()), Some(owner.gid()));
        file.as_file().set_permissions(fs::Permissions::from_mode(mode))?;
    }
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    sync_dir(folder)
}
