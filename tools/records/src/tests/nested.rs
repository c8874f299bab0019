//! Records in an array inside other objects.

use proptest::prelude::*;
use serde_json::json;

use super::{MAX_PIPE_BYTES, MAX_RECORD_BYTES, RECORDS, Read as _, gives, pipe, read, read_input, repeat};

const K1: &str = r#"{"id": "K1", "city": "Köln"}"#;
const K2: &str = r#"{"id": "K2", "city": "Oslo"}"#;

#[test]
fn the_records_come_from_the_named_array_of_each_document() {
    let decoy = r#""list": [{"id": "no"}], "note": "\"body\": {\\", "other": {"body": {"list": [{"id": "no"}]}}"#;
    gives(
        format!(r#"{{{decoy}, "body": {{"n": 1, "list": [{K1}, {K2}], "m": []}}, "z": null}}"#),
        "--records body.list",
        RECORDS,
        "",
    );
    let lines = format!("{{\"a.b\": [{K1}]}}\n{{\"a.b\": []}}\n{{\"a\\u002eb\": [{K2}]}}\n");
    gives(lines, "--records /a.b", RECORDS, "");
}

#[test]
fn a_document_that_could_hide_records_is_refused() {
    for (document, cause) in [
        (r#"{"body": {"lists": [K]}}"#, "no field 'body.list'"),
        (r#"{"body": {"list": [K]}} {}"#, "no field 'body'"),
        (r#"{"body": {"list": [K], "list": [K]}}"#, "'list' twice"),
        (r#"{"body": {"list": [K]}, "body": {"list": []}}"#, "'body' twice"),
        (r#"{"body": {"list": [K], "n": 1 "list": [K]}}"#, "'n' whose value is not JSON"),
        (r#"{"body": {"list": [K]} [K]}"#, "where a comma or '}'"),
        (r#"{"body": {"list": [K]}, "x": tru}"#, "'x' whose value is not JSON"),
        (r#"{"x": [1 2,,], "body": {"list": [K]}}"#, "'x' whose value is not JSON"),
        (r#"{"body": {"list": K}}"#, "not an array"),
        (r#"{"body": [K]}"#, "not an object"),
        (r#"{"body": {"list": [K]}"#, "never closed"),
        (r#"{"body": {"list": [K]}} [K]"#, "where a JSON object"),
    ] {
        let error = read(document.replace('K', K1), "--records body.list").err().unwrap();
        assert!(error.contains(cause), "{document}: {error}");
    }
}

#[test]
fn a_document_may_be_larger_than_a_record() {
    let rest = format!(r#"", "list": [{K1}]}}"#);
    let document = br#"{"note": ""#.chain(repeat(b'x').take(MAX_RECORD_BYTES as u64)).chain(std::io::Cursor::new(rest));
    assert_eq!(read_input(&pipe(document, MAX_PIPE_BYTES), "--records list").unwrap().entries.len(), 1);
}

proptest! {
    #[test]
    fn other_fields_change_nothing_and_a_truncated_document_is_refused(text in r#"[\[\]{}",:\\ a]{0,12}"#, cut in 1..60_usize) {
        let other = json!({&text: [text, {"list": text}]});
        let document = format!(r#"{{"a": {other}, "list": [{K1}, {K2}], "z": {}}}"#, json!(text));
        gives(&document, "--records list", RECORDS, "");
        prop_assert!(read(&document.as_bytes()[..document.len().saturating_sub(cut)], "--records list").is_err());
    }
}
