//! Loading of key files. The passphrase of an encrypted key comes from `QUIPU_PASSPHRASE` or a terminal prompt.
//!
//! This passphrase is never a command-line argument, because other users can read those. It never appears in a message,
//! and is zeroed after use.

use std::io::{IsTerminal, stdin};
use std::path::Path;
use std::time::SystemTime;

use parking_lot::Mutex;
use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file::{self, KeyFileError};
use zeroize::Zeroizing;

use crate::error::CliError;
use crate::used_files::{self, FileId, Role};

/// The environment variable that holds the passphrase.
const VARIABLE: &str = "QUIPU_PASSPHRASE";

/// Reads the secret key in `path`.
pub(crate) fn load_secret_key(path: &Path) -> Result<SecretKey, CliError> {
    if !key_file::is_encrypted(used_files::record(path, Role::Key)?)? {
        return Ok(key_file::read(path, None)?);
    }
    match from_environment()? {
        Some(passphrase) => Ok(key_file::read(path, Some(&passphrase))?),
        None if stdin().is_terminal() => unlock_once(path, prompt_passphrase),
        None => Err(KeyFileError::PassphraseNeeded { path: path.to_owned() }.into()),
    }
}

/// Asks for the passphrase, unless this command has already decrypted the file and the file has not changed since.
fn unlock_once(path: &Path, ask: fn(&str) -> Result<Zeroizing<String>, CliError>) -> Result<SecretKey, CliError> {
    static UNLOCKED: Mutex<Vec<((FileId, SystemTime), SecretKey)>> = Mutex::new(Vec::new());
    let version = used_files::id(path).zip(path.metadata().and_then(|file| file.modified()).ok());
    let mut unlocked = UNLOCKED.lock();
    if let Some((_, key)) = unlocked.iter().find(|(known, _)| Some(*known) == version) {
        return Ok(key.clone());
    }
    let key = key_file::read(path, Some(&ask(&format!("Passphrase of {}: ", path.display()))?))?;
    unlocked.extend(version.map(|version| (version, key.clone())));
    Ok(key)
}

/// Gets the passphrase for a new key: from the environment, or by prompting twice.
pub(crate) fn new_passphrase() -> Result<Zeroizing<String>, CliError> {
    if let Some(passphrase) = from_environment()? {
        return Ok(passphrase);
    }
    if !stdin().is_terminal() {
        return Err(CliError::general("passphrase", "there is no terminal to ask for a passphrase")
            .hint("set QUIPU_PASSPHRASE, or omit --encrypt"));
    }
    let first = prompt_passphrase("New passphrase: ")?;
    if first != prompt_passphrase("Repeat the passphrase: ")? {
        return Err(CliError::general("passphrase", "the two passphrases differ").hint("try again"));
    }
    Ok(first)
}

fn from_environment() -> Result<Option<Zeroizing<String>>, CliError> {
    match std::env::var(VARIABLE) {
        Ok(passphrase) => Ok(Some(Zeroizing::new(passphrase))),
        Err(std::env::VarError::NotPresent) => Ok(None),
        Err(std::env::VarError::NotUnicode(_)) => {
            Err(CliError::general("passphrase", format!("{VARIABLE} is not UTF-8 text")))
        }
    }
}

fn prompt_passphrase(prompt: &str) -> Result<Zeroizing<String>, CliError> {
    rpassword::prompt_password(prompt)
        .map(Zeroizing::new)
        .map_err(|error| CliError::general("passphrase", format!("cannot read the passphrase: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passphrase_is_asked_for_once_until_the_file_changes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, include_str!("../../../crypto/tests/data/openssl-pbkdf2.pem")).unwrap();
        let with_wrong_answer = || unlock_once(file.path(), |_| Ok("flax".to_owned().into()));
        with_wrong_answer().unwrap_err();
        let key = unlock_once(file.path(), |_| Ok("hemp".to_owned().into())).unwrap();
        assert_eq!(with_wrong_answer().unwrap().public(), key.public());
        file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        with_wrong_answer().unwrap_err();
    }
}
