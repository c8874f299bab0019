//! Reads and compiles a rule file. A misspelt field would change what a rule covers, so every unknown field is an error.

#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use quipu_ledger::governance::Level;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Policy;
use quipu_ledger::rule_list::{CompiledRules, NamedRule, RuleList, Trigger, WriteKind, on_values};
use toml::de::{DeTable, DeValue};

use super::case::TestCase;
use super::document::{Fields, Node, Position, Problem, array, bytes, offset_in_string, problem, string, table};
use crate::commands::governance::reconfigure::printable;
use crate::error::CliError;
use crate::input;
use crate::output::describe::quoted;

/// The largest rule file, with its tests.
const MAX_FILE_BYTES: usize = 1024 * 1024;

pub(super) struct RuleFile {
    pub(super) rules: Arc<CompiledRules>,
    /// Each test, with the line in which it starts.
    pub(super) tests: Vec<(usize, TestCase)>,
}

impl RuleFile {
    /// Reads the rules for `namespace`, in which the tests write.
    pub(super) fn read(path: &Path, namespace: &Namespace) -> Result<Self, CliError> {
        let parsed = match input::read(path, MAX_FILE_BYTES)? {
            Some(bytes) => Self::parse(&bytes, namespace),
            None => Err(format!(" a rule file has at most {MAX_FILE_BYTES} bytes")),
        };
        parsed.map_err(|text| CliError::general("invalid_rules", format!("{}:{text}", input::name(path))))
    }

    /// The policy that the file is written for, as far as its tests and its values of `on` show.
    pub(super) fn implied_policy(&self) -> Option<Policy> {
        let has = |trigger| self.rules.has_trigger(trigger);
        (self.tests.iter().find_map(|(_, case)| case.policy()))
            .or(has(Trigger::Allow).then_some(Policy::Assets))
            .or((has(Trigger::Claim) || has(Trigger::HandOver)).then_some(Policy::Owned))
    }

    /// The likely mistakes in a namespace with `policy` at `level`, and the untested rules.
    pub(super) fn warnings(&self, policy: Option<Policy>, level: Level) -> Vec<String> {
        let names = self.rules.list().0.iter().map(|rule| &rule.name);
        let untested = names.filter(|name| self.tests.iter().all(|(_, case)| case.expected.as_ref() != Some(name)));
        let untested = untested.map(|name| format!("no test expects a refusal by rule '{name}'"));
        self.rules.warnings(policy, level).into_iter().chain(untested).collect()
    }

    /// The error follows the file's name and a colon.
    fn parse(bytes: &[u8], namespace: &Namespace) -> Result<Self, String> {
        // A check of several lines must be the same rule on every operating system.
        let text = input::decode(bytes).map_err(|error| format!(" {error}"))?.replace("\r\n", "\n").replace('\r', "\n");
        Self::from_toml(&text, namespace).map_err(|Problem { offset, message }| {
            let Position { line, column, excerpt } = Position::of(&text, offset);
            format!("{line}:{column}: {}{excerpt}", printable(&message))
        })
    }

    fn from_toml(text: &str, namespace: &Namespace) -> Result<Self, Problem> {
        let root = DeTable::parse(text).map_err(|error| syntax_problem(text, &error))?;
        let root = Node::new(0..0, DeValue::Table(root.into_inner()));
        let fields = Fields::of(&root, &["rule", "test"])?;
        let missing = || problem(&root, "the file has no [rule.NAME]; to remove all rules, write the line [rule]");
        let rules = compile(text, fields.get("rule").ok_or_else(missing)?)?;
        let line_ends = Vec::from_iter(text.match_indices('\n').map(|(offset, _)| offset));
        let tests = fields.optional("test", array)?.unwrap_or_default().iter().map(|node| {
            let line = line_ends.partition_point(|end| *end < node.span().start).saturating_add(1);
            Ok((line, TestCase::read(node, namespace, rules.list())?))
        });
        Ok(Self { tests: tests.collect::<Result<_, Problem>>()?, rules: Arc::new(rules) })
    }
}

fn syntax_problem(text: &str, error: &toml::de::Error) -> Problem {
    let offset = error.span().map_or(0, |span| span.start);
    let advice = match text.split_at_checked(offset).unwrap_or_default() {
        (before, _) if before.ends_with('\\') => "; double the backslash, or put the text between ''' and '''",
        (_, after) if after.starts_with(['\u{2018}', '\u{201c}', '\u{201e}']) => "; use straight quotes",
        (_, after) if after.starts_with('\u{a0}') => "; replace the no-break space with a space",
        _ => "",
    };
    Problem { offset, message: format!("invalid TOML: {}{advice}", error.message()) }
}

fn compile(text: &str, rules: &Node<'_>) -> Result<CompiledRules, Problem> {
    let mut nodes = Vec::from_iter(table(rules)?);
    nodes.sort_by_key(|(name, _)| name.span().start);
    let list = nodes.iter().map(|(name, node)| read_rule(name.get_ref(), node));
    RuleList(list.collect::<Result<_, _>>()?).compile().map_err(|error| {
        let Some((name, node)) = error.rule.and_then(|index| nodes.get(index)) else {
            return problem(rules, error);
        };
        let in_check = error.offset.and_then(|offset| offset_in_string(text, node.get_ref().get("check")?, offset));
        Problem {
            offset: in_check.unwrap_or(name.span().start),
            message: format!("rule {}: {error}", quoted(name.get_ref().as_bytes())),
        }
    })
}

fn read_rule(name: &str, node: &Node<'_>) -> Result<NamedRule, Problem> {
    let fields = Fields::of(node, &["prefix", "on", "check", "message"])?;
    let bit = |node: &Node<'_>| {
        let found = on_values().find(|(name, _)| node.get_ref().as_str() == Some(name));
        let names = || Vec::from_iter(on_values().map(|(name, _)| name)).join("\" or \"");
        found.map(|(_, bit)| bit).ok_or_else(|| problem(node, format!("expected \"{}\"", names())))
    };
    let bits = match fields.optional("on", array)? {
        Some(nodes) => nodes.iter().map(bit).collect::<Result<_, _>>()?,
        None => WriteKind::ALL.map(WriteKind::bit).to_vec(),
    };
    Ok(NamedRule {
        name: name.to_owned(),
        prefix: fields.optional("prefix", bytes)?.unwrap_or_default(),
        on: bits.iter().fold(0, |all, bit| all | bit),
        check: string(fields.required("check")?)?,
        message: string(fields.required("message")?)?,
    })
}
