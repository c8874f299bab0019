//! Check that no statement packs several bindings or assignments into tuples, as in `let (a, b) = (x, y);`.
//!
//! A swap is exempt, because separate statements cannot express it. The check reads tokens and not a syntax tree, so
//! that it also sees the code inside macros such as `proptest!`.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::anyhow;
use proc_macro2::{Delimiter, Group, LexError, TokenStream, TokenTree};
use syn::Token;
use syn::parse::Parser as _;
use syn::punctuated::Punctuated;

use crate::command;

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for file in command::git_files(root)? {
        if Path::new(&file).extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        let source = std::fs::read_to_string(root.join(&file))?;
        for line in packed_lines(&source).map_err(|error| anyhow!("{file}: {error}"))? {
            problems.push(format!("{file}:{line}: give each value a statement of its own, instead of a tuple"));
        }
    }
    Ok(problems)
}

/// The numbers of the lines in which a packed statement starts.
fn packed_lines(source: &str) -> Result<Vec<usize>, LexError> {
    let mut lines = Vec::new();
    // Most files have no candidate, and splitting all of them into tokens would take seconds.
    let assigns_parentheses = |(at, _)| source.split_at(at).1.trim_start_matches(") =").trim_start().starts_with('(');
    if source.match_indices(") =").any(assigns_parentheses) {
        search(source.parse()?, &mut lines);
    }
    Ok(lines)
}

fn search(stream: TokenStream, lines: &mut Vec<usize>) {
    let tokens = Vec::from_iter(stream);
    let mut rest = tokens.as_slice();
    while let [token, after @ ..] = rest {
        if let TokenTree::Group(group) = token {
            let before = tokens.len().checked_sub(rest.len()).and_then(|at| tokens.get(at.checked_sub(1)?));
            if starts_statement(before) && assigned_tuple(after).is_some_and(|values| is_packed(group, values)) {
                lines.push(group.span().start().line);
            }
            search(group.stream(), lines);
        }
        rest = after;
    }
}

/// Whether parentheses after this token are a tuple on the left of `=`, unlike those of `Some(..)` or of a type.
fn starts_statement(before: Option<&TokenTree>) -> bool {
    match before {
        Some(TokenTree::Ident(word)) => word == "let",
        // The `>` is that of a match arm's arrow.
        Some(TokenTree::Punct(mark)) => matches!(mark.as_char(), ';' | '>'),
        _ => true,
    }
}

/// The values in `= (..)` or `: TYPE = (..)`, if they end the statement. `if let` and `let .. else` match a pattern.
fn assigned_tuple(tokens: &[TokenTree]) -> Option<&Group> {
    let is = |token: &TokenTree, expected| matches!(token, TokenTree::Punct(mark) if mark.as_char() == expected);
    match tokens {
        [colon, _type, rest @ ..] if is(colon, ':') => assigned_tuple(rest),
        [equals, TokenTree::Group(values), rest @ ..] if is(equals, '=') => {
            rest.first().is_none_or(|end| is(end, ';') || is(end, ',')).then_some(values)
        }
        _ => None,
    }
}

fn is_packed(targets: &Group, values: &Group) -> bool {
    let parsed = Punctuated::<syn::Expr, Token![,]>::parse_terminated.parse2(values.stream());
    let is_tuple = values.delimiter() == Delimiter::Parenthesis && parsed.is_ok_and(|values| values.len() > 1);
    is_tuple && targets.delimiter() == Delimiter::Parenthesis && !is_swap(targets, values)
}

/// Whether each value reads a name that only another target has.
fn is_swap(targets: &Group, values: &Group) -> bool {
    let targets = names_of_parts(targets);
    let all_names = BTreeSet::from_iter(targets.iter().flatten());
    let reads_another =
        |(own, read): (&BTreeSet<String>, BTreeSet<String>)| read.difference(own).any(|name| all_names.contains(name));
    targets.iter().zip(names_of_parts(values)).all(reads_another)
}

/// The identifiers in each comma-separated part of a tuple.
fn names_of_parts(tuple: &Group) -> Vec<BTreeSet<String>> {
    let tokens = Vec::from_iter(tuple.stream());
    let parts = tokens.split(|token| matches!(token, TokenTree::Punct(mark) if mark.as_char() == ','));
    let names = |token: &TokenTree| match token {
        TokenTree::Ident(name) if name != "mut" => vec![name.to_string()],
        TokenTree::Group(group) => names_of_parts(group).into_iter().flatten().collect(),
        _ => Vec::new(),
    };
    parts.filter(|part| !part.is_empty()).map(|part| part.iter().flat_map(names).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::packed_lines;

    #[test]
    fn packed_bindings_and_assignments_are_found() {
        for statement in [
            "let (a, b) = (x, y);",
            "let (mut a, b): (u8, _) = (1, f::<A, B>());",
            "let (a, b) =\n(x,\ny,\n);",
            "let (a, b) = (a.clone(), b.clone());",
            "let (a, b) = (b, y);",
            "let (a, b, c) = (b, a, 1);",
            "(self.a, self.b) = (self.c, self.d);",
            "match x { 1 => (a, b) = (1, 2), _ => {} }",
            "proptest! { fn f(x in 0..1) { let (a, b) = (x, 2); } }",
        ] {
            assert_eq!(packed_lines(&format!("fn f() {{\n{statement} }}")).unwrap(), [2], "{statement}");
        }
    }

    #[test]
    fn swaps_patterns_and_calls_are_allowed() {
        for statement in [
            "let (a, b) = (b.clone(), a);",
            "let (low, high) = (low.min(high), low.max(high));",
            "(self.a, self.b, self.c) = (self.b, self.c, self.a);",
            "let (a, b) = (x, y).into();",
            "let (a, b) = (f(x, y));",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (1, b) = (x, y) {}",
            "let pair: (u8, u8) = (1, 2);",
            "*pair.get_mut(0) = (1, 2);",
            "// let (a, b) = (x, y);\nlet text = \"let (a, b) = (x, y);\";",
        ] {
            assert_eq!(packed_lines(&format!("fn f() {{\n{statement} }}")).unwrap(), [0; 0], "{statement}");
        }
    }
}
