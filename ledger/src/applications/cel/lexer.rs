//! Splits an expression into tokens, and decodes its literals.

use super::error::CompileError;
use super::heap::{Cell, Pool};
use super::program::Binary;
use super::scan::{eat, skip, take_fixed};

#[derive(Clone, Copy)]
pub(super) enum Token<'a> {
    Word(&'a str),
    /// The magnitude of an int, or `u64::MAX` if that is less. The parser adds the sign.
    Int(u64),
    Literal(Cell),
    Operator(Binary),
    And,
    Or,
    /// One of `()[]{}.,:?!`.
    Mark(u8),
    End,
}

pub(super) fn is_word(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit()) && text.bytes().all(in_word)
}

fn in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

pub(super) struct Lexer<'a> {
    source: &'a str,
    rest: &'a [u8],
    /// The current token, which the parser has not yet consumed.
    pub(super) token: Token<'a>,
    /// Where the current token starts.
    pub(super) start: usize,
    /// Where the token before it ends.
    pub(super) consumed: usize,
    pub(super) literals: Pool,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(source: &'a str) -> Result<Self, Box<CompileError>> {
        let literals = Pool::for_literals();
        let mut lexer = Self { source, rest: source.as_bytes(), token: Token::End, start: 0, consumed: 0, literals };
        lexer.advance().map(|()| lexer)
    }

    pub(super) fn error(&self, offset: usize, message: impl Into<String>) -> Box<CompileError> {
        Box::new(CompileError::new(self.source, offset, message))
    }

    /// Consumes the current token.
    pub(super) fn advance(&mut self) -> Result<(), Box<CompileError>> {
        self.consumed = self.offset();
        self.rest = self.rest.trim_ascii_start();
        while self.rest.starts_with(b"//") {
            self.take_while(|byte| byte != b'\n');
            self.rest = self.rest.trim_ascii_start();
        }
        self.start = self.offset();
        self.token = self.next_token().map_err(|message| self.error(self.start, message))?;
        Ok(())
    }

    fn offset(&self) -> usize {
        self.source.len().saturating_sub(self.rest.len())
    }

    fn take_while(&mut self, accept: impl Fn(u8) -> bool) -> &'a str {
        let start = self.offset();
        let count = self.rest.iter().take_while(|byte| accept(**byte)).count();
        skip(&mut self.rest, count);
        self.source.get(start..self.offset()).unwrap_or_default()
    }

    fn next_token(&mut self) -> Result<Token<'a>, &'static str> {
        let (length, token) = match *self.rest {
            [] => (0, Token::End),
            [b'\'' | b'"', ..]
            | [b'b' | b'B' | b'r' | b'R', b'\'' | b'"', ..]
            | [b'b' | b'B', b'r' | b'R', b'\'' | b'"', ..] => return self.text().map(Token::Literal),
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => return self.int().map(Token::Int),
            [b'&', b'&', ..] => (2, Token::And),
            [b'|', b'|', ..] => (2, Token::Or),
            [b'=', b'=', ..] => (2, Token::Operator(Binary::Equal)),
            [b'!', b'=', ..] => (2, Token::Operator(Binary::NotEqual)),
            [b'<', b'=', ..] => (2, Token::Operator(Binary::LessOrEqual)),
            [b'>', b'=', ..] => (2, Token::Operator(Binary::GreaterOrEqual)),
            [b'<', ..] => (1, Token::Operator(Binary::Less)),
            [b'>', ..] => (1, Token::Operator(Binary::Greater)),
            [b'+', ..] => (1, Token::Operator(Binary::Add)),
            [b'-', ..] => (1, Token::Operator(Binary::Subtract)),
            [b'*', ..] => (1, Token::Operator(Binary::Multiply)),
            [b'/', ..] => (1, Token::Operator(Binary::Divide)),
            [b'%', ..] => (1, Token::Operator(Binary::Remainder)),
            [b'=' | b'&' | b'|', ..] => return Err("this operator must be doubled: `==`, `&&` or `||`"),
            [b'`', ..] => return Err("a field cannot be in backquotes; write value['field']"),
            [first, ..] if in_word(first) => return Ok(self.word()),
            [mark, ..] if b",()[]{}.:?!".contains(&mark) => (1, Token::Mark(mark)),
            _ => return Err("this character is allowed only in a string or a comment"),
        };
        skip(&mut self.rest, length);
        Ok(token)
    }

    fn word(&mut self) -> Token<'a> {
        match self.take_while(in_word) {
            "true" => Token::Literal(Cell::True),
            "false" => Token::Literal(Cell::False),
            "null" => Token::Literal(Cell::Null),
            "in" => Token::Operator(Binary::In),
            word => Token::Word(word),
        }
    }

    fn int(&mut self) -> Result<u64, &'static str> {
        let hex = self.rest.strip_prefix(b"0x").filter(|digits| digits.first().is_some_and(u8::is_ascii_hexdigit));
        let radix = if hex.is_some() { 16 } else { 10 };
        self.rest = hex.unwrap_or(self.rest);
        let digits = self.take_while(|byte| char::from(byte).is_digit(radix));
        match self.rest {
            [b'.', b'0'..=b'9', ..] | [b'e' | b'E', ..] => {
                Err("there are no doubles; write an exact number, such as decimal('12.50')")
            }
            [b'u' | b'U', ..] => Err("there are no unsigned ints; leave out the `u`"),
            _ => Ok(u64::from_str_radix(digits, radix).unwrap_or(u64::MAX)),
        }
    }

    /// Reads a string or bytes literal. For an invalid escape, `start` moves to its backslash.
    fn text(&mut self) -> Result<Cell, &'static str> {
        const UNCLOSED: &str = "this string has no closing quote";
        let bytes = eat(&mut self.rest, b'b') || eat(&mut self.rest, b'B');
        let raw = eat(&mut self.rest, b'r') || eat(&mut self.rest, b'R');
        let triple = self.rest.starts_with(b"'''") || self.rest.starts_with(b"\"\"\"");
        let quote = self.rest.split_off(..if triple { 3 } else { 1 }).ok_or(UNCLOSED)?;
        let mut value = Vec::new();
        while !self.rest.starts_with(quote) {
            let offset = self.offset();
            match *self.rest.split_off_first().ok_or(UNCLOSED)? {
                b'\n' | b'\r' if !triple => return Err(UNCLOSED),
                b'\\' if !raw => {
                    if unescape(&mut self.rest, bytes, &mut value).is_none() {
                        self.start = offset;
                        return Err(r"invalid escape; for a backslash, write two, or use a raw string such as r'\d'");
                    }
                }
                byte => value.push(byte),
            }
        }
        skip(&mut self.rest, quote.len());
        Ok(match bytes {
            true => Cell::Bytes(self.literals.add_bytes(&value)),
            false => Cell::String(self.literals.add_string(&String::from_utf8_lossy(&value))),
        })
    }
}

/// Reads what follows a backslash, and appends its meaning to `value`.
fn unescape(rest: &mut &[u8], bytes: bool, value: &mut Vec<u8>) -> Option<()> {
    let code = match *rest.split_off_first()? {
        b'a' => 7,
        b'b' => 8,
        b't' => 9,
        b'n' => 10,
        b'v' => 11,
        b'f' => 12,
        b'r' => 13,
        byte @ (b'\\' | b'?' | b'"' | b'\'' | b'`') => byte.into(),
        digit @ b'0'..=b'3' => u32::from(digit & 3) << 6 | take_fixed(rest, 2, 8)?,
        b'x' | b'X' => take_fixed(rest, 2, 16)?,
        b'u' if !bytes => take_fixed(rest, 4, 16)?,
        b'U' if !bytes => take_fixed(rest, 8, 16)?,
        _ => return None,
    };
    match bytes {
        true => value.push(code.try_into().ok()?),
        false => value.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes()),
    }
    Some(())
}
