//! Tests of nested fields and key prefixes.

use quipu_ledger::limits::MAX_KEY_BYTES;

use super::{CLEAN, gives, refuses};

#[test]
fn a_path_selects_a_nested_key_or_value_in_every_json_format() {
    let record = r#"{"id":"outer","m":{"id":"K1"},"data":{"car":{"price":1.50}}}"#;
    let spread = record.replace('{', "{\n ");
    for text in [record.to_owned(), format!("[{record}]"), spread] {
        gives(&text, "--key m.id", &format!("K1={record}"), "");
        gives(&text, "--key m.id --value data.car", r#"K1={"price":1.50}"#, "");
        gives(&text, "--key data.car.price --value m.id", "1.50=K1", "");
    }
    gives(r#"{"m": { "id" : {"hex":"4b31"} }, "v":1}"#, "--key m.id --value v", "K1=1", "");
}

#[test]
fn a_name_with_a_dot_wins_over_a_path() {
    let options = "--key m.id --value v";
    gives(r#"{"m":{"id":"nested"},"m.id":"own","v":1}"#, options, "own=1", "");
    gives(r#"{"m":{"id":"nested"},"M.ID":"own","v":1}"#, options, "own=1", "the field 'M.ID' is used");
    gives("m,m.id,v\nx,own,1\n", options, "own=1", "");
    gives(r#"{"a":{"b":{"c.d":"short"}},"a.b":{"c.d":"long"},"v":1}"#, "--key a.b.c.d --value v", "long=1", "");
    refuses("id,m\nK1,\"{\"\"v\"\":1}\"\n", "--value m.v", "line 1 has no field 'm.v'; it has 'id', 'm'");
}

#[test]
fn an_unusable_nested_field_is_refused_with_its_line_and_path() {
    for (record, cause) in [
        (r#"{"id":2}"#, "has no field 'm.id'; it has 'id'"),
        (r#"{"m":{"ID":2}}"#, "has no field 'm.id'; it has 'm.ID'"),
        (r#"{"m":null}"#, "has no field 'm.id', because 'm' is not an object"),
        (r#"{"m":[{"id":2}]}"#, "has no field 'm.id', because 'm' is not an object"),
        (r#"{"m":{"id":null}}"#, "has a field 'm.id' that is neither text nor a number"),
        (r#"{"m":{"id":{"n":2}}}"#, "has a field 'm.id' that is neither text nor a number"),
        (r#"{"m":{"id":""}}"#, "has an empty key: the field 'm.id' is empty"),
        (r#"{"m":{"id":2,"id":3}}"#, "has the field 'm.id' twice"),
    ] {
        refuses([r#"{"m":{"id":1}}"#, record].join("\n"), "--key m.id", &format!("line 2 {cause}"));
    }
    refuses(r#"{"data":{"vin":1}}"#, "--key data.VIN", "it has 'data.vin'; nothing was sent; if an option names");
    refuses(r#"{"id":1,"m":{"v":null}}"#, "--value m.v", "line 1 has a field 'm.v' that is null");
}

#[test]
fn a_key_prefix_counts_towards_the_limit_and_hides_no_mistake() {
    let options = "--key-prefix p/ --value id";
    gives(CLEAN, options, "p/K1=K1 p/K2=K2", "");
    refuses(r#"{"id":""}"#, options, "line 1 has an empty key");
    gives(r#"{"id":" a"}"#, options, "p/ a= a", "white space around its key, which is kept");
    gives("id\n4.00638E+12\n", options, "p/4.00638E+12=4.00638E+12", "keys look rounded");
    let longest = "k".repeat(MAX_KEY_BYTES - 2);
    gives(format!("id\n{longest}\n"), options, &format!("p/{longest}={longest}"), "");
    refuses(format!("id\n{longest}k\n"), options, "line 2 has a field 'id' of 1023 bytes, or 1025 with --key-prefix");
}
