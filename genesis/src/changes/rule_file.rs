//! A list of application rules as a rule file.

use quipu_ledger::rule_list::{NamedRule, RuleList, WriteKind};

/// The rule file from which `quipu rules set` reads exactly `list`. It is safe to print, even if the list is invalid.
#[must_use]
pub fn rule_file(list: &RuleList) -> String {
    if list.0.is_empty() {
        return "[rule]".to_owned();
    }
    Vec::from_iter(list.0.iter().map(rule_toml)).join("\n\n")
}

fn rule_toml(rule: &NamedRule) -> String {
    let mut text = format!("[rule.{}]\n", escape(&rule.name));
    match str::from_utf8(&rule.prefix) {
        Ok("") => {}
        Ok(prefix) => text += &format!("prefix = \"{}\"\n", escape(prefix)),
        Err(_) => text += &format!("prefix = {{ hex = \"{}\" }}\n", hex::encode(&rule.prefix)),
    }
    let kinds = Vec::from_iter(rule.on_names());
    if kinds != WriteKind::ALL.map(WriteKind::name) {
        text += &format!("on = {kinds:?}\n");
    }
    let check = Vec::from_iter(rule.check.split('\n').map(escape)).join("\n");
    let (open, close) = if check.contains('\n') { ("\"\"\"\n", "\"\"\"") } else { ("\"", "\"") };
    format!("{text}check = {open}{check}{close}\nmessage = \"{}\"", escape(&rule.message))
}

/// The inside of a TOML string. Invisible characters are escaped too, so that they cannot mislead an approver.
fn escape(text: &str) -> String {
    let escape = |character: char| match (character, u32::from(character)) {
        ('"' | '\\' | '\n' | '\r' | '\t', _) => character.escape_default().to_string(),
        _ if character == '\'' || character.escape_debug().len() == 1 => character.to_string(),
        (_, code @ ..=0xffff) => format!("\\u{code:04x}"),
        (_, code) => format!("\\U{code:08x}"),
    };
    text.chars().map(escape).collect()
}
