//! Tests of the file of operations.

use proptest::prelude::*;
use quipu_crypto::id::Height;
use quipu_ledger::operation::{Condition, Namespace, Operation, Version};
use serde_json::{Value, json};

use crate::plan::{Step, file};

const EXAMPLE: &str = r#"[{"op": "require", "key": "a", "absent": true}, {"op": "put", "key": "a", "value": "1"}]"#;

fn bytes_json(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| json!({"hex": hex::encode(bytes)}), Value::from)
}

fn parse(bytes: impl AsRef<[u8]>) -> Result<Vec<Operation>, String> {
    let steps =
        file::parse_file(bytes.as_ref(), &Namespace::new("other").unwrap()).map_err(|error| error.to_string())?;
    Ok(steps.iter().filter_map(|(_, step)| step.operation().cloned()).collect())
}

fn operation() -> impl Strategy<Value = (Operation, Value)> {
    let bytes =
        |least| prop_oneof![prop::collection::vec(any::<u8>(), least..5), ".{1,5}".prop_map(String::into_bytes)];
    let namespace = prop::option::of("[a-z]{1,3}");
    (0..8_usize, namespace, bytes(1), bytes(0), any::<(u64, u32)>()).prop_map(
        |(kind, name, key, value, (height, position))| {
            let namespace = Namespace::new(name.as_deref().unwrap_or("other")).unwrap();
            let op = ["put", "delete"].get(kind).unwrap_or(&"require");
            let mut object = json!({"op": op, "key": bytes_json(&key), "namespace": name});
            let version = Version { height: Height(height), position };
            let (condition, field, content) = match kind {
                0 => {
                    object["value"] = bytes_json(&value);
                    return (Operation::Put { namespace, key, value }, object);
                }
                1 => return (Operation::Delete { namespace, key }, object),
                2 => (Condition::Absent, "absent", json!(true)),
                3 => (Condition::Present, "present", json!(true)),
                4 => (Condition::Value(value.clone()), "value", bytes_json(&value)),
                5 => (Condition::Version(version), "version", json!(version.to_string())),
                6 => {
                    let parts = json!({"height": height.to_string(), "position": position.to_string()});
                    (Condition::Version(version), "version", parts)
                }
                _ => {
                    let parts = json!({"height": height, "position": position});
                    (Condition::Version(version), "version", parts)
                }
            };
            object[field] = content;
            let require = Operation::Require { namespace, key, condition };
            (require, object)
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn operations_are_read_in_every_encoding(list in prop::collection::vec(operation(), 1..5), has_bom: bool) {
        let (operations, objects): (Vec<_>, Vec<_>) = list.into_iter().unzip();
        let bom = if has_bom { "\u{feff}" } else { "" };
        let text = format!("{bom}{:#}\n", json!(objects)).replace('\n', "\r\n");
        let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [little, big, text.into_bytes()] {
            prop_assert_eq!(parse(bytes), Ok(operations.clone()));
        }
    }

    #[test]
    fn a_request_has_the_same_operations_as_a_file(list in prop::collection::vec(operation(), 1..5), memo: String) {
        let (operations, objects): (Vec<_>, Vec<_>) = list.into_iter().unzip();
        let steps = Ok(Vec::from_iter(operations.into_iter().map(Step::Operation)));
        let body = json!({"memo": memo, "operations": objects});
        let namespace = Namespace::new("other").unwrap();
        prop_assert_eq!(&file::parse_field(body.to_string().as_bytes(), &namespace), &steps);
        let singly = objects.into_iter().map(|object| file::parse_operation(object, &namespace));
        prop_assert_eq!(singly.collect::<Result<Vec<_>, _>>(), steps);
    }

    #[test]
    fn a_damaged_file_never_panics_and_a_truncated_one_is_refused(index: prop::sample::Index, junk: Vec<u8>) {
        let (head, tail) = EXAMPLE.as_bytes().split_at(index.index(EXAMPLE.len()));
        prop_assert!(parse(head).is_err());
        if let Err(message) = parse([head, &junk, tail].concat()) {
            prop_assert!(!message.contains(char::is_control), "{}", message);
        }
    }
}

#[test]
fn a_wrong_operation_is_refused_with_its_index_and_line() {
    for (fields, problem) in [
        (r#""op":"put","key":"a","vaule":"1""#, "column 33: unknown field `vaule`"),
        (r#""op":"put","key":"a","value":"1","value":"2""#, "duplicate field `value`"),
        (r#""op":"put","key":"a","value":null,"value":"2""#, "duplicate field `value`"),
        (r#""op":"put","key":"a","value":null"#, "a put needs a `value`"),
        (r#""op":"put","key":"a","value":1"#, "expected a string in quotes"),
        (r#""op":"put","key":"a","value":{"n":"1"}"#, "write it as a string"),
        (r#""op":"put","key":"a","value":{"hex":"00","hex":"01"}"#, "must be {\"hex\""),
        (r#""op":"put","key":{"hex":"0"},"value":"""#, "is not hex"),
        (r#""op":"put","key":"a","value":"1","absent":true"#, "a put has no condition"),
        (r#""op":"delete","key":"a","version":"1.0""#, "a delete has no condition"),
        (r#""op":"delete","key":"a","value":"1""#, "a delete has no `value`"),
        (r#""op":"delete","key":"""#, "the key has 0 bytes"),
        (r#""op":"delete","key":"a","namespace":"A""#, "a namespace has"),
        (r#""op":"delete","key":"a","amount":"1""#, "`delete` has no field `amount`"),
        (r#""op":"transfer","asset":"E","to":"b","amount":12.50"#, "a string in quotes"),
        (r#""op":"transfer","asset":"E","amount":"1""#, "needs the field `to`"),
        (r#""op":"issue","asset":"E","to":"b","amount":1,"from":"a""#, "has no field `from`"),
        (r#""op":"open","asset":"E","key":"a""#, "only a hand-over has a `key`"),
        (r#""op":"delete""#, "missing field `key`"),
        (r#""op":"require","key":"a""#, "exactly one of"),
        (r#""op":"require","key":"a","present":true,"value":"1""#, "exactly one of"),
        (r#""op":"require","key":"a","absent":false"#, "can only be true"),
        (r#""op":"require","key":"a","version":12.10"#, "a version in quotes"),
        (r#""op":"require","key":"a","version":"12""#, "HEIGHT.POSITION"),
        (r#""op":"\u001b[2J","key":"a""#, "unknown op `\\u{1b}[2J`"),
        (r#""op":"delete","key":"a","#, "invalid JSON: trailing comma"),
    ] {
        let message = parse(format!("[{{\"op\":\"delete\",\"key\":\"x\"}},\n    {{{fields}}}]")).unwrap_err();
        assert!(message.starts_with("operation 1, line 2, column "), "{message}");
        assert!(message.contains(problem), "{fields}: {message}");
    }
}

#[test]
fn a_file_that_is_not_one_list_of_objects_is_refused() {
    let deletes = |count| json!(vec![json!({"op": "delete", "key": "a"}); count]).to_string();
    assert_eq!(parse(deletes(1024)).unwrap().len(), 1024);
    for (bytes, problem) in [
        (deletes(1025).as_bytes(), "at most 1024 operations"),
        (deletes(1).repeat(2).as_bytes(), "line 1, column 28: invalid JSON: trailing"),
        (b" \n", "is empty"),
        (b"// note\n[]", "JSON has no comments"),
        (b"```json\n[]", "Markdown code fence"),
        (b"[{'op': 'put'}]", "straight double quotes"),
        (b"[]", "no operations"),
        (br#"{"op":"delete","key":"a"}"#, "expected a list of operations"),
        (br#"[["delete","a",null,null,null,null,null]]"#, "expected an object"),
        (b"[\n{\"op\":\"delete\",\"key\":\"\xe9\"}]", "line 2 is not UTF-8"),
        (b"\xff\xfe[\0\x00\xd8]\0", "neither UTF-8 nor UTF-16"),
    ] {
        let message = parse(bytes).unwrap_err();
        assert!(message.contains(problem), "{problem}: {message}");
    }
}
