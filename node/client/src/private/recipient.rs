//! The public key of an organisation, to which its vault files are encrypted.

use std::io;

use age::{pq, x25519};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};

/// `age` parses a header in quadratic time, and tries every key on every stanza. Ours have one recipient, and so fewer
/// than 2,000 bytes.
pub(super) const MAX_HEADER_BYTES: usize = 4096;
const CLASSIC_STANZA: &[u8] = b"\n-> X25519 ";
const BECH32_DIGITS: &str = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";

/// A public key to which it is safe to encrypt.
#[expect(deprecated, reason = "each reader chooses its kind of key, and release 0.4 knows only X25519")]
pub(super) enum Recipient {
    /// X25519 alone, which a quantum computer could break.
    Classic(x25519::Recipient),
    /// ML-KEM-768 with X25519. It is boxed because it has several kilobytes.
    Hybrid(Box<pq::Recipient>),
}

impl Recipient {
    /// Accepts only the forms that `age-keygen` prints.
    pub(super) fn parse(record: &[u8]) -> Option<Self> {
        let text = str::from_utf8(record).ok()?;
        // `age` validates both halves of a hybrid key itself.
        let recipient = match text.parse() {
            Ok(hybrid) => Self::Hybrid(Box::new(hybrid)),
            Err(_) => {
                let classic = Self::Classic(text.parse().ok()?);
                check_point(text)?;
                classic
            }
        };
        (recipient.text() == text).then_some(recipient)
    }

    pub(super) const fn is_post_quantum(&self) -> bool {
        matches!(self, Self::Hybrid(_))
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Classic(key) => key.to_string(),
            Self::Hybrid(key) => key.to_string(),
        }
    }

    pub(super) fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        let file = match self {
            Self::Classic(key) => age::encrypt(key, plain),
            Self::Hybrid(key) => age::encrypt(&**key, plain),
        };
        file.map_err(io::Error::other)
    }
}

/// Whether the `age` file that starts with these bytes has an X25519 recipient, even if it has others too.
pub(super) fn is_classic_file(start: &[u8]) -> bool {
    start.windows(CLASSIC_STANZA.len()).take(MAX_HEADER_BYTES).any(|bytes| bytes == CLASSIC_STANZA)
}

/// `None` if an X25519 recipient is a point of low order. Any member can publish one, and `age` panics on it. It does not
/// expose the point, so this decodes it again for a trial key agreement.
fn check_point(text: &str) -> Option<()> {
    let digits = text.strip_prefix("age1")?.chars().filter_map(|digit| BECH32_DIGITS.find(digit));
    let bits = Vec::from_iter(digits.flat_map(|digit| [16, 8, 4, 2, 1].map(|bit| u8::from(digit & bit != 0))));
    let bytes = bits.chunks(8).map(|bits| bits.iter().fold(0_u8, |byte, bit| byte << 1 | bit));
    let point = UnparsedPublicKey::new(&X25519, Vec::from_iter(bytes.take(32)));
    let trial = EphemeralPrivateKey::generate(&X25519, &ring::rand::SystemRandom::new()).ok()?;
    agree_ephemeral(trial, &point, |_| ()).ok()
}
