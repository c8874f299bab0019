//! What protocol level 6 adds to the language: functions, their charges, and smaller patterns.

use quipu_ledger::cel::{Budget, Value};

use super::{all_give, cases, level_of, outcome, run, run_with};

#[test]
fn hashes_and_ascii_cases() {
    all_give(
        "true",
        r"
        sha256('abc') == 'ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad'
        sha256(b'') == 'e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855'
        sha256('é') == sha256(b'\xc3\xa9'); '@AZ[aÉ\u212a'.lowerAscii() == '@az[aÉ\u212a'
        '`az{Aéß'.upperAscii() == '`AZ{Aéß'; ''.lowerAscii() == ''
    ",
    );
    all_give("error", "sha256(1); sha256(null); sha256(['a']); b'A'.lowerAscii(); 1.upperAscii()");
}

#[test]
fn a_sum_adds_from_the_left() {
    let with_max = |table: &str| table.replace('M', &i64::MAX.to_string());
    let sums = "
        [].sum() == 0; type([].sum()) == int; [1, 2, -4].sum() == -1; type([1, decimal(1)].sum()) == decimal
        [decimal('0.1'), 1, decimal('0.2')].sum() == decimal('1.3'); [-1, M, 1].sum() == M; [decimal(0), M, 1].sum() > M
    ";
    all_give("true", &with_max(sums));
    let errors = "[M, 1, -1].sum(); [decimal('1e38')].sum(); ['a'].sum(); [[1]].sum(); [true].sum(); {1: 1}.sum()";
    all_give("error", &with_max(errors));
}

#[test]
fn distinct_keeps_the_first_of_equal_elements_in_their_order() {
    assert_eq!(
        outcome("['b', decimal(2), 1, true, 2, b'b', 'a', decimal('1.0'), 'b', true, b'b'].distinct()"),
        "['b', decimal('2'), 1, true, b'b', 'a']"
    );
    // Even an unstable sort keeps the order in a short list.
    let ints = format!("{:?}", Vec::from_iter((0..100).map(|at| at * 37 % 100)));
    assert_eq!(outcome(&format!("({ints} + {ints}.map(n, decimal(n))).distinct()")), ints);
    all_give("[]", "[].distinct()");
    all_give("error", "[null].distinct(); [1, []].distinct(); [{}].distinct(); [int].distinct(); 'a'.distinct()");
}

#[test]
fn each_function_has_one_form() {
    all_give(
        "unsupported",
        "
        'a'.sha256(); sha256(); sum([]); [].sum(0); distinct([]); lowerAscii('a'); upperAscii('a'); changes('a')
        'a'.changes('b'); paid('a', 'b', 'c'); 'a'.paid('b', {}, 'c')
    ",
    );
    all_give("error", "changes('a', ''); paid('a', 'b', {'owner': 'c', 'label': null}, 'd')");
}

#[test]
fn each_function_costs_what_the_format_says() {
    // `s` has 47 bytes and weighs 3, `l` weighs 5, and `n` 5 with four elements.
    let json = |text: &str| Value::from_json(text.as_bytes()).unwrap();
    let bindings = [("s", "a".repeat(47).into()), ("l", json("[1,2,[3]]")), ("n", json("[1,2,2,4]"))];
    let table = "
        48 sha256(s); 35 sha256(b'abc'); 7 sha256(l); 5 s.lowerAscii(); 5 s.upperAscii(); 12 n.sum(); 12 l.sum(); 5 s.sum()
        22 n.distinct(); 17 l.distinct(); 4 [].distinct(); 9 [1].distinct(); 5 s.distinct(); 11 changes(s, l)
        19 paid(s, s, l, s)
    ";
    for (steps, source) in cases(table).map(|case| case.split_once(' ').unwrap()) {
        let steps = steps.parse().unwrap();
        let run = |limit| run_with(source, &bindings, Budget::at_level_6(limit));
        assert_eq!(run(1000).1, steps, "{source}");
        assert_ne!(run(steps).0, "budget", "{source}");
        assert_eq!(run(steps - 1).0, "budget", "{source}");
    }
}

#[test]
fn patterns_are_smaller() {
    let table = r"
        15 ^[a-z_]{2,8}(x|y)*$; 9 a{9}; 9 .{9,}; 9 \d{0,9}; 27 (a){9}; 27 (?:a){9}; 6 a*b+c?; 5 abcde{0}; 9 é{9}
        9 [^a-z\d_é]{9}; 18 [aéé]{9}; 27 [a-éö-ü😀]{9}; 40 ([ab]{8}){4}; 1024 [äöüß]{256}
    ";
    for (size, pattern) in cases(table).map(|case| case.split_once(' ').unwrap()) {
        // A search in seven bytes costs the size.
        let (_, steps) = run_with(&format!("'7 bytes'.matches(r'{pattern}')"), &[], Budget::at_level_6(2000));
        assert_eq!((steps - 3).to_string(), size, "{pattern}");
    }
}

#[test]
fn a_uuid_costs_175_steps_instead_of_619() {
    let source =
        "id.matches('^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$')".replace("a-f", "a-fA-F");
    let bindings = [("id", "123e4567-e89b-12d3-a456-426614174000".into())];
    let nodes = 3;
    assert_eq!(run(&source, &bindings, 1000), ("true".into(), nodes + 619));
    assert_eq!(run_with(&source, &bindings, Budget::at_level_6(1000)), ("true".into(), nodes + 175));
}

#[test]
fn a_large_class_can_repeat_140_times() {
    let source = |length| format!("'{}'.matches('^[A-Za-z0-9 .,:/()+?-]{{1,140}}$')", "a".repeat(length));
    assert_eq!([0, 1, 140, 141].map(|length| outcome(&source(length))), ["false", "true", "true", "false"]);
    assert_eq!(level_of(&source(1)), Some(6));
}

#[test]
fn the_level_follows_from_the_syntax_tree() {
    let old = r"
        new.memo; new.sum; 'sha256(memo)'; [1].all(memo, memo); [1].all(paid, paid); true // memo; key.matches('[(?:]')
        key.matches(r'\(?:'); key.matches('[abc]{256}')
    ";
    let new = "
        true || memo; memo.all(memo, memo); [1].all(memo, memo) && memo; has(memo.a); sha256(key); new.sum(); new.distinct()
        key.lowerAscii(); key.upperAscii(); changes('', ''); paid(1, 2, 3, 4); key.matches('(?:){0}')
        key.matches('^[abc]{256}')
    ";
    for (level, table) in [(5, old), (6, new)] {
        cases(table).for_each(|check| assert_eq!(level_of(check), Some(level), "{check}"));
    }
}
