//! The canonical binary encoding of ledger data: postcard, with strict decoding.
//!
//! `decode(b) == Ok(v)` only if `encode(v) == b`. Postcard's own decoder accepts non-minimal varints, so this module
//! rejects any input that does not re-encode to the same bytes, as well as trailing bytes. The length limit is checked
//! before decoding.

use std::fmt;
use std::marker::PhantomData;

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use serde::de::{DeserializeOwned, SeqAccess, Visitor};

/// An error in decoding ledger data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input exceeds the size limit for its type.
    #[error("{length} bytes, at most {cap} are allowed")]
    TooLong {
        /// The input's length in bytes.
        length: usize,
        /// The limit in bytes.
        cap: usize,
    },
    /// The input is truncated or contains a value that is invalid for the type.
    #[error("not a valid encoding")]
    Malformed,
    /// The input decodes, but has a non-minimal encoding or trailing bytes.
    #[error("not the canonical encoding")]
    NotCanonical,
    /// The input decodes, but a count, length or name is out of bounds.
    #[error("out of bounds: {0}")]
    OutOfBounds(&'static str),
    /// The first byte is not the expected version. The input has another version or another type.
    #[error("{0}")]
    Version(&'static str),
}

/// Returns the canonical encoding of `value`.
///
/// # Panics
/// Never for the types of this crate: postcard fails only on sequences of unknown length, and none of them has one.
#[must_use]
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    encode_sized(value, 0)
}

/// Like [`encode`], but preallocates `length` bytes to avoid reallocation.
///
/// # Panics
/// See [`encode`].
#[must_use]
pub fn encode_sized<T: Serialize + ?Sized>(value: &T, length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length);
    encode_into(value, &mut bytes);
    bytes
}

/// Like [`encode`], but appends to `buffer`.
pub(crate) fn encode_into<T: Serialize + ?Sized>(value: &T, buffer: &mut Vec<u8>) {
    if let Err(error) = postcard::serialize_with_flavor(value, Appender(buffer)) {
        unreachable!("postcard encodes every type of the ledger: {error}");
    }
}

/// The most room that [`Appender`] reserves beyond a field that does not fit.
const MAX_SPARE_BYTES: usize = 4096;

/// A postcard output that appends to a vector. That of `postcard::to_extend` copies byte by byte.
struct Appender<'b>(&'b mut Vec<u8>);

impl Flavor for Appender<'_> {
    type Output = ();

    #[inline]
    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        // Without spare room, the few bytes that follow a large field would make the vector copy that field again.
        if data.len() > self.0.capacity().saturating_sub(self.0.len()) {
            self.0.reserve(data.len().saturating_add((data.len() / 8).min(MAX_SPARE_BYTES)));
        }
        self.0.extend_from_slice(data);
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

/// Like [`decode`], for a type whose first byte is `version`. `message` is the error message for any other first byte.
///
/// # Errors
/// [`DecodeError::Version`] if the first byte differs, otherwise the errors of [`decode`].
pub fn decode_version<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    cap: usize,
    version: u8,
    message: &'static str,
) -> Result<T, DecodeError> {
    if bytes.len() <= cap && bytes.first().is_some_and(|first| *first != version) {
        return Err(DecodeError::Version(message));
    }
    decode(bytes, cap)
}

/// Decodes a value from a canonical encoding of at most `cap` bytes.
///
/// # Errors
/// [`DecodeError`] if the input is too long, malformed or not canonical.
pub fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8], cap: usize) -> Result<T, DecodeError> {
    if bytes.len() > cap {
        return Err(DecodeError::TooLong { length: bytes.len(), cap });
    }
    let (value, rest) = postcard::take_from_bytes::<T>(bytes).map_err(|_| DecodeError::Malformed)?;
    if !rest.is_empty() || !encodes_to(&value, bytes) {
        return Err(DecodeError::NotCanonical);
    }
    Ok(value)
}

/// Decodes a value from the canonical encoding with which `bytes` begin, and returns it with the bytes after it. The
/// caller limits the length.
///
/// # Errors
/// [`DecodeError`] if the input does not begin with such an encoding.
pub fn decode_prefix<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    let (value, rest) = postcard::take_from_bytes::<T>(bytes).map_err(|_| DecodeError::Malformed)?;
    let is_canonical = bytes.strip_suffix(rest).is_some_and(|taken| encodes_to(&value, taken));
    if is_canonical { Ok((value, rest)) } else { Err(DecodeError::NotCanonical) }
}

/// Whether `encode(value) == bytes`, without allocating.
fn encodes_to<T: Serialize + ?Sized>(value: &T, bytes: &[u8]) -> bool {
    postcard::serialize_with_flavor(value, ExpectedBytes(bytes)).unwrap_or(false)
}

/// A postcard output that compares instead of writing. It holds the remaining expected bytes and fails on a mismatch.
struct ExpectedBytes<'b>(&'b [u8]);

impl Flavor for ExpectedBytes<'_> {
    type Output = bool;

    #[inline]
    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        self.0 = self.0.strip_prefix(data).ok_or(postcard::Error::SerializeBufferFull)?;
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    fn finalize(self) -> postcard::Result<bool> {
        Ok(self.0.is_empty())
    }
}

/// Deserialises a list of at most `MAX` items, for use with `#[serde(deserialize_with)]`. Without a limit, a short
/// input of tiny items could make the decoder allocate many times its size.
///
/// # Errors
/// If the list has more than `MAX` items.
pub fn at_most<'de, D, T, const MAX: usize>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: serde::Deserializer<'de>,
    T: serde::Deserialize<'de>,
{
    deserializer.deserialize_seq(BoundedListVisitor::<T, MAX>(PhantomData))
}

struct BoundedListVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: serde::Deserialize<'de>, const MAX: usize> Visitor<'de> for BoundedListVisitor<T, MAX> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {MAX} items")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            if list.len() == MAX {
                return Err(serde::de::Error::invalid_length(MAX.saturating_add(1), &self));
            }
            list.push(item);
        }
        Ok(list)
    }
}
