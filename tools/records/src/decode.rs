//! Detection of the character encoding, and conversion to UTF-8 that never replaces invalid bytes.

use std::io::{self, Read};

use encoding_rs::{DecoderResult, UTF_8, UTF_16BE, UTF_16LE};

use super::InputError;
use super::unpack::Unpacked;

/// Bytes that are decoded at once; a multiple of four, for UTF-32.
const CHUNK_BYTES: u64 = 64 << 10;

/// A character encoding. `encoding_rs` has all that matter except UTF-32.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Standard(&'static encoding_rs::Encoding),
    Utf32Le,
    Utf32Be,
}

impl Encoding {
    pub(super) fn from_label(label: &str) -> Result<Self, String> {
        let standard = |label: &str| encoding_rs::Encoding::for_label_no_replacement(label.as_bytes());
        let plain = label.to_ascii_lowercase().replace(['-', '_'], "");
        match plain.as_str() {
            "utf32" | "utf32le" => Ok(Self::Utf32Le),
            "utf32be" => Ok(Self::Utf32Be),
            "utf16" | "utf16le" => Ok(Self::Standard(UTF_16LE)),
            "utf16be" => Ok(Self::Standard(UTF_16BE)),
            plain => standard(label)
                .or_else(|| standard(plain))
                .map(Self::Standard)
                .ok_or_else(|| "unknown encoding; examples are utf-8, utf-16le, windows-1252 and shift_jis".to_owned()),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Standard(encoding) => encoding.name(),
            Self::Utf32Le => "UTF-32LE",
            Self::Utf32Be => "UTF-32BE",
        }
    }

    /// The name without the byte order.
    fn family(self) -> &'static str {
        self.name().trim_end_matches("LE").trim_end_matches("BE")
    }

    fn from_bom(head: &[u8]) -> Option<Self> {
        match head {
            [0xff, 0xfe, 0, 0, ..] => Some(Self::Utf32Le),
            [0, 0, 0xfe, 0xff, ..] => Some(Self::Utf32Be),
            _ => encoding_rs::Encoding::for_bom(head).map(|(encoding, _)| Self::Standard(encoding)),
        }
    }

    /// Recognises UTF-16 and UTF-32 by the zero bytes in their delimiters, digits and line ends.
    fn guess(head: &[u8]) -> Self {
        let head = head.get(..4096).unwrap_or(head);
        let first_line = head.iter().position(|byte| *byte == b'\n').unwrap_or(head.len());
        if !head.iter().take(first_line.saturating_add(2)).any(|byte| *byte == 0) {
            return Self::Standard(UTF_8);
        }
        let zeros = |start, step| head.iter().skip(start).step_by(step).filter(|byte| **byte == 0).count();
        let even = zeros(0, 2);
        let odd = zeros(1, 2);
        let units = head.len() / 4;
        let dominates = |many: usize, few: usize| many > few.saturating_mul(2) && many > head.len() / 16;
        if zeros(3, 4) == units && zeros(2, 4) > units / 2 && zeros(0, 4) < units {
            Self::Utf32Le
        } else if zeros(0, 4) == units && zeros(1, 4) > units / 2 && zeros(3, 4) < units {
            Self::Utf32Be
        } else if dominates(odd, even) {
            Self::Standard(UTF_16LE)
        } else if dominates(even, odd) {
            Self::Standard(UTF_16BE)
        } else {
            Self::Standard(UTF_8)
        }
    }
}

/// The text of an input, in chunks. A byte order mark stays in it as U+FEFF.
pub(super) struct TextDecoder {
    pub(super) encoding: Encoding,
    pub(super) bom: bool,
    /// The user named a legacy encoding, but the start of the input is UTF-8 with non-ASCII letters.
    pub(super) looks_like_utf8: bool,
    bytes: Box<dyn Read + Send>,
    decoder: Option<encoding_rs::Decoder>,
    ended: bool,
    /// Invalid bytes follow the last chunk.
    invalid: bool,
}

impl TextDecoder {
    pub(super) fn new(unpacked: Unpacked, given: Option<Encoding>) -> Result<Self, InputError> {
        let head = unpacked.head.get_ref();
        let marked = Encoding::from_bom(head);
        if let (Some(marked), Some(given)) = (marked, given)
            && marked.family() != given.family()
        {
            let text = format!("starts with the byte order mark of {}, not {}", marked.name(), given.name());
            return Err(InputError::whole(text).with_hint("omit --encoding"));
        }
        let encoding = marked.or(given).unwrap_or_else(|| Encoding::guess(head));
        let is_utf8 = str::from_utf8(head).map_or_else(|error| error.error_len().is_none(), |_| true);
        Ok(Self {
            encoding,
            bom: marked.is_some(),
            looks_like_utf8: !encoding.name().starts_with("UTF") && is_utf8 && !head.is_ascii(),
            bytes: Box::new(unpacked.head.chain(unpacked.rest)),
            decoder: match encoding {
                Encoding::Standard(encoding) => Some(encoding.new_decoder_without_bom_handling()),
                Encoding::Utf32Le | Encoding::Utf32Be => None,
            },
            ended: false,
            invalid: false,
        })
    }

    /// The next chunk, or `None` at the end. All text before invalid bytes is returned first, so `line`, the caller's
    /// position, is the line of the error.
    pub(super) fn next(&mut self, line: u64) -> Result<Option<String>, InputError> {
        if self.invalid {
            let text = format!("is not {}", self.encoding.name());
            let hint = if self.encoding == Encoding::Standard(UTF_8) && !self.bom {
                "try --encoding windows-1252 (Excel in Western Europe and the Americas), or name another encoding"
            } else {
                "the file is truncated, or it is in another encoding; see --encoding"
            };
            return Err(InputError::at(line, text).with_hint(hint));
        }
        if self.ended {
            return Ok(None);
        }
        Ok(Some(self.decode_chunk()?))
    }

    fn decode_chunk(&mut self) -> io::Result<String> {
        let mut bytes = Vec::new();
        self.ended = (self.bytes.by_ref().take(CHUNK_BYTES).read_to_end(&mut bytes)? as u64) < CHUNK_BYTES;
        let mut text = String::new();
        if let Some(decoder) = &mut self.decoder {
            let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
            text.reserve(capacity.expect("a chunk is far smaller than the address space"));
            let (result, _) = decoder.decode_to_string_without_replacement(&bytes, &mut text, self.ended);
            self.invalid = result != DecoderResult::InputEmpty;
        } else {
            let number = match self.encoding {
                Encoding::Utf32Be => u32::from_be_bytes,
                _ => u32::from_le_bytes,
            };
            let (units, rest) = bytes.as_chunks::<4>();
            text.extend(units.iter().map_while(|unit| char::from_u32(number(*unit))));
            self.invalid = !rest.is_empty() || text.chars().count() < units.len();
        }
        Ok(text)
    }
}
