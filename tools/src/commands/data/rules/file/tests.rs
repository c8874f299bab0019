use proptest::prelude::*;
use proptest::sample::Index;

use super::super::test::run_tests;
use super::*;
use crate::output::rules::bypass_warnings;

const EXAMPLE: &str = include_str!("../../../../../data/trade-rules.toml");
const DEFAULT_ON: &str = "create update delete";
const RULE: &str = "[rule.r]\ncheck = 'true'\nmessage = 'm'\n";

fn parse(text: impl AsRef<[u8]>) -> Result<RuleFile, String> {
    RuleFile::parse(text.as_ref(), &Namespace::new("trade").unwrap())
}

/// Asserts that `check` is evaluated for a test with these fields, and holds.
#[track_caller]
fn assert_holds(check: &str, fields: &str) {
    assert_holds_on(DEFAULT_ON, check, fields);
}

/// A rule as an inline table.
fn inline(name: &str, on: &str, check: &str) -> String {
    let on = Vec::from_iter(on.split(' '));
    format!("rule.{name} = {{ on = {on:?}, message = 'm', check = '''\n{check} ''' }}\n")
}

#[track_caller]
fn assert_holds_on(on: &str, check: &str, fields: &str) {
    let rules = inline("z", on, check) + &inline("a", on, "false");
    let results =
        run_tests(&parse(format!("{rules}\n[[test]]\nname = 't'\nexpect = 'a'\n{fields}")).unwrap(), Level::HIGHEST);
    assert!(results[0].ok, "{}", results[0].text);
}

/// The demo sets these rules, and would print their warnings.
#[test]
fn the_example_passes_its_tests_and_draws_no_warning() {
    let example = parse(EXAMPLE).unwrap();
    assert_eq!(example.warnings(None, Level::HIGHEST), Vec::<String>::new());
    for result in run_tests(&example, Level::HIGHEST) {
        assert!(result.ok, "{}", result.text);
    }
}

#[test]
fn every_encoding_and_line_ending_gives_the_same_rules() {
    let windows = format!("\u{feff}{}", EXAMPLE.replace('\n', "\r\n"));
    let utf16 = |order: fn(u16) -> [u8; 2]| Vec::from_iter(windows.encode_utf16().flat_map(order));
    let little = utf16(u16::to_le_bytes);
    let big = utf16(u16::to_be_bytes);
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
        assert!(error.starts_with(&format!("{line}:")) && error.contains("rule 'r'"), "{error}");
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
        ("TESTold = 1\nstate = [{ key = 'k', value = 2 }]", "9:10: the test already"),
        ("TESTnew = 1\npayment = {}", "8:7: a test with `payment`"),
        ("on = ['transaction', 'create']", "no other value of `on`"),
        ("TESTwrites = []", "7:7: a test with `writes` has no `key`"),
        ("[[test]]\nexpect = 'pass'\nwrites = []", "6:10: a test has 1 to"),
        ("TESTold_owner = 'member:a'", "the field `owner` is missing"),
        ("TESTowner = 'member:a/b'", "8:9: expected member:NAME"),
        ("TESTowner = 'member:a'\nnew = 1", "9:7: a test with `owner`"),
        (
            "[[test]]\nexpect = 'pass'\nwrites = [{ key = 'k' }, { payment = { action = 'nominate', asset = 'A' } }]",
            "6:26: a namespace with payments has no other writes",
        ),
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
    assert_holds("op == 'delete' && time == 1500", "key.hex = 'ff'\ntime = 1970-01-01T01:00:01.5+01:00");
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
        ("define open close nominate takeover", "account = 'member:a'", "new.account.owner == 'member:a'"),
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
        let file = parse(format!("{RULE}on = ['update']\nprefix = 'a/'\n{other}on = ['delete']\nprefix = '{prefix}'"));
        assert_eq!(bypass_warnings(file.unwrap().rules.list()).len(), warnings, "{prefix}");
    }
}

#[test]
fn rules_see_the_memo_owners_allowances_and_references_of_a_test() {
    assert_holds("memo == 'Invoice 17'", "key = 'k'\nmemo = 'Invoice 17'");
    let claim = "key = 'k'\nowner = 'member:a'";
    assert_holds_on("claim", "[key, old, new.owner] == ['k', null, 'member:a']", claim);
    assert_holds_on("hand-over", "old.owner == 'organisation:b'", &format!("{claim}\nold_owner = 'organisation:b'"));
    let paid = "[test.payment]\nasset = 'EUR'\nfrom = 'member:a'\nto = 'member:b'\namount = 5";
    for (action, field) in [("post", "hold"), ("refund", "original"), ("transfer", "spender")] {
        assert_holds(
            &format!("new.{field} == 'member:c'"),
            &format!("{paid}\naction = '{action}'\n{field} = 'member:c'"),
        );
    }
    assert_holds_on(
        "allow",
        "[new.account.owner, new.spender, new.limit, new.deadline] == ['member:a', 'member:b', 5, 7]",
        "payment = { action = 'allow', asset = 'EUR', account = 'member:a', spender = 'member:b', limit = 5, deadline = 7 }",
    );
}

#[test]
fn rules_see_all_writes_of_a_test() {
    let paid = "paid('cash', 'EUR', {'owner': 'member:b', 'label': null}, 'id')";
    assert_holds(&format!("{paid} == 0"), "key = 'k'");
    assert_holds_on(
        "transaction",
        &format!("{paid} == 5 && changes('trade', '').map(c, [c.old, c.new]) == [[null, 2], [1, null]]"),
        "writes = [{ key = 'b', old = 1 }, { key = 'a', owner = 'member:a' }, { key = 'a', new = 2 },
         { namespace = 'cash', key = 'id', payment = { asset = 'EUR', from = 'member:a', to = 'member:b', amount = 5 } }]",
    );
}

#[test]
fn likely_mistakes_get_one_warning_and_sound_rules_none() {
    let assets = Some(Policy::Assets);
    let owned = Some(Policy::Owned);
    let check = |policy, on, check: &str, expected: &str| {
        let found = parse(inline("r", on, check)).unwrap().rules.warnings(policy, Level::HIGHEST);
        assert_eq!(found.len(), usize::from(!expected.is_empty()), "{check}: {found:?}");
        assert!(found.concat().contains(expected) && is_safe(&found.concat()), "{found:?}");
    };
    for (source, expected) in [
        ("op != 'deleted' && 'deleted' != op", "`op` with 'deleted'"),
        ("op in ['create', 'put']", "`op` with 'put'"),
        ("'2030-01-01' > (time)", "`time` with '2030-01-01'"),
        ("has(sender.organization)", "unknown field 'organization' of `sender`"),
        ("sender['\\x1b'] == 1", "unknown field"),
        ("sender.member != 'member:bob'", "`sender.member` with"),
        ("sender.roles != 'clerk'", "it is a list"),
        ("'clerk' in sender.roles && sender.roles[0] == 'a' && time > 5", ""),
        ("new.to != 'bob' && new.all(op, op == 'x')", ""),
    ] {
        check(None, DEFAULT_ON, source, expected);
    }
    for (source, expected) in [
        ("new.to != 'member:bob'", "a map of owner, label"),
        ("new['to'].owner != 'bob'", "`new.to.owner` with 'bob'"),
        ("new.to.owner in {'member:bob/shop': 1}", "'member:bob/shop'"),
        ("'amont' in new", "unknown field 'amont'"),
        ("new.action != 'draw'", "with 'draw'"),
        ("new.action != 'allow'", "with 'allow'"),
        ("new.amount != '5'", "a number"),
        ("new.to.owner != 'member:bob' && new.to.label in [null, 'a']", ""),
        ("new.amount < 5 && new.hold == new.original", ""),
    ] {
        check(assets, DEFAULT_ON, source, expected);
    }
    check(assets, "allow", "new.limit < 5 && new.action == 'allow'", "");
    check(assets, "allow", "new.amount < 5", "unknown field 'amount'");
    check(assets, "update", "true", "on `update`, which never happens");
    check(None, "create update delete claim", "true", "on `claim`, which never");
    check(None, "transaction", "new.a == 1", "use `changes`");
    check(owned, "claim", "true", "no rule is on `hand-over`");
    check(owned, "hand-over", "true", "no rule is on `claim`");
    check(owned, "claim hand-over", "old == null || new.owner != 'bob'", "with 'bob'");
}

#[test]
fn warnings_follow_the_level() {
    let rules = |check| parse(inline("r", DEFAULT_ON, check)).unwrap().rules;
    let at_5 = |policy| rules("new.hold == 'a'").warnings(Some(policy), Level::RULES).concat();
    assert!(at_5(Policy::Assets).contains("until the chain is upgraded") && at_5(Policy::Owned).is_empty());
    for (check, count) in [
        ("size(new) == 5", 1),
        ("new == {}", 1),
        ("new.all(f, f != '')", 1),
        ("size(new) == size(memo)", 0),
        ("new != null && has(new.to) && size(new.to) == new[key]", 0),
    ] {
        assert_eq!(rules(check).upgrade_warnings().len(), count, "{check}");
    }
}

fn is_safe(text: &str) -> bool {
    !text.contains(|character: char| character.is_control() && character != '\n' || character == '\u{202e}')
}

proptest! {
    #[test]
    fn shown_rules_are_safe_to_print_and_read_back(
        rules in prop::collection::vec((any::<Vec<u8>>(), 1..=32_u8, "[\n\r\t ]{0,2}true //[^\n\r]{0,9}\n?", "(?s).{1,20}"), 0..4),
    ) {
        let rule = |((prefix, on, check, message), name): (_, &str)| NamedRule { name: name.into(), prefix, on, check, message };
        let list = RuleList(rules.into_iter().zip(["z", "1", "a-_"]).map(rule).collect());
        let shown = quipu_genesis::changes::rule_file(&list);
        prop_assert!(is_safe(&shown));
        prop_assert_eq!(parse(shown).map(|file| file.rules.list().clone()), Ok(list));
    }

    #[test]
    fn a_damaged_file_is_run_or_refused_in_safe_words(at: Index, junk in "(?s).{1,4}") {
        let mut text = format!("{EXAMPLE}[[test]]\nname = 't'\nkey = 'invoice/'\nnew.maker = 'a'\nexpect = 'pass'");
        text.insert_str(at.index(text.len()), &junk);
        let said = parse(text).map(|file| run_tests(&file, Level::HIGHEST).into_iter().map(|test| test.text).collect());
        prop_assert!(is_safe(&said.unwrap_or_else(|error| error)));
    }
}
