//! Warnings in JSON mode, which wait for the object that the command prints next: its result or its error.
//!
//! That keeps standard error empty after a result that is an object, and a single object after a failure.

use std::borrow::Cow;
use std::collections::BTreeSet;

use parking_lot::Mutex;
use serde_json::Value;

const FIELD: &str = "warnings";

/// A process runs one command, and any of its threads may warn.
pub(super) static WARNINGS: Mutex<Warnings> = Mutex::new(Warnings::new());

pub(super) struct Warnings {
    /// The warnings that have not been printed, in their order.
    pub(super) held: Vec<String>,
    /// The warnings that are held or have been printed.
    seen: BTreeSet<String>,
    /// Whether the command runs until it is stopped, so that warnings cannot wait.
    pub(super) at_once: bool,
}

impl Warnings {
    const fn new() -> Self {
        Self { held: Vec::new(), seen: BTreeSet::new(), at_once: false }
    }

    /// Records `warning`, and returns whether to report it. Only a command that runs until it is stopped repeats one.
    pub(super) fn is_new(&mut self, warning: &str) -> bool {
        self.at_once || self.seen.insert(warning.to_owned())
    }

    pub(super) fn hold(&mut self, warning: String) {
        if self.is_new(&warning) {
            self.held.push(warning);
        }
    }

    /// `json` with the held warnings that its own list lacks, if it is an object.
    pub(super) fn add_to<'a>(&self, json: &'a Value) -> Cow<'a, Value> {
        let own = listed(json);
        let mut json = Cow::Borrowed(json);
        for warning in self.held.iter().filter(|warning| !own.contains(warning.as_str())) {
            if let Value::Object(fields) = json.to_mut()
                && let Value::Array(list) = fields.entry(FIELD).or_insert(Value::Array(Vec::new()))
            {
                list.push(warning.as_str().into());
            }
        }
        json
    }

    /// Records that `json` has been printed, so that its warnings are not repeated.
    pub(super) fn mark_printed(&mut self, json: &Value) {
        let printed = listed(json);
        self.held.retain(|warning| !printed.contains(warning.as_str()));
        self.seen.extend(printed.into_iter().map(str::to_owned));
    }
}

fn listed(json: &Value) -> BTreeSet<&str> {
    let list = json.get(FIELD).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print(warnings: &mut Warnings, json: &str) -> String {
        let json = serde_json::from_str(json).unwrap();
        let json = warnings.add_to(&json);
        warnings.mark_printed(&json);
        json.to_string()
    }

    #[test]
    fn each_warning_is_printed_once_in_the_next_object() {
        let mut warnings = Warnings::new();
        assert_eq!(print(&mut warnings, "{}"), "{}");
        for text in ["a", "b", "a"] {
            warnings.hold(text.to_owned());
        }
        assert_eq!(print(&mut warnings, "[1]"), "[1]");
        let own = r#"{"warnings":["b","c"]}"#;
        assert_eq!(print(&mut warnings, own), r#"{"warnings":["b","c","a"]}"#);
        for text in ["c", "d"] {
            warnings.hold(text.to_owned());
        }
        assert_eq!(warnings.held, ["d"]);
    }
}
