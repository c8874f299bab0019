//! `quipu private`: values of which the chain holds only a salted hash.
//!
//! Errors never repeat an argument that may be a value or an identity.

mod args;
mod error;
mod init;
mod read;
mod sync;
mod view;
mod write;

use clap::Subcommand;

pub(crate) use self::error::{hide_stray_argument, refuse_identities};
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;

#[derive(Debug, Subcommand)]
pub(crate) enum PrivateCommand {
    /// Create a private namespace, or join one. Each organisation runs this once.
    ///
    /// Creates the identity file if it is missing, and publishes its public key, the recipient. Only a new namespace
    /// needs the administrators' approval. It also upgrades the chain to protocol level 5 if necessary, which cannot be
    /// rolled back. With --sign, only writes that request: run `init` again after `request send`. Needs no vault.
    ///
    /// The key is X25519 by default. --post-quantum is recommended, once all organisations run release 0.5 or later.
    Init(init::Init),
    /// Encrypt a value for its readers, and record its salted hash.
    ///
    /// The first put makes your organisation the key's owner, which is always a reader. The key, the owner and the
    /// readers are visible to all members. An interrupted command can be repeated.
    Put(write::Put),
    /// Decrypt a value, and check it against the chain before printing it.
    ///
    /// Escapes control characters and adds a newline. For the exact bytes, use --raw or --out.
    ///
    /// Exits with code 3 if the vault's file does not match the chain. Exits with code 4 if the key does not exist or
    /// was erased, if your organisation is not a reader, or if the vault lacks the file.
    Get(read::Get),
    /// Let another organisation read the current and all later versions of a value.
    ///
    /// Only the owner can share, and a reader cannot be removed. With --at, it also shares earlier versions. For an
    /// existing reader, it replaces lost or damaged files. An interrupted command can be repeated.
    Share(write::Share),
    /// Write the files that prove one version of a value to an outsider.
    ///
    /// `opening` has the salt and the plain value, and `receipt` proves its put. Anyone who has the genesis can check
    /// them offline with `quipu receipt verify --file`. Every reader can disclose, and erasure does not undo it.
    Disclose(read::Disclose),
    /// Erase all versions of a value, permanently.
    ///
    /// Records the erasure in the chain, then deletes the key's files in this vault, with all their versions in S3.
    /// Other vaults follow at their next `sync`. Only the owner can erase, and the key can never be used again. Needs no
    /// identity. The command can be repeated.
    ///
    /// Exits with code 4 if the key has neither a record nor a file, and with code 5 if the vault is missing or a file
    /// remains.
    Erase(write::Erase),
    /// Delete the files of erased keys, copy files from another vault, and check the vault.
    ///
    /// Each organisation should run this regularly. After its report, exits with code 3 if a current value that your
    /// organisation may read is damaged, or else with code 4 if one is missing. Without an identity, it only deletes.
    ///
    /// After `init --post-quantum`, it also encrypts your organisation's X25519 files for the new key, deletes their old
    /// versions in S3, and lists the keys that are still exposed to a quantum computer. It can be interrupted and repeated.
    Sync(sync::SyncVault),
}

impl PrivateCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Init(command) => command.run(global, output),
            Self::Put(command) => command.run(global, output),
            Self::Get(command) => command.run(global, output),
            Self::Share(command) => command.run(global, output),
            Self::Disclose(command) => command.run(global, output),
            Self::Erase(command) => command.run(global, output),
            Self::Sync(command) => command.run(global, output),
        }
    }
}
