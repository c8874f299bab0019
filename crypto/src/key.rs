//! Ed25519 key pairs for members, nodes and administrators.
//!
//! A [`SecretKey`] is zeroed when dropped and is never printed. A [`PublicKey`] is any 32 bytes: decoding cannot fail,
//! so replicas cannot disagree about it. Call [`PublicKey::check_enrolment`] before adding a key to the membership.
//!
//! See RFC 8032 for the keys and RFC 8410 for their DER encodings.

use std::fmt;
use std::str::FromStr;

use base64ct::{Base64, Encoding as _};
use ed25519_dalek::{Signer, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::hash::Hash;
use crate::random::{self, RandomError};
use crate::signature::Signature;

/// Length of a public key, and of the seed of a secret key, in bytes.
pub const KEY_LENGTH: usize = 32;

/// Length of a public key as SubjectPublicKeyInfo in bytes.
pub const SPKI_LENGTH: usize = 44;

/// The DER bytes that precede the 32-byte public key in a SubjectPublicKeyInfo (RFC 8410, section 4).
const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// The DER bytes that precede the 32-byte seed in a PKCS#8 version 1 document (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// The bytes that precede the 32-byte public key in SSH's encoding (RFC 8709, section 4).
const SSH_PREFIX: &[u8] = b"\0\0\0\x0bssh-ed25519\0\0\0\x20";

/// An error from generating, parsing or validating a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The string is not 64 lower-case hex digits.
    #[error("a public key must be 64 lower-case hex digits")]
    NotHex,
    /// The bytes are not the canonical encoding of a curve point.
    #[error("these 32 bytes are not an Ed25519 public key; check that the key was copied correctly")]
    NotAPoint,
    /// The point has small order, so anyone can forge signatures for it.
    #[error(
        "this public key is of small order, so anyone can forge its signatures; ask its owner to generate a new key"
    )]
    SmallOrder,
    /// The point has a small-order component. A correct key generator never produces such a key.
    #[error(
        "this public key is not in the prime-order group, so it was not generated correctly; ask its owner \
             for a new key"
    )]
    MixedOrder,
    /// The operating system's random number generator failed.
    #[error(transparent)]
    Random(#[from] RandomError),
}

/// An Ed25519 secret key. It is zeroed when dropped, and `Debug` prints only the public key.
#[derive(Clone)]
pub struct SecretKey(SigningKey);

impl SecretKey {
    /// Generates a key with the operating system's random number generator.
    ///
    /// # Errors
    /// Returns [`KeyError::Random`] if the generator fails.
    pub fn generate() -> Result<Self, KeyError> {
        let seed = Zeroizing::new(random::bytes::<KEY_LENGTH>()?);
        Ok(Self(SigningKey::from_bytes(&seed)))
    }

    /// Derives the key from a seed, which RFC 8032 calls the private key. Use it in tests and for externally stored
    /// seeds.
    #[must_use]
    pub fn from_seed(seed: [u8; KEY_LENGTH]) -> Self {
        let seed = Zeroizing::new(seed);
        Self(SigningKey::from_bytes(&seed))
    }

    /// Returns the corresponding public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.verifying_key().to_bytes())
    }

    /// Signs the 32 bytes of `message`. Signing is deterministic (RFC 8032, section 5.1.6).
    ///
    /// This method adds no domain separation. Compute `message` with [`Hash::of`] and the context for this kind of
    /// signature.
    #[must_use]
    pub fn sign(&self, message: &Hash) -> Signature {
        self.sign_bytes(message.as_bytes())
    }

    /// Signs a message of any length, as RFC 8032 specifies and its test vectors require.
    pub(crate) fn sign_bytes(&self, message: &[u8]) -> Signature {
        Signature::from_bytes(self.0.sign(message).to_bytes())
    }

    /// Returns the key as a 48-byte PKCS#8 version 1 document in DER, for rustls. The buffer is zeroed when dropped.
    #[must_use]
    pub fn to_pkcs8_der(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new([PKCS8_PREFIX.as_slice(), self.0.as_bytes()].concat())
    }

    /// Returns the seed. Use it only to write a key file.
    pub(crate) fn seed(&self) -> &[u8; KEY_LENGTH] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey(of {})", self.public())
    }
}

/// An Ed25519 public key, not yet validated. Text form: 64 lower-case hex digits.
///
/// It can hold any 32 bytes. If they are not a curve point, every signature fails to verify under the key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PublicKey([u8; KEY_LENGTH]);

impl Ord for PublicKey {
    #[inline]
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        crate::hash::compare(&self.0, &other.0)
    }
}

impl PartialOrd for PublicKey {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PublicKey {
    /// Wraps raw key bytes without validating them.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; KEY_LENGTH]) -> Self {
        Self(bytes)
    }

    /// Returns the raw bytes of the key.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; KEY_LENGTH] {
        &self.0
    }

    /// Checks that the key may be added to a membership: it must be the canonical encoding of a point of prime order.
    ///
    /// Signature verification does not need this check, because ZIP-215 defines a result for every key. The check
    /// excludes keys that no correct generator produces and for which one signature could be valid for many messages.
    ///
    /// # Errors
    /// Returns [`KeyError::NotAPoint`], [`KeyError::SmallOrder`] or [`KeyError::MixedOrder`].
    pub fn check_enrolment(&self) -> Result<(), KeyError> {
        let point = VerifyingKey::from_bytes(&self.0).map_err(|_| KeyError::NotAPoint)?.to_edwards();
        if point.is_small_order() {
            return Err(KeyError::SmallOrder);
        }
        if point.compress().as_bytes() != &self.0 {
            return Err(KeyError::NotAPoint);
        }
        if !point.is_torsion_free() {
            return Err(KeyError::MixedOrder);
        }
        Ok(())
    }

    /// Encodes the key as a DER SubjectPublicKeyInfo (RFC 8410, section 4), the format of raw public keys in TLS.
    #[must_use]
    pub fn spki_der(&self) -> [u8; SPKI_LENGTH] {
        let mut der = [0; SPKI_LENGTH];
        let (prefix, key) = der.split_at_mut(SPKI_PREFIX.len());
        prefix.copy_from_slice(&SPKI_PREFIX);
        key.copy_from_slice(&self.0);
        der
    }

    /// Decodes a DER SubjectPublicKeyInfo. Returns `None` unless `der` has exactly the form that [`Self::spki_der`]
    /// produces.
    #[must_use]
    pub fn from_spki_der(der: &[u8]) -> Option<Self> {
        der.strip_prefix(&SPKI_PREFIX)?.try_into().ok().map(Self)
    }

    /// Parses one line in OpenSSH's form, `ssh-ed25519 BASE64 [COMMENT]`, or takes the key from the line of its
    /// certificate, which is not verified. Returns `None` for any other text.
    #[must_use]
    pub fn from_openssh(line: &str) -> Option<Self> {
        let mut words = line.split_ascii_whitespace();
        let key_type = words.next()?;
        let mut encoded = words.next()?.as_bytes().to_vec();
        if line.trim().contains(['\n', '\r']) {
            return None;
        }
        let blob = Base64::decode_in_place(&mut encoded).ok()?;
        let length = u32::try_from(key_type.len()).ok()?.to_be_bytes();
        Self::from_ssh_blob(blob).filter(|_| blob.starts_with(&[&length, key_type.as_bytes()].concat()))
    }

    /// Decodes an Ed25519 key in SSH's binary form, or takes the key from its certificate, which is not verified.
    #[must_use]
    pub fn from_ssh_blob(blob: &[u8]) -> Option<Self> {
        // A certificate starts with three strings: its type, a nonce, and the key (OpenSSH's PROTOCOL.certkeys).
        let Some(rest) = blob.strip_prefix(b"\0\0\0\x20ssh-ed25519-cert-v01@openssh.com") else {
            return blob.strip_prefix(SSH_PREFIX)?.try_into().ok().map(Self);
        };
        let (nonce_length, rest) = rest.split_first_chunk()?;
        let rest = rest.get(u32::from_be_bytes(*nonce_length) as usize..)?;
        rest.strip_prefix(b"\0\0\0\x20")?.first_chunk().copied().map(Self)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Hash::from_bytes(self.0), f)
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for PublicKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        if text.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Err(KeyError::NotHex);
        }
        let mut bytes = [0; KEY_LENGTH];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| KeyError::NotHex)?;
        Ok(Self(bytes))
    }
}
