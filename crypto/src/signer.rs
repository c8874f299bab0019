//! Signing with a key that may be outside the process: in an ssh-agent, an HSM or a cloud KMS.

use std::fmt;
use std::sync::Arc;

use ed25519_dalek::{Verifier as _, VerifyingKey};

use crate::hash::Hash;
use crate::key::{PublicKey, SecretKey};
use crate::signature::{self, Signature};

/// The start of every message that TLS 1.3 signs (RFC 8446, section 4.4.3).
const HANDSHAKE_PREFIX: [u8; 64] = [b' '; 64];

/// The holder of a member's or administrator's key. It makes plain Ed25519 signatures (RFC 8032).
///
/// The signing methods may block, and must have their own timeout. Async code calls them on another thread.
pub trait KeySigner: Send + Sync {
    /// Returns the public key. It must not block, and must always return the same key.
    fn public(&self) -> PublicKey;

    /// Signs the 32 bytes of `hash`.
    ///
    /// # Errors
    /// If the key's holder cannot be reached or does not sign.
    fn sign_hash(&self, hash: &Hash) -> Result<Signature, SignerError>;

    /// Signs the message of a TLS 1.3 handshake. An implementation must call [`check_handshake`] first.
    ///
    /// # Errors
    /// Like [`Self::sign_hash`], and [`SignerErrorKind::NotAHandshake`].
    fn sign_handshake(&self, message: &[u8]) -> Result<Signature, SignerError>;

    /// Returns the key if it is in this process's memory. Callers then sign with it directly, without another thread
    /// and without verifying the signature.
    fn as_secret_key(&self) -> Option<&SecretKey> {
        None
    }
}

impl KeySigner for SecretKey {
    fn public(&self) -> PublicKey {
        Self::public(self)
    }

    fn sign_hash(&self, hash: &Hash) -> Result<Signature, SignerError> {
        Ok(self.sign(hash))
    }

    fn sign_handshake(&self, message: &[u8]) -> Result<Signature, SignerError> {
        check_handshake(message).map(|()| self.sign_bytes(message))
    }

    fn as_secret_key(&self) -> Option<&SecretKey> {
        Some(self)
    }
}

impl<T: KeySigner + ?Sized> KeySigner for Arc<T> {
    fn public(&self) -> PublicKey {
        T::public(self)
    }

    fn sign_hash(&self, hash: &Hash) -> Result<Signature, SignerError> {
        T::sign_hash(self, hash)
    }

    fn sign_handshake(&self, message: &[u8]) -> Result<Signature, SignerError> {
        T::sign_handshake(self, message)
    }

    fn as_secret_key(&self) -> Option<&SecretKey> {
        T::as_secret_key(self)
    }
}

impl fmt::Debug for dyn KeySigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeySigner(of {})", self.public())
    }
}

/// Why a [`KeySigner`] gave no signature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind}: {detail}")]
pub struct SignerError {
    kind: SignerErrorKind,
    detail: String,
}

impl SignerError {
    /// Creates an error. `detail` names the key's holder, and says what happened.
    pub fn new(kind: SignerErrorKind, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { kind, detail }
    }

    /// Returns the category of the error.
    #[must_use]
    pub const fn kind(&self) -> SignerErrorKind {
        self.kind
    }

    /// The inverse of `Display`, for released error types that can carry only text.
    #[doc(hidden)]
    #[must_use]
    pub fn from_message(message: &str) -> Option<Self> {
        use SignerErrorKind::{BadSignature, NotAHandshake, Other, Refused, TimedOut, UnknownKey, Unreachable};
        let (text, detail) = message.split_once(": ")?;
        let kinds = [Unreachable, UnknownKey, Refused, TimedOut, BadSignature, NotAHandshake, Other];
        let kind = kinds.into_iter().find(|kind| kind.to_string() == text)?;
        Some(Self::new(kind, detail))
    }
}

/// The category of a [`SignerError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SignerErrorKind {
    /// The key's holder is not configured or not running.
    #[error("the signer cannot be reached")]
    Unreachable,
    /// The holder does not have the key, or is locked.
    #[error("the signer does not hold the key")]
    UnknownKey,
    /// The holder or its user declined the request.
    #[error("the signer refused")]
    Refused,
    /// The holder stayed silent, for example because it waits for a confirmation.
    #[error("the signer did not answer in time")]
    TimedOut,
    /// The signature does not verify under the signer's public key.
    #[error("the signer returned an invalid signature")]
    BadSignature,
    /// The message failed [`check_handshake`].
    #[error("the message is not a TLS 1.3 handshake")]
    NotAHandshake,
    /// Any other failure, such as a malformed response.
    #[error("the signer failed")]
    Other,
}

/// Checks that `message` has the prefix of TLS 1.3, so that its signature can never be that of a hash.
///
/// # Errors
/// [`SignerErrorKind::NotAHandshake`].
pub fn check_handshake(message: &[u8]) -> Result<(), SignerError> {
    if message.starts_with(&HANDSHAKE_PREFIX) {
        return Ok(());
    }
    Err(SignerError::new(SignerErrorKind::NotAHandshake, "it does not start with 64 spaces"))
}

/// Signs `hash`, and verifies the signature if it comes from outside the process.
///
/// # Errors
/// The signer's error, or [`SignerErrorKind::BadSignature`].
pub fn sign_verified(signer: &dyn KeySigner, hash: &Hash) -> Result<Signature, SignerError> {
    match signer.as_secret_key() {
        Some(key) => Ok(key.sign(hash)),
        None => verified(&signer.public(), hash.as_bytes(), signer.sign_hash(hash)?),
    }
}

/// Returns `signature` if `key` has made it for `message`, which is a hash or a handshake.
///
/// # Errors
/// [`SignerErrorKind::BadSignature`].
pub fn verified(key: &PublicKey, message: &[u8], signature: Signature) -> Result<Signature, SignerError> {
    let is_valid = match message.try_into() {
        Ok(hash) => signature::verify(key, &Hash::from_bytes(hash), &signature),
        Err(_) => VerifyingKey::from_bytes(key.as_bytes())
            .is_ok_and(|key| key.verify(message, &ed25519_dalek::Signature::from_bytes(signature.as_bytes())).is_ok()),
    };
    let invalid = || SignerError::new(SignerErrorKind::BadSignature, format!("it does not verify under {key}"));
    is_valid.then_some(signature).ok_or_else(invalid)
}
