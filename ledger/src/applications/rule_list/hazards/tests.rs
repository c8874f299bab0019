use super::super::{RuleList, on_values};
use super::*;

/// The name, `on`, the prefix and the check of a rule.
type Row<'a> = [&'a str; 4];

const WARNING: bool = false;
const SERIOUS: bool = true;

fn compile(rows: &[Row<'_>]) -> CompiledRules {
    let rules = rows.iter().map(|&[name, on, prefix, check]| NamedRule {
        name: name.into(),
        prefix: prefix.into(),
        on: on_values().find(|(value, _)| *value == on).unwrap().1,
        check: check.into(),
        message: "No.".into(),
    });
    RuleList(rules.collect()).compile().unwrap()
}

/// Asserts the hazards of `own` in the namespace `b`, if `a` has the rules `first`, and only `gone` does not exist.
#[track_caller]
fn check(first: &[Row<'_>], own: &[Row<'_>], expected: &[(&str, bool)]) {
    let namespace = |name: &str| Namespace::new(name).unwrap();
    // The rules that are being replaced are no rivals.
    let installed = [(namespace("a"), compile(first)), (namespace("b"), compile(own))];
    let found = compile(own).hazards(&namespace("b"), &installed, &|name| name.as_str() != "gone");
    assert_eq!(found.len(), expected.len(), "{own:?}: {found:?}");
    for (hazard, (part, is_serious)) in found.iter().zip(expected) {
        assert!(hazard.text.contains(*part) && hazard.is_serious == *is_serious, "{own:?}: {found:?}");
    }
}

fn whole(check: &str) -> Row<'_> {
    ["r", "transaction", "", check]
}

fn each(check: &str) -> Row<'_> {
    ["r", "create", "", check]
}

#[test]
fn a_rule_that_watches_only_another_namespace_is_found() {
    let open = "passes a transaction that writes only 'b'";
    for source in [
        "sender.member == 'mint' || changes('a', '').map(c, c.new.amount).sum() == 0",
        "'mint' in sender.roles ? true : changes ( \"a\" , '').all(c, c.old == null)",
        "size(changes('a', '')) == paid('cash', 'EUR', {'owner': 'member:x', 'label': null}, 'id')",
    ] {
        check(&[], &[whole(source)], &[(open, WARNING)]);
        check(&[whole("size(changes('a', '')) < 9")], &[whole(source)], &[(open, SERIOUS)]);
    }
    check(&[], &[whole("size(changes('gone', '')) < 9")], &[("does not exist", WARNING), (open, SERIOUS)]);
}

#[test]
fn rules_on_two_namespaces_are_not_serious() {
    let balanced = [whole("size(changes('a', '')) == size(changes('b', ''))")];
    check(&balanced, &balanced, &[]);
    check(&[], &[whole("sender.member == 'x' || size(changes('a', '')) > 0")], &[]);
    check(&[], &[whole("size(changes(dyn('a'), '')) == 0")], &[]);
    let one_file = [whole("size(changes('a', '')) < 9"), ["s", "transaction", "", "size(changes('b', '')) < 9"]];
    check(&one_file, &one_file, &[("writes only 'b'", WARNING)]);
    let lookup = [each("get('a', 'frozen') == null && get('a', sender.member).active")];
    check(&lookup, &lookup, &[]);
    check(&[], &[each("raw('a', key) != null && raw('b.owner', key) != null")], &[]);
}

#[test]
fn a_read_that_means_its_own_namespace_is_found() {
    let bids = [["lots", "create", "lot/", "true"], ["bids", "create", "bid/", "get('a', 'lot/' + key).open"]];
    check(&[], &bids, &[("rule 'lots' checks", WARNING)]);
    check(&bids, &bids, &[("rule 'lots' checks", SERIOUS)]);
    for (source, severity) in [
        ("raw('a', 'lock/' + key) != b'1'", SERIOUS),
        ("null == raw('a', new.serial)", SERIOUS),
        ("raw('a', new.parent) != null", WARNING),
    ] {
        check(&[each(source)], &[each(source)], &[("also a rule of 'a'", severity)]);
    }
    check(&[], &[each("raw('gone', sender.member) == null")], &[("does not exist", SERIOUS)]);
}

#[test]
fn an_id_that_counts_twice_is_found() {
    let paid = |asset: &str, id: &str| format!("paid('cash', '{asset}', new.to, {id}) == new.price");
    let first = paid("EUR", "'a/' + key");
    let shared = [("one payment counts in both", SERIOUS)];
    for id in ["'a/' + key", "'a/2/' + key", "key"] {
        check(&[each(&first)], &[each(&paid("EUR", id))], &shared);
    }
    check(&[each(&first)], &[each(&paid("EUR", "'b/' + key"))], &[]);
    check(&[each(&first)], &[each(&paid("USD", "'a/' + key"))], &[]);

    let fee = |owner: &str| format!("paid('cash', 'EUR', {{'owner': '{owner}', 'label': null}}, 'fee') > 0");
    check(&[whole(&fee("member:x"))], &[whole(&fee("member:x"))], &[("counts in both", WARNING)]);
    check(&[whole(&fee("member:x"))], &[whole(&fee("member:y"))], &[]);
    check(&[], &[each(&fee("member:x"))], &[("counts for every write", WARNING)]);

    let delivered = [each("raw('deliveries', 'a/' + new.hold) != null")];
    check(&delivered, &delivered, &[("one record counts", SERIOUS)]);
    check(&delivered, &[each("raw('deliveries', 'b/' + new.hold) != null")], &[]);
}

#[test]
fn a_sender_who_may_be_a_spender_is_found() {
    let grant = ["grant", "allow", "", "true"];
    for source in [
        "!has(new.amount) || new.action == 'post' || new.amount < 9 || 'treasurer' in sender.roles",
        "new.action in ['transfer', 'hold'] ? new.amount <= get('limits', sender.member) : true",
    ] {
        check(&[], &[each(source)], &[]);
        check(&[], &[grant, each(source)], &[("in a draw", SERIOUS)]);
        check(&[], &[["grant", "allow", "", "new.limit < 9"], each(source)], &[("in a draw", WARNING)]);
    }
    for source in [
        "new.action != 'define' || sender.member == 'mint'",
        "!(new.action in ['open', 'close']) || sender.member == 'mint'",
        "has(new.account) ? sender.member == 'mint' : true",
        "new.amount < 9 || !has(new.spender) && 'treasurer' in sender.roles",
    ] {
        check(&[], &[grant, each(source)], &[]);
    }
}
