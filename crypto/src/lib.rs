//! Cryptographic primitives and shared identifiers for Quipu, a permissioned ledger.
//!
//! Quipu hashes with BLAKE3 and signs with Ed25519. The ledger signs 32-byte [`hash::Hash`] values, and each hash is
//! computed under a [`hash::Context`] that names its purpose. A signature made for one purpose is therefore never valid
//! for another. Signatures are verified by the ZIP-215 rules, so single and batch verification always agree, and so do
//! all replicas.
//!
//! # Example
//!
//! A signature covers both the bytes and their purpose:
//!
//! ```
//! use quipu_crypto::hash::{Context, Hash};
//! use quipu_crypto::key::SecretKey;
//! use quipu_crypto::signature;
//!
//! let key = SecretKey::generate()?;
//! let as_transaction = Hash::of(Context::Transaction, &[b"the same bytes"]);
//! let as_vote = Hash::of(Context::Vote, &[b"the same bytes"]);
//!
//! let signed = key.sign(&as_transaction);
//! assert!(signature::verify(&key.public(), &as_transaction, &signed));
//! assert!(!signature::verify(&key.public(), &as_vote, &signed));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Modules
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`hash`] | BLAKE3-256 with a separate context string for each purpose |
//! | [`key`] | Ed25519 secret and public keys |
//! | [`key_file`] | Secret key files, plain or encrypted, and public key files |
//! | [`signature`] | Signatures, with single and batch verification |
//! | [`signer`] | The trait for keys outside the process |
//! | [`merkle`] | RFC 6962 Merkle trees with inclusion and consistency proofs |
//! | [`lthash`] | LtHash, a homomorphic hash of a set that changes |
//! | [`multiset_checksum`] | A keyed, order-independent checksum for comparing two multisets |
//! | [`random`] | Random bytes for keys, nonces and incarnations |
//! | [`id`] | Heights, terms, slots, timestamps, and the ids of blocks, transactions and networks |
//!
//! The crate reads no clock and starts no threads. Its only I/O is reading and writing key files and requesting random
//! bytes from the operating system.
#![forbid(unsafe_code)]

mod compat;
pub mod hash;
pub mod id;
pub mod key;
pub mod key_file;
pub mod lthash;
pub mod merkle;
pub mod multiset_checksum;
pub mod random;
pub mod signature;
pub mod signer;

#[doc(hidden)]
pub use crate::compat::in_root::*;
