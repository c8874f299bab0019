//! The JSON reader: RFC 8259 with exact numbers, and without the inputs on which other readers disagree.

use super::decimal::Decimal;
use super::error::JsonError;
use super::heap::{Cell, Heap, Span};
use super::scan::{digits_value, eat, signed, skip, take_digits, take_fixed};
use super::value::Value;

const MAX_DEPTH: u8 = 32;
/// Far above any stored value, so it limits only [`Value::from_json`].
const MAX_BYTES: usize = 16 << 20;

impl Value {
    /// Reads up to 16 MiB of JSON as a rule does, except that the whole value may be `null`.
    pub fn from_json(json: &[u8]) -> Result<Self, JsonError> {
        let mut heap = Heap::new();
        read(json, &mut heap).map(|cell| heap.export(cell))
    }
}

/// The steps that reading costs: 1 for every 8 bytes, and 2 for each byte that can start an element or escape.
pub(super) fn cost(json: &[u8]) -> u64 {
    // Sums of single bytes can be vectorised.
    let count = |sum: u8, byte: &u8| b",:[{\\".iter().fold(sum, |sum, mark| sum.wrapping_add((mark == byte).into()));
    let marks = json.chunks(128).map(|chunk| u64::from(chunk.iter().fold(0, count)).saturating_mul(2));
    marks.fold(u64::try_from(json.len() / 8).unwrap_or(u64::MAX), u64::saturating_add)
}

pub(super) fn read(json: &[u8], heap: &mut Heap<'_>) -> Result<Cell, JsonError> {
    if json.len() > MAX_BYTES {
        return Err(JsonError { reason: "the text exceeds 16 MiB", offset: MAX_BYTES });
    }
    let text = str::from_utf8(json).map_err(|e| JsonError { reason: "invalid UTF-8", offset: e.valid_up_to() })?;
    let mut reader = Reader { text, copy: heap.pool.add_string(text), rest: json, heap };
    reader.document().map_err(|reason| JsonError { reason, offset: reader.offset() })
}

pub(super) enum Number {
    Int(i64),
    Decimal(Decimal),
}

/// Removes a number from the start of `rest`. Gives `None` if it is malformed or out of range.
#[inline(always)]
pub(super) fn take_number(rest: &mut &[u8]) -> Option<Number> {
    let negative = eat(rest, b'-');
    let whole = take_digits(rest).filter(|digits| !matches!(digits, [b'0', _, ..]))?;
    if !matches!(rest.first(), Some(b'.' | b'e' | b'E'))
        && let Some(int) = signed(negative, digits_value(whole))
    {
        return Some(Number::Int(int));
    }
    let fraction = if eat(rest, b'.') { take_digits(rest)? } else { &[] };
    let mut exponent = 0;
    if eat(rest, b'e') || eat(rest, b'E') {
        let negative = !eat(rest, b'+') && eat(rest, b'-');
        // Only zero is valid with an exponent that overflows, whatever its sign.
        exponent = signed(negative, digits_value(take_digits(rest)?)).unwrap_or(i64::MAX);
    }
    Decimal::from_digits(negative, whole, fraction, exponent).map(Number::Decimal)
}

struct Reader<'a, 'h> {
    text: &'a str,
    /// The heap's copy of `text`. A string without escapes points into it.
    copy: Span,
    rest: &'a [u8],
    heap: &'a mut Heap<'h>,
}

impl Reader<'_, '_> {
    fn offset(&self) -> usize {
        self.text.len().wrapping_sub(self.rest.len())
    }

    /// Skips white space, and returns the byte after it.
    fn peek(&mut self) -> Option<u8> {
        while let [b' ' | b'\t' | b'\n' | b'\r', rest @ ..] = self.rest {
            self.rest = rest;
        }
        self.rest.first().copied()
    }

    #[inline(always)]
    fn eat(&mut self, byte: u8) -> bool {
        eat(&mut self.rest, byte) || (self.peek().is_some() && eat(&mut self.rest, byte))
    }

    fn document(&mut self) -> Result<Cell, &'static str> {
        self.value(MAX_DEPTH)?;
        self.heap.pending.pop().filter(|_| self.peek().is_none()).ok_or("text after the value")
    }

    /// Reads a value that is at most `depth` deep, and adds it to the heap's pending items.
    #[inline(always)]
    fn value(&mut self, depth: u8) -> Result<(), &'static str> {
        let cell = match self.peek() {
            Some(b'[') => return self.container(b']', depth),
            Some(b'{') => return self.container(b'}', depth),
            Some(b'"') => return self.string(),
            Some(b'-' | b'0'..=b'9') => match take_number(&mut self.rest) {
                Some(Number::Int(number)) => Cell::Int(number),
                Some(Number::Decimal(number)) => self.heap.add_decimal(number),
                None => return Err("a malformed number, or one beyond 38 digits or an exponent of 400"),
            },
            Some(b't') => self.keyword(b"true", Cell::True)?,
            Some(b'f') => self.keyword(b"false", Cell::False)?,
            _ => self.keyword(b"null", Cell::Null)?,
        };
        self.heap.pending.push(cell);
        Ok(())
    }

    fn keyword(&mut self, word: &[u8], cell: Cell) -> Result<Cell, &'static str> {
        self.rest = self.rest.strip_prefix(word).ok_or("expected a value")?;
        Ok(cell)
    }

    /// Reads an array or object, from its opening bracket to `close`.
    fn container(&mut self, close: u8, depth: u8) -> Result<(), &'static str> {
        let depth = depth.checked_sub(1).ok_or("nested more than 32 deep")?;
        let start = self.heap.pending.len();
        let object = close == b'}';
        self.rest.split_off_first();
        let mut more = self.peek() != Some(close);
        while more {
            if object {
                self.string()?;
                self.eat(b':').then_some(()).ok_or("expected `:`")?;
            }
            self.value(depth)?;
            more = self.eat(b',');
        }
        self.eat(close).then_some(()).ok_or("expected `,` or the closing bracket")?;
        let cell = if object { self.heap.finish_map(start) } else { self.heap.finish_list(start) };
        self.heap.pending.push(cell.map_err(|_| "a repeated field in the object that ends")?);
        Ok(())
    }

    fn string(&mut self) -> Result<(), &'static str> {
        self.eat(b'"').then_some(()).ok_or("expected a name in double quotes")?;
        let unescaped = self.heap.pool.strings.len();
        let text = loop {
            let start = self.offset();
            let plain = self.rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..b' '));
            skip(&mut self.rest, plain.ok_or("a string without an end")?);
            let run = start..self.offset();
            let closed = eat(&mut self.rest, b'"');
            let strings = &mut self.heap.pool.strings;
            if closed && strings.len() == unescaped {
                break self.copy.slice(run);
            }
            if !run.is_empty() {
                strings.extend(self.text.get(run));
            }
            if closed {
                break Span::new(unescaped..strings.len());
            }
            strings.push(take_escape(&mut self.rest).ok_or("a control character, invalid escape or lone surrogate")?);
        };
        self.heap.pending.push(Cell::String(text));
        Ok(())
    }
}

fn take_escape(rest: &mut &[u8]) -> Option<char> {
    *rest = rest.strip_prefix(b"\\")?;
    Some(match *rest.split_off_first()? {
        byte @ (b'"' | b'\\' | b'/') => byte.into(),
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'u' => {
            let first = take_fixed(rest, 4, 16)?;
            if let Some(c) = char::from_u32(first) {
                return Some(c);
            }
            *rest = rest.strip_prefix(b"\\u")?;
            char::decode_utf16([first.try_into().ok()?, take_fixed(rest, 4, 16)?.try_into().ok()?]).next()?.ok()?
        }
        _ => return None,
    })
}
