//! The commands that need no network.

use std::fs::File;

use serde_json::json;

use super::{PARENT_RULE, assert_has};
use crate::run::network::Network;
use crate::run::said;

#[test]
fn eval_prints_typed_values_and_tells_its_failures_apart() {
    let dir = Network::none();
    let typed = |kind: &str, value: &str| json!({"type": kind, "value": value});
    assert_eq!(dir.ok("rules eval -7"), typed("int", "-7"));
    assert_eq!(dir.ok("rules eval --x --bind x=12.50"), typed("decimal", "12.5"));
    assert_eq!(
        dir.ok(r"rules eval --bind n=null {'a':[n,b'\xff'],true:type(n)}"),
        json!({"type": "map", "value": [
            {"key": {"type": "bool", "value": true}, "value": typed("type", "null_type")},
            {"key": typed("string", "a"), "value": {"type": "list", "value": [{"type": "null", "value": null}, typed("bytes", "ff")]}},
        ]})
    );
    for (arguments, code) in [
        ("1.5", "unsupported"),
        ("1 --bind a.b=1", "unsupported"),
        ("unsupported", "evaluation_error"),
        ("get('a','b')", "evaluation_error"),
    ] {
        let output = dir.run(&format!("rules eval {arguments}")).expect(1);
        assert_eq!(output.error().0, code);
        assert!(output.error().1.starts_with(&format!("{}: ", code.replace('_', " "))));
        assert_eq!(output.err.contains("unsupported"), code == "unsupported");
    }
    dir.run("rules eval x --bind x=text").expect(2);
    for (length, code) in [(4096, 0), (4097, 1), (10_000, 1)] {
        dir.write("input", format!("{:>length$}\n", 1));
        said(dir.command(&["rules", "eval", "-"]).stdin(File::open(dir.path("input")).unwrap())).expect(code);
    }
}

#[test]
fn a_failing_test_or_an_invalid_file_stops_test_and_set() {
    let dir = Network::none();
    let test = |new, expect| format!("[[test]]\nname = 't'\nkey = 'k'\nnew = {new}\nexpect = '{expect}'\n");
    let tests = [test("{}", "pass"), test("{}", "parent"), test("{ parent = 'lost' }", "pass")];
    dir.write("rules.toml", PARENT_RULE.to_owned() + &tests.concat());
    let out = dir.run_text("rules test rules.toml").expect(1).out;
    assert_has(&out, "FAILED  t (line 9): expected parent, but the write passes");
    assert_has(&out, "FAILED  t (line 14): expected pass, but rule 'parent' refuses");
    assert_has(&out, "get('default', new.parent)  =>  null");
    assert_has(&out, "1 rule; 1 test passed, 2 failed");
    dir.write("other.toml", format!("{PARENT_RULE}prefix = 'other'\n{}", tests[0]));
    let output = dir.run_text("rules test other.toml").expect(0);
    assert_has(&output.out, "no rule matches");
    assert_has(&output.err, "no test expects a refusal by rule 'parent'");
    let set = "rules set rules.toml --namespace default";
    assert_eq!(dir.run(set).expect(1).error().0, "tests_failed");

    dir.write("rules.toml", PARENT_RULE.replace("op ==", "opp =="));
    assert_has(&dir.run_text(set).expect(1).err, "rules.toml:2:10: rule 'parent'");
    for (length, code) in [(1 << 20, 0), ((1 << 20) + 1, 1)] {
        dir.write("rules.toml", "[rule]".to_owned() + &"#".repeat(length - 6));
        dir.run("rules test rules.toml").expect(code);
    }
}
