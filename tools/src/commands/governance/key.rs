//! `key generate` and `key show`: key files of members and administrators.
//!
//! A secret key is written once, readable only by its owner, and never printed.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file;
use serde_json::json;

use crate::error::CliError;
use crate::output::Output;
use crate::session::passphrase;

/// Generate and inspect keys.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Generate an Ed25519 key and print its public key.
    ///
    /// Writes the private key to a new file that only you can read. Give the public key to an administrator to be added
    /// as a member.
    Generate(Generate),
    /// Print the public key of a key file.
    ///
    /// The key is printed as 64 hex digits. For an encrypted file, the passphrase is taken from QUIPU_PASSPHRASE or
    /// prompted for.
    Show(Show),
}

#[derive(Args, Debug)]
pub(crate) struct Generate {
    /// The key file to create.
    file: PathBuf,
    /// Encrypt the key with a passphrase, taken from QUIPU_PASSPHRASE or prompted for on the terminal.
    #[arg(long)]
    encrypt: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The key file: a private key, or a public key as PEM or hex.
    file: PathBuf,
}

impl KeyCommand {
    pub(crate) fn run(&self, output: Output) -> Result<(), CliError> {
        match self {
            Self::Generate(generate) => generate.run(output),
            Self::Show(show) => show.run(output),
        }
    }
}

impl Generate {
    fn run(&self, output: Output) -> Result<(), CliError> {
        let passphrase = if self.encrypt {
            Some(passphrase::new_passphrase()?)
        } else {
            None
        };
        let key = SecretKey::generate()?;
        key_file::write(
            &self.file,
            &key,
            passphrase.as_ref().map(|passphrase| passphrase.as_str()),
        )?;
        let json = json!({"public": key.public().to_string(), "file": self.file, "encrypted": self.encrypt});
        output.data(&json, key.public())
    }
}

impl Show {
    fn run(&self, output: Output) -> Result<(), CliError> {
        let (key, encrypted) = match key_file::read_public(&self.file)? {
            Some(key) => (key, false),
            None => (
                passphrase::load_secret_key(&self.file)?.public(),
                key_file::is_encrypted(&self.file)?,
            ),
        };
        let json = json!({"public": key.to_string(), "file": self.file, "encrypted": encrypted});
        output.data(&json, key)
    }
}
