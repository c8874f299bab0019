//! Comparison of today's JSON output with a release's. Today's may have additional object fields, and nothing else.

use serde_json::Value;

/// Parses output that has one JSON value per line into an array.
#[track_caller]
pub(crate) fn parse_lines(output: &str) -> Value {
    let parse = |line| serde_json::from_str::<Value>(line).unwrap_or_else(|error| panic!("{error}: {line}"));
    output.lines().map(parse).collect()
}

/// Asserts that `current` has every field of `released`, with the same value. `context` names the command.
#[track_caller]
pub(crate) fn assert_compatible(released: &Value, current: &Value, context: &str) {
    if let Some(difference) = first_difference(released, current) {
        panic!("{context}: output{difference}");
    }
}

/// Returns the path of the first incompatible value, followed by a description.
fn first_difference(released: &Value, current: &Value) -> Option<String> {
    match (released, current) {
        (Value::Object(released), Value::Object(current)) => released.iter().find_map(|(name, value)| {
            let difference = match current.get(name) {
                Some(current) => first_difference(value, current)?,
                None => " is missing".to_owned(),
            };
            Some(format!(".{name}{difference}"))
        }),
        (Value::Array(released), Value::Array(current)) if released.len() == current.len() => {
            let mut pairs = released.iter().zip(current).enumerate();
            pairs.find_map(|(index, (old, new))| Some(format!("[{index}]{}", first_difference(old, new)?)))
        }
        _ => (released != current).then(|| format!(" was {released}, and is now {current}")),
    }
}

#[test]
fn only_additional_fields_are_compatible() {
    use serde_json::json;

    let released = json!({"entries": [{"key": "a", "value": null}]});
    let difference = |entries| first_difference(&released, &json!({"entries": entries}));
    assert_eq!(difference(json!([{"key": "a", "value": null, "added": 1}])), None);
    assert_eq!(difference(json!([{"key": "a"}])).unwrap(), ".entries[0].value is missing");
    assert!(difference(json!([{"key": "b", "value": null}])).is_some());
    assert!(difference(json!([])).is_some());
    assert!(difference(json!([{"key": "a", "value": null}, {}])).is_some());
}
