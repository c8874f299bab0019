//! Loading of key files. The passphrase of an encrypted key comes from `QUIPU_PASSPHRASE` or a terminal prompt.
//!
//! This passphrase is never a command-line argument, because other users can read those. It never appears in a message,
//! and is zeroed after use.

use std::io::{IsTerminal, stdin};
use std::path::Path;

use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file::{self, KeyFileError};
use zeroize::Zeroizing;

use crate::error::CliError;

/// The environment variable that holds the passphrase.
const VARIABLE: &str = "QUIPU_PASSPHRASE";

/// Reads the secret key in `path`.
pub(crate) fn load_secret_key(path: &Path) -> Result<SecretKey, CliError> {
    if !key_file::is_encrypted(path)? {
        return Ok(key_file::read(path, None)?);
    }
    let passphrase = match from_environment()? {
        Some(passphrase) => passphrase,
        None if stdin().is_terminal() => prompt_passphrase(&format!("Passphrase of {}: ", path.display()))?,
        None => return Err(KeyFileError::PassphraseNeeded { path: path.to_owned() }.into()),
    };
    Ok(key_file::read(path, Some(&passphrase))?)
}

/// Gets the passphrase for a new key: from the environment, or by prompting twice.
pub(crate) fn new_passphrase() -> Result<Zeroizing<String>, CliError> {
    if let Some(passphrase) = from_environment()? {
        return Ok(passphrase);
    }
    if !stdin().is_terminal() {
        return Err(
            CliError::general("passphrase", "there is no terminal to ask for a passphrase")
                .hint("set QUIPU_PASSPHRASE, or omit --encrypt"),
        );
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
