//! Private values: the chain holds a salted hash, and a [`Vault`] holds the value, encrypted for each reader.
//!
//! A *private namespace* is an ordinary one with three [`rules`], which `quipu private init` creates. Each key in it
//! belongs to the organisation that first wrote it. That owner chooses the readers, and can erase the key permanently.
//! Nodes never see a value, but keys, owners and readers are public. `docs/private.md` says what erasure cannot reach,
//! and section 29 of `FORMAT.md` has the bytes.
//!
//! The vault is not trusted: every file is checked against the hash in the chain. Records are read with state proofs if
//! the network has them and the client comes from [`Client::for_network`](crate::Client::for_network). A proof shows
//! that a record was true, but not that it is the newest, so each write also has conditions on the records that it used.
//!
//! Prefer a [post-quantum identity](Identity::create_post_quantum). Each reader has its own file, so the readers of a value
//! can have keys of both kinds, and the value is as safe as the weakest of its files.
//!
//! If a call fails or is cancelled, repeat it. Only [`Vault::is_absent`] and the methods of [`Identity`] block.
//!
//! ```no_run
//! use quipu_client::Writer;
//! use quipu_client::ledger::operation::Namespace;
//! use quipu_client::private::{Identity, PrivateNamespace, Vault};
//!
//! async fn agree_on_a_price(writer: Writer) -> Result<(), Box<dyn std::error::Error>> {
//!     let vault = Vault::open("s3://consortium/vault")?;
//!     let identity = Identity::load("mill.identity".as_ref())?;
//!     let prices = PrivateNamespace::open(writer, Namespace::new("prices")?).await?;
//!
//!     prices.put(&vault, &identity, "order/17", b"412.50", &["bakery".to_owned()]).await?;
//!     let price = prices.get(&vault, &identity, "order/17", None).await?;
//!     assert_eq!(price.value(), b"412.50");
//!
//!     prices.erase(&vault, "order/17").await?;
//!     Ok(())
//! }
//! ```

mod chain;
mod error;
mod identity;
mod opening;
mod publish;
mod read;
mod recipient;
mod records;
mod sync;
#[cfg(test)]
mod tests;
mod vault;
mod write;

pub use quipu_archive::{
    ArchiveError, Backend, Location, S3Addressing, S3Credentials, S3Encryption, S3Settings, StoredObject,
};
pub use zeroize::Zeroizing;

pub use self::chain::PrivateNamespace;
pub use self::error::PrivateError;
pub use self::identity::Identity;
pub use self::read::{Disclosure, PrivateValue};
pub use self::records::{Access, rules};
pub use self::sync::SyncReport;
pub use self::vault::Vault;
pub use self::write::{Erased, PreparedPut, Shared, Stored};

/// The maximum size of a private value.
pub const MAX_VALUE_BYTES: usize = 64 * 1024 * 1024;
/// The maximum length of a key. The key of its access record is longer by a prefix.
pub const MAX_KEY_BYTES: usize = quipu_ledger::limits::MAX_KEY_BYTES - records::ACCESS_PREFIX.len();
/// The maximum number of readers of a key, including its owner. More would exceed the budget of the rules.
pub const MAX_READERS: usize = 32;
