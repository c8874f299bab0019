//! Locates and explains syntax errors in the TOML files that people edit.

/// A position in a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TextPosition<'a> {
    /// The line, counted from 1.
    pub line: usize,
    /// The column in characters, counted from 1.
    pub column: usize,
    /// The text of the line before the position.
    pub before: &'a str,
    /// The rest of the line, without its line end.
    pub after: &'a str,
}

impl<'a> TextPosition<'a> {
    /// The position of the byte at `offset`, or the end of the text if no character starts there.
    #[must_use]
    pub fn of(text: &'a str, offset: usize) -> Self {
        let (head, tail) = text.split_at_checked(offset).unwrap_or((text, ""));
        let before = head.rsplit('\n').next().unwrap_or_default();
        Self {
            line: head.split('\n').count(),
            column: before.chars().count().saturating_add(1),
            before,
            after: tail.lines().next().unwrap_or_default(),
        }
    }

    /// The position of the parser's `error` in `text`.
    #[must_use]
    pub fn of_error(text: &'a str, error: &toml::de::Error) -> Self {
        Self::of(text, error.span().map_or(0, |span| span.start))
    }

    /// The probable cause of a syntax error in this line, if it comes from an editor or from copy and paste. Such
    /// mistakes are hard to see, and the parser does not explain them.
    #[must_use]
    pub fn probable_cause(&self) -> Option<&'static str> {
        let line = [self.before, self.after].concat();
        let code = line.split('#').next().unwrap_or_default();
        let is_special_space = |letter: char| !letter.is_ascii() && (letter.is_whitespace() || letter == '\u{200b}');
        if line.trim_end_matches('\r').contains('\r') {
            Some("lines end in CR alone; save the file with LF or CRLF line ends")
        } else if code.starts_with("```") {
            Some("this is a Markdown code fence; remove both fences")
        } else if code.contains(is_special_space) {
            Some("the line has a no-break or other special space; replace it with an ordinary space")
        } else if code.contains(['“', '”', '„', '‘', '’']) {
            Some("the line has typographic quotes; replace them with \"")
        } else {
            None
        }
    }
}
