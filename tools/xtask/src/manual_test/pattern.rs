//! Matches a command's output against the one in the manual, although ids, times and heights vary:
//!
//! - A line `...` matches any number of lines, and `...` inside a line matches any text.
//! - `<name>` (lower case, digits, `-`, `_`) matches text without spaces. From then on, the name stands for that text,
//!   in outputs and in commands.
//! - Consecutive spaces count as one and trailing spaces are ignored, so the width of a column may vary.

use std::collections::BTreeMap;

/// The text that each `<name>` has matched.
pub(super) type Bindings = BTreeMap<String, String>;

/// A part of a pattern line.
#[derive(Debug, PartialEq, Eq)]
enum Token<'a> {
    Text(&'a str),
    Anything,
    Name(&'a str),
}

/// The command with every bound name replaced.
pub(super) fn substitute(command: &str, bound: &Bindings) -> String {
    let token = |token| match token {
        Token::Text(text) => text.to_owned(),
        Token::Anything => "...".to_owned(),
        Token::Name(name) => bound.get(name).cloned().unwrap_or_else(|| format!("<{name}>")),
    };
    tokenize(command).into_iter().map(token).collect()
}

/// Matches an output. Returns `bound` with the new bindings added, or else the number of lines that matched before the
/// first mismatch.
pub(super) fn match_output(expected: &[String], actual: &[&str], bound: &Bindings) -> Result<Bindings, usize> {
    let plain = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let expected: Vec<String> = expected.iter().map(|line| plain(line)).collect();
    let actual: Vec<String> = actual.iter().map(|line| plain(line)).collect();
    let mut furthest = 0;
    match_lines(&expected, &actual, bound, 0, &mut furthest).ok_or(furthest)
}

fn match_lines(
    expected: &[String],
    actual: &[String],
    bound: &Bindings,
    done: usize,
    furthest: &mut usize,
) -> Option<Bindings> {
    *furthest = done.max(*furthest);
    let Some((first, rest)) = expected.split_first() else {
        return actual.is_empty().then(|| bound.clone());
    };
    let next = done.saturating_add(1);
    if first == "..." {
        let mut tails = (0..=actual.len()).filter_map(|skipped| actual.get(skipped..));
        return tails.find_map(|tail| match_lines(rest, tail, bound, next, furthest));
    }
    let (line, left) = actual.split_first()?;
    let bound = match_line(&tokenize(first), line, bound)?;
    match_lines(rest, left, &bound, next, furthest)
}

/// Matches one line.
fn match_line(expected: &[Token<'_>], actual: &str, bound: &Bindings) -> Option<Bindings> {
    let Some((first, rest)) = expected.split_first() else {
        return actual.is_empty().then(|| bound.clone());
    };
    let ends = || actual.char_indices().map(|(at, _)| at).chain([actual.len()]);
    match first {
        Token::Text(text) => match_line(rest, actual.strip_prefix(text)?, bound),
        Token::Anything => ends().find_map(|end| match_line(rest, actual.get(end..)?, bound)),
        Token::Name(name) => match bound.get(*name) {
            Some(text) => match_line(rest, actual.strip_prefix(text.as_str())?, bound),
            None => {
                let word = actual.split(' ').next().unwrap_or("").len();
                let longest_first = ends().filter(|end| (1..=word).contains(end)).collect::<Vec<_>>().into_iter().rev();
                longest_first.into_iter().find_map(|end| {
                    let mut bound = bound.clone();
                    bound.insert((*name).to_owned(), actual.get(..end)?.to_owned());
                    match_line(rest, actual.get(end..)?, &bound)
                })
            }
        },
    }
}

/// Splits a pattern line into tokens.
fn tokenize(line: &str) -> Vec<Token<'_>> {
    let mut found = Vec::new();
    let mut start = 0;
    let mut at = 0;
    while let Some(rest) = line.get(at..).filter(|rest| !rest.is_empty()) {
        let token = if rest.starts_with("...") { Some((Token::Anything, 3)) } else { name(rest) };
        let Some((token, length)) = token else {
            at = at.saturating_add(rest.chars().next().map_or(1, char::len_utf8));
            continue;
        };
        found.extend(line.get(start..at).filter(|text| !text.is_empty()).map(Token::Text));
        found.push(token);
        at = at.saturating_add(length);
        start = at;
    }
    found.extend(line.get(start..).filter(|text| !text.is_empty()).map(Token::Text));
    found
}

/// A `<name>` at the start of a text, and its length with the brackets.
fn name(text: &str) -> Option<(Token<'_>, usize)> {
    let (name, _) = text.strip_prefix('<')?.split_once('>')?;
    let lower = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '_';
    let valid = name.starts_with(|c: char| c.is_ascii_lowercase()) && name.chars().all(lower);
    valid.then(|| (Token::Name(name), name.len().saturating_add(2)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(expected: &[&str], actual: &[&str]) -> Result<Bindings, usize> {
        let expected: Vec<String> = expected.iter().map(|line| (*line).to_owned()).collect();
        match_output(&expected, actual, &Bindings::new())
    }

    #[test]
    fn text_matches_itself_with_any_spaces() {
        assert!(check(&["a  b", ""], &["a b  ", ""]).is_ok());
        assert_eq!(check(&["a", "b"], &["a", "c"]), Err(1));
        assert_eq!(check(&["a"], &["a", "b"]), Err(1));
        assert_eq!(check(&["a", "b"], &["a"]), Err(1));
    }

    #[test]
    fn dots_stand_for_anything() {
        assert!(check(&["height ... of ..."], &["height 12 of 13"]).is_ok());
        assert!(check(&["a", "...", "z"], &["a", "b", "c", "z"]).is_ok());
        assert!(check(&["a", "...", "z"], &["a", "z"]).is_ok());
        assert!(check(&["...", "y"], &["x", "y", "x"]).is_err());
    }

    #[test]
    fn names_are_bound_once() {
        let bound = check(&["id <id> at <height>.", "again <id>"], &["id abc at 12.", "again abc"]).unwrap();
        assert_eq!(bound.get("id").map(String::as_str), Some("abc"));
        assert_eq!(bound.get("height").map(String::as_str), Some("12"));
        assert_eq!(check(&["<id>", "<id>"], &["a", "b"]), Err(1));
        assert!(check(&["<id>"], &["two words"]).is_err());
        assert!(check(&["<id>"], &[""]).is_err());
        assert_eq!(substitute("tx show <id> <other> ...", &bound), "tx show abc <other> ...");
    }

    #[test]
    fn angle_brackets_without_a_name_are_text() {
        assert!(check(&["<KEY> < 3 ä"], &["<KEY> < 3 ä"]).is_ok());
        assert_eq!(tokenize("a<b-1>..."), [Token::Text("a"), Token::Name("b-1"), Token::Anything]);
    }
}
