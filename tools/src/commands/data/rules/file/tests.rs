use proptest::prelude::*;
use proptest::sample::Index;

use super::super::test::run_tests;
use super::*;
use crate::output::rules::{bypass_warnings, to_toml};

const EXAMPLE: &str = include_str!("../../../../../data/trade-rules.toml");
const RULE: &str = "[rule.r]\ncheck = 'true'\nmessage = 'm'\n";

fn parse(text: impl AsRef<[u8]>) -> Result<RuleFile, String> {
    RuleFile::parse(text.as_ref(), &Namespace::new("trade").unwrap())
}

/// Asserts that `check` is evaluated for a test with these fields, and holds.
#[track_caller]
fn assert_holds(check: &str, fields: &str) {
    let rules = format!("[rule.z]\ncheck = '''{check} '''\nmessage = 'm'\n[rule.a]\ncheck = 'false'\nmessage = 'm'");
    let results = run_tests(&parse(format!("{rules}\n[[test]]\nname = 't'\nexpect = 'a'\n{fields}")).unwrap());
    assert!(results[0].ok, "{}", results[0].text);
}

#[test]
fn every_encoding_and_line_ending_gives_the_same_rules() {
    let windows = format!("\u{feff}{}", EXAMPLE.replace('\n', "\r\n"));
    let utf16 = |order: fn(u16) -> [u8; 2]| Vec::from_iter(windows.encode_utf16().flat_map(order));
    let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
    for bytes in [windows.as_bytes(), &little, &little[2..], &big] {
        assert_eq!(parse(bytes).unwrap().rules.list(), parse(EXAMPLE).unwrap().rules.list());
    }
}

#[test]
fn the_caret_is_under_the_mistake_in_every_kind_of_string() {
    for (check, line) in [
        (r#""1 == nwe""#, 2),
        (r#"'"\\é" == nwe'"#, 2),
        (r#""\"\u00e9\U0001F600\x41\\n\"\t==\n nwe""#, 2),
        ("'''\ntrue &&\n\tnwe'''", 4),
        ("\"\"\"true && \\\n\n   nwe\"\"\"", 4),
    ] {
        let error = parse(RULE.replace("'true'", check)).err().unwrap();
        let lines = Vec::from_iter(error.lines());
        assert!(
            error.starts_with(&format!("{line}:")) && error.contains("rule 'r'"),
            "{error}"
        );
        let marked = String::from_iter(lines[1].chars().skip(lines[2].find('^').unwrap()));
        assert!(marked.starts_with("nwe"), "{error}");
    }
}

#[test]
fn mistakes_are_refused_with_their_place() {
    let test = "[[test]]\nname = 't'\nexpect = 'pass'\nkey = 'k'\n";
    for (rest, expected) in [
        ("prefx = 'a'", "4:1: unknown field 'prefx'"),
        ("on = ['put']", "4:7: expected \"create\""),
        ("on = []", "1:7: rule 'r'"),
        ("prefix = \"\\d\"", "double the backslash"),
        ("[rules.s]", "4:2: unknown field 'rules'"),
        ("[rule.r]", "4:7: invalid TOML: duplicate"),
        ("[rule.s]\ncheck = 'true'", "4:1: the field `message` is missing"),
        ("[[test]]\nexpect = 'fail'", "5:10: expected \"pass\""),
        ("TESTsender.role = ['a']", "8:8: unknown field 'role'"),
        ("TESTtime = 2027-01-31T12:00:00", "8:8: expected a time"),
        ("TESTnew = [nan]", "8:8: JSON has no"),
        (
            "TESTold = 1\nstate = [{ key = 'k', value = 2 }]",
            "9:10: the test already",
        ),
        ("TESTnew = 1\npayment = {}", "8:7: a test with `payment`"),
        ("TESTpayment.from = 'ann'", "8:16: expected member:NAME"),
        ("TESTpayment.deadline = 1", "8:9: unknown field 'deadline'"),
    ] {
        let error = parse(RULE.to_owned() + &rest.replace("TEST", test)).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
    assert!(parse("# empty").err().unwrap().contains("has no [rule.NAME]"));
    for deep in ["[".repeat(100_000), format!("{{ {}a = 1 }}", "a.".repeat(100_000))] {
        assert!(parse(format!("{RULE}{test}new = {deep}")).is_err());
    }
}

#[test]
fn rules_see_the_values_of_a_test_exactly() {
    let old = r#"old = '{"a": [1000.00000000000000000001, 255, true], "d": "2027-01-31"}'"#;
    let new = "[test.new]\na = [+1_000.00000000000000000001, 0xff, true]\nd = 2027-01-31";
    assert_holds("op == 'update' && old == new", &format!("key = 'k'\n{old}\n{new}"));
    assert_holds("op == 'create' && new_raw == b'no json'", "key = 'k'\nnew = 'no json'");
    assert_holds(
        "op == 'delete' && time == 1500",
        "key.hex = 'ff'\ntime = 1970-01-01T01:00:01.5+01:00",
    );
    assert_holds(
        "sender == {'member': 'm', 'organisation': 'o', 'roles': ['a', 'b']}",
        "key = 'k'\nsender = { member = 'm', organisation = 'o', roles = ['b', 'a', 'b'] }",
    );
    assert_holds(
        "[get('trade', 'a'), get('other', 'a'), get('other', 'b')] == [1, 2, null]",
        "key = 'k'\nstate = [{ key = 'a', value = 1 }, { namespace = 'other', key = 'a', value = 2 }]",
    );
}

#[test]
fn rules_see_every_kind_of_payment() {
    let paid = "from = 'member:a'\nto = 'organisation:b/c'\namount = 5";
    let seen = "[new.from.owner, new.to.owner, new.to.label, new.amount] == ['member:a', 'organisation:b', 'c', 5]";
    for (actions, fields, check) in [
        ("transfer post refund", paid, seen),
        ("hold", &format!("{paid}\ndeadline = 7"), "new.deadline == 7"),
        (
            "define open close nominate takeover",
            "account = 'member:a'",
            "new.account.owner == 'member:a'",
        ),
    ] {
        for action in actions.split(' ') {
            assert_holds(
                &format!("key == 'id' && new.asset == 'EUR' && new.action == '{action}' && {check}"),
                &format!("key = 'id'\n[test.payment]\nasset = 'EUR'\naction = '{action}'\n{fields}"),
            );
        }
    }
}

#[test]
fn only_a_rule_on_deletes_of_all_its_keys_protects_a_rule_on_updates() {
    for (prefix, warnings) in [("", 0), ("a/", 0), ("a/b", 1), ("b/", 1)] {
        let other = RULE.replace("rule.r", "rule.s");
        let file = parse(format!(
            "{RULE}on = ['update']\nprefix = 'a/'\n{other}on = ['delete']\nprefix = '{prefix}'"
        ));
        assert_eq!(bypass_warnings(file.unwrap().rules.list()).len(), warnings, "{prefix}");
    }
}

fn is_safe(text: &str) -> bool {
    !text.contains(|character: char| character.is_control() && character != '\n' || character == '\u{202e}')
}

proptest! {
    #[test]
    fn shown_rules_are_safe_to_print_and_read_back(
        rules in prop::collection::vec((any::<Vec<u8>>(), 1..8_u8, "[\n\r\t ]{0,2}true //[^\n\r]{0,9}\n?", "(?s).{1,20}"), 0..4),
    ) {
        let rule = |((prefix, on, check, message), name): (_, &str)| NamedRule { name: name.into(), prefix, on, check, message };
        let list = RuleList(rules.into_iter().zip(["z", "1", "a-_"]).map(rule).collect());
        let shown = to_toml(&list);
        prop_assert!(is_safe(&shown));
        prop_assert_eq!(parse(shown).map(|file| file.rules.list().clone()), Ok(list));
    }

    #[test]
    fn a_damaged_file_is_run_or_refused_in_safe_words(at: Index, junk in "(?s).{1,4}") {
        let mut text = format!("{EXAMPLE}[[test]]\nname = 't'\nkey = 'invoice/'\nnew.maker = 'a'\nexpect = 'pass'");
        text.insert_str(at.index(text.len()), &junk);
        let said = parse(text).map(|file| run_tests(&file).into_iter().map(|test| test.text).collect());
        prop_assert!(is_safe(&said.unwrap_or_else(|error| error)));
    }
}
