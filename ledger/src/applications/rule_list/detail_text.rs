//! The text with which nodes store and send the cause of a refusal.

use std::fmt;

use super::is_rule_name;
use crate::applications::policy::Detail;
use crate::chain::operation::Namespace;

/// A detail, and the rule that caused it. `Display` writes the code and the names, separated by spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DetailText {
    /// The cause.
    pub detail: Detail,
    /// The rule's name, for [`Detail::RuleFailed`] and [`Detail::UndeclaredRead`].
    pub rule: Option<String>,
    /// The rule's namespace, if it refused a leg of an intent, a claim or a hand-over. Otherwise it is the operation's.
    pub namespace: Option<Namespace>,
}

impl DetailText {
    /// The inverse of `Display`. Returns `None` for an unknown code or an invalid name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.splitn(3, ' ');
        let detail = Detail::from_code(words.next()?)?;
        let rule = words.next();
        let namespace = words.next().map(Namespace::new).transpose().ok()?;
        let is_of_rule = matches!(detail, Detail::RuleFailed | Detail::UndeclaredRead);
        rule.is_none_or(|name| is_of_rule && is_rule_name(name)).then(|| Self {
            detail,
            rule: rule.map(str::to_owned),
            namespace,
        })
    }
}

impl From<Detail> for DetailText {
    fn from(detail: Detail) -> Self {
        Self { detail, rule: None, namespace: None }
    }
}

impl fmt::Display for DetailText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.detail.code())?;
        self.rule.iter().try_for_each(|name| write!(f, " {name}"))?;
        self.namespace.iter().try_for_each(|name| write!(f, " {name}"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_text_is_read_only_with_valid_names_and_is_written_back_unchanged(
            text in "(rule_failed|undeclared_read)( [a-z0-9_-]{1,64}( [a-z.]{1,64})?)?",
            suffix in "[^a-z0-9_. -]| | a b c| a{65}",
        ) {
            prop_assert_eq!(&DetailText::parse(&text).unwrap().to_string(), &text);
            prop_assert_eq!(DetailText::parse(&(text + &suffix)), None);
            prop_assert_eq!(DetailText::parse("locked name"), None);
        }
    }
}
