//! Each limit at its bound and one above it, and inputs that aim at the stack or the budget.

use quipu_ledger::cel::{Budget, Decimal, Value};

use super::{all_give, cases, level_of, outcome, run};

fn nest(open: &str, core: &str, close: &str, times: usize) -> String {
    [&open.repeat(times), core, &close.repeat(times)].concat()
}

/// Runs `test` with a quarter of the stack that a thread has by default.
fn on_small_stack(test: fn()) {
    std::thread::Builder::new().stack_size(512 << 10).spawn(test).unwrap().join().unwrap();
}

#[track_caller]
fn bound(limit: usize, beyond: &str, source: impl Fn(usize) -> String) {
    assert_eq!(outcome(&source(limit)), "true", "{}", source(limit));
    assert_eq!(outcome(&source(limit + 1)), beyond, "{}", source(limit + 1));
}

#[test]
fn a_source_has_at_most_4096_bytes() {
    bound(4096, "unsupported", |bytes| format!("true //{}é", " ".repeat(bytes - 9)));
}

#[test]
fn a_tree_is_at_most_64_deep_in_every_shape() {
    on_small_stack(|| {
        let shapes = "(@); [@]; {1:@}; {@:1}; !@; -@; dyn(@); l[@]; @[0]; @.a; @.size(); @+l; @||l; false?1:@
            l.all(x,@); l.map(x,@); @.filter(x,true); sha256(@); @.sum(); @.distinct(); changes(l,@); paid(l,l,l,@)";
        let bindings = [("l", Value::List(vec![Value::Int(0)]))];
        for (open, close) in cases(shapes).map(|shape| shape.split_once('@').unwrap()) {
            let compiles = |times| run(&nest(open, "l", close, times), &bindings, 100_000).0 != "unsupported";
            assert_eq!(
                [63, 64, 4095 / (open.len() + close.len())].map(compiles),
                [true, false, false],
                "{open}{close}"
            );
        }
        bound(62, "unsupported", |times| nest("(", "true", ")", times) + "||true");
        all_give("unsupported", &"1||1&&1<1+1*-(".repeat(290));
        all_give("unsupported", &"(".repeat(4096));
    });
}

#[test]
fn a_value_is_at_most_64_deep() {
    on_small_stack(|| {
        let list = |depth| (0..depth).fold(Value::Null, |inner, _| Value::List(vec![inner]));
        for (source, limit) in [("v", 64), ("v + v", 64), ("[v]", 63), ("{1: v}", 63), ("[1].map(x, v)", 63)] {
            let source = nest("[1].all(x,", &format!("{source} == {source}"), ")", 60);
            let outcomes = [limit, limit + 1].map(|depth| run(&source, &[("v", list(depth))], 10_000).0);
            assert_eq!(outcomes, ["true", "error"], "{source}");
        }
    });
}

#[test]
fn json_is_at_most_32_deep_and_16_mib_long() {
    on_small_stack(|| {
        for (open, close) in [("[", "]"), ("{\"a\":", "}")] {
            let valid = |depth| Value::from_json(nest(open, "0", close, depth).as_bytes()).is_ok();
            assert_eq!([32, 33, 100_000].map(valid), [true, false, false]);
        }
    });
    let valid = |bytes: usize| Value::from_json(nest(" ", "0", "", bytes - 1).as_bytes()).is_ok();
    assert_eq!([16 << 20, (16 << 20) + 1].map(valid), [true, false]);
}

#[test]
fn an_int_has_64_bits() {
    let max = usize::try_from(i64::MAX).unwrap();
    for (sign, limit) in [("", max), ("-", max + 1)] {
        bound(limit, "unsupported", |n| format!("{sign}{n} != 0"));
        bound(limit, "error", |n| format!("int('{sign}{n}') != 0"));
        bound(limit, "error", |n| format!("int(decimal('{sign}{n}.9')) != 0"));
        bound(limit, "error", |n| format!("{sign}{} + {sign}1 != 0", n - 1));
    }
    all_give("error", &"-M; M - 1; M * -1; M / -1; M % -1".replace('M', &i64::MIN.to_string()));
}

#[test]
fn a_decimal_has_38_digits_and_an_exponent_within_400() {
    bound(38, "error", |n| format!("decimal('0.{0}{1}{0}') > 0", "0".repeat(50), "9".repeat(n)));
    bound(400, "error", |n| format!("decimal('1e-{n}') > 0"));
    bound(400, "error", |n| format!("decimal('1{}') > 0", "0".repeat(n)));
    bound(399, "error", |n| format!("decimal('2e{n}') * 5 > 0"));
    bound(201, "error", |n| format!("decimal('2e-{n}') * decimal('5e-200') > 0"));
    // The digits count before the result is shortened.
    bound(37, "error", |n| format!("decimal('1e{n}') - 1 > 0"));
    bound(37, "error", |n| format!("decimal('{}') + 1 > 0", "9".repeat(n)));
    bound(37, "error", |n| format!("decimal('{}') * 2 > 0", "5".repeat(n)));
    let fits = |above| Decimal::from_u128(10_u128.pow(38) + above).is_some();
    assert_eq!([0, 1].map(fits), [true, false]);
}

#[test]
fn a_pattern_has_limits_on_size_counts_and_groups() {
    on_small_stack(|| {
        let search = |pattern: String| format!("type('a'.matches('{pattern}')) == bool");
        for unit in ["a", "|", "^", "()"] {
            bound(1024, "unsupported", |n| search(unit.repeat(n)));
        }
        bound(1024, "unsupported", |n| search(format!("[^a{}]", "é".repeat(n))));
        bound(256, "unsupported", |n| search("a{256}".repeat(3) + &"a{0}".repeat(n)));
        // These exceed only the size of level 5.
        let levels = |n, pattern: fn(usize) -> String| [n, n + 1].map(|n| level_of(&search(pattern(n))));
        assert_eq!(levels(1024, |n| format!("[^{}]", "a-b".repeat(n))), [Some(5), Some(6)]);
        assert_eq!(levels(512, |n| "a{0}".repeat(n)), [Some(5), Some(6)]);
        bound(32, "unsupported", |n| search(format!("((){{15}}){{{n},}}")));
        bound(256, "unsupported", |n| format!("'{}'.matches('^a{{{n}}}$')", "a".repeat(n)));
        bound(256, "unsupported", |n| search(format!("a{{0,{n}}}")));
        bound(32, "unsupported", |n| nest("dyn(", &format!("'a'.matches('a|{}')", nest("(b|", "c", ")+", n)), ")", 62));
        all_give("unsupported", &search("(".repeat(4000)));
    });
}

#[test]
fn exponential_work_ends_with_the_budget() {
    for source in [
        nest("[1, 2].all(x, ", "true", ")", 60),
        nest("[1, 2].exists(x, ", "1 / 0", ")", 60),
        nest("", "['a']", ".map(x, x + x)", 60),
        nest("", "[1]", ".map(x, [x, x])", 60),
    ] {
        assert_eq!(run(&format!("{source} || true"), &[], 50_000), ("budget".into(), 50_000));
    }
    all_give("false", &format!("'{}'.matches('^((a*)*|a+)*b')", "a".repeat(4000)));
    assert_eq!([1 << 26, (1 << 26) + 1].map(|steps| Budget::new(steps).limit()), [1 << 26; 2]);
}
