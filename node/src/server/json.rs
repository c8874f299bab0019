//! JSON representations of the ledger's scalar values.
//!
//! Integers are decimal strings, because many JSON parsers lose precision above 2^53. Hashes and keys are hex. Bytes
//! are a string if they are valid UTF-8, and `{"hex": "..."}` otherwise, so both forms decode to the original bytes.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId, Slot, Term, TimeMs, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::asset::Decimals;
use quipu_ledger::intent::IntentId;
use quipu_ledger::operation::Version;
use serde::{Deserialize, Serialize, Serializer};
use utoipa::ToSchema;

/// An unsigned integer, as a decimal string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ToSchema)]
#[schema(value_type = String, pattern = "^[0-9]+$", example = "42")]
pub struct Number(u64);

/// An amount of an asset, as a decimal string with all of the asset's decimal places.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(value_type = String, pattern = r"^-?[0-9]+(\.[0-9]+)?$", example = "12.50")]
pub(crate) struct Decimal(String);

/// A hash, id or public key: 32 bytes as 64 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ToSchema)]
#[schema(value_type = String, pattern = "^[0-9a-f]{64}$")]
pub struct Digest([u8; 32]);

/// Bytes: a string if they are valid UTF-8, otherwise an object with their hex encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "expected a string, or an object with the field 'hex'")]
#[non_exhaustive]
pub enum Text {
    /// Bytes that are valid UTF-8.
    Text(String),
    /// Bytes that are not valid UTF-8.
    Hex {
        /// Two hex digits for each byte.
        hex: String,
    },
}

/// Bytes as in `Text`, or null.
// Describes an `Option<Text>` of a response. A generated Java client takes null only if the type itself lists it.
// A generated Go client declares `NullableX` for each schema `X`, so this one cannot have that name.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "it only describes the JSON")]
pub(crate) enum TextOrNull {
    Text(String),
    Hex { hex: String },
    Null,
}

/// Raw bytes.
// Only for the API description, in which `Vec<u8>` would be a JSON array of numbers.
#[derive(Debug, ToSchema)]
#[schema(value_type = String, format = Binary)]
#[non_exhaustive]
pub struct Binary(pub Vec<u8>);

/// The position of a transaction in the chain. It is also the version of the values that the transaction wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Place)]
pub(crate) struct TransactionPosition {
    /// The height of the block.
    pub(crate) height: Number,
    /// The index of the transaction in the block.
    pub(crate) position: Number,
}

impl Decimal {
    /// Writes `units` of an asset's smallest unit.
    pub(crate) fn new(decimals: Decimals, units: i128) -> Self {
        Self(decimals.format(units))
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(self.0))
    }
}

/// Implements `From` for each of several source types.
macro_rules! conversions {
    ($($source:ty => $target:ident: |$value:ident| $inner:expr;)*) => {$(
        impl From<$source> for $target {
            fn from($value: $source) -> Self {
                Self($inner)
            }
        }
    )*};
}

conversions! {
    u64 => Number: |number| number;
    u32 => Number: |number| number.into();
    usize => Number: |number| u64::try_from(number).unwrap_or(u64::MAX);
    Height => Number: |height| height.get();
    Term => Number: |term| term.get();
    TimeMs => Number: |time| time.get();
    Slot => Number: |slot| slot.0.into();
    Decimals => Number: |decimals| decimals.places().into();
    Hash => Digest: |hash| *hash.as_bytes();
    TransactionId => Digest: |id| *id.0.as_bytes();
    IntentId => Digest: |id| *id.0.as_bytes();
    NetworkId => Digest: |id| *id.0.as_bytes();
    PublicKey => Digest: |key| *key.as_bytes();
}

impl From<&[u8]> for Text {
    fn from(bytes: &[u8]) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Hex { hex: hex::encode(bytes) },
        }
    }
}

impl From<Version> for TransactionPosition {
    fn from(version: Version) -> Self {
        Self { height: version.height.into(), position: version.position.into() }
    }
}

/// Parses `HEIGHT.POSITION`.
pub(crate) fn parse_version(text: &[u8]) -> Option<Version> {
    let (height, position) = str::from_utf8(text).ok()?.split_once('.')?;
    Some(Version { height: height.parse().ok()?, position: position.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn json(value: impl Serialize) -> serde_json::Value {
        serde_json::to_value(value).unwrap()
    }

    #[test]
    fn no_reader_loses_a_digit_or_a_byte() {
        assert_eq!(json(Number(u64::MAX)), json!("18446744073709551615"));
        assert_eq!(json(Text::from("caf\u{e9}".as_bytes())), json!("caf\u{e9}"));
        assert_eq!(json(Text::from(&[0xff, 0][..])), json!({"hex": "ff00"}));
        assert_eq!(json(Digest([0xab; 32])), json!("ab".repeat(32)));
    }
}
