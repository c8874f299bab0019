//! What expressions mean and cost, as tables of cases.

use quipu_ledger::cel::{Budget, Program, Value, eval};

use super::{all_give, cases, outcome, run};

#[test]
fn literals_and_operators() {
    all_give(
        "true",
        r#"
        0xfF == 255; 010 == 10; - 4 == 0 - 4; --4 == 4; 5-4 == 1; 1in[1]; [1,] == [1]; {1: 2,} == {1: 2}
        '\a\b\t\n\v\f\r' == "\x07\X08\011\u000a\U0000000B\x0c\x0d"; '''a'b''' == "a'b"; R'\' == '\\'
        '\351' == 'é'; b'é' == b'\xc3\251'; Br'\n' == b'\\n'; {'if': true}.if; true // && false
        2 + 3 * 4 == 14; 9 - 4 - 3 == 2; -7 / 2 == -3; -7 % 2 == -1; true || false && false; 1 < 2 == true
        false ? 0 : false ? 1 : true; 'a' + 'b' + 'c' == 'abc'; b'a' + b'b' == b'ab'; [1] + [[]] == [1, []]
        false < true; 'Z' < 'a'; '\uffff' < '\U00010000'; b'a' < b'a\x00'; 2 <= 2; 2 >= 2; !(2 > 2)
        'é' != 'e\u0301'; 1 != true; 'a' != b'a'; [] != {}; null == null; [1] != [1, 2]; {1: 2} != {1: 3}
        {1: 2, 3: 4} == {3: 4, 1: 2}; {true: 'b', 1: 'i'}[1] == 'i'; !(null in {1: 2}); [1] in [2, [1]]
        has({'a': null}.a); !has(({'a': 1}.b)); type(null) == null_type; type(map) == type; int != decimal
    "#,
    );
    all_give(
        "error",
        "
        1 / 0; 1 % 0; 1 < 'a'; null < null; [1] < [2]; 'a' + 1; !1; !-1; -'a'; 1 ? 2 : 3; 'a' in 'a'; unbound
        [1][1]; [1][-1]; [1][false]; 'a'[0]; {}.a; has(null.a); {1: 1, 1: 1}; {b'a': 1}; {decimal(1): 1}; get('a', 'b')
    ",
    );
    all_give(
        "unsupported",
        r"
        1.5; .5; 1e3; 1u; 0X1; 0x; double; uint(1); timestamp; duration('1s'); A{b: 1}; a.?b; [?a]; .a; a.`b`; a.in; if
        f(1); size(); size(1, 2); size(1,); 'a'.int(); contains('a', 'a'); has(a); has(a[0]); [,]; !-a; -!a; 1 2; a = 1
        a ? b ? 1 : 2 : 3; a.map(x, x, x); a.all((x), x); a.all(if, 1); all(a, x); a.matches(b); a.matches(b'a')
        'a; '\d'; '\400'; '\x1'; '\ud800'; '\U00110000'; b'\u0041'; rb'a'; é; // nothing
    ",
    );
    assert_eq!(outcome("'a\nb'"), "unsupported");
    assert_eq!(outcome("// one\n\x0c'''a\r\nb'''"), r"'a\r\nb'");
}

#[test]
fn macros_and_absorbed_errors() {
    all_give(
        "true",
        "
        1 / 0 || true; !('a' && false); [0, 1].exists(x, 1 / x == 1); ![0, 2].all(x, 1 / x == 1); [].all(x, false)
        [1, 2].exists_one(x, x > 1); ![2, 2].exists_one(x, x > 1); [1, 2, 3].filter(x, x != 2) == [1, 3]
        {'b': 0, 2: 0, 'a': 0, true: 0, -1: 0, false: 0}.map(k, k) == [false, true, -1, 2, 'a', 'b']
        [[1]].map(x, x.map(x, x + 1) + x) == [[2, 1]]; [1].all(int, int(int) == 1)
        [1, [2, 1 / 0] || true, 3] == [1, true, 3]; ([0].map(x, 1 / x) || true) && [5].all(y, y == 5)
    ",
    );
    all_give(
        "error",
        "
        1 / 0 || false; true && 1; [0, 1].all(x, 1 / x == 1); [1, 1, 0].exists_one(x, 1 / x == 1); [1].filter(x, x)
        'a'.all(x, true); [1].all(x, true) && x == 1
    ",
    );
}

#[test]
fn functions() {
    all_give(
        "true",
        r"
        size('aé😀') == 3; b'é'.size() == 2; size({1: 2}) == 1; 'abc'.contains('b'); ''.contains(''); dyn(true)
        'ab'.startsWith('a'); !'ab'.startsWith('b'); 'ab'.endsWith('b'); !'ab'.endsWith('a'); matches('a', ('a'))
        '/é//b'.split('/') == ['', 'é', '', 'b']; 'aaa'.split('aa') == ['', 'a']; ''.split('a') == ['']
        int('+007') == 7; string(-7) == '-7'; string(true) == 'true'; string(bytes('é')) == 'é'; bool('t'); !bool('0')
    ",
    );
    all_give(
        "error",
        r"
        size(1); b'a'.contains(b'a'); 'a'.split(''); int(' 1'); int('1.0'); int('-'); int('١'); int(true); bool('T')
        bool(1); bytes(1); string(null); string(b'\xff'); b'a'.matches('a')
    ",
    );
}

#[test]
fn decimals_are_exact() {
    all_give(
        "true",
        "
        decimal('0.1') + decimal('0.2') == decimal('0.3'); decimal('2.0') == 2; [2] == [decimal('20e-1')]
        type(decimal(1) * 1) == decimal; -decimal(0) == decimal('-0.0'); decimal('0e99999999999999999999') == 0
        decimal('1e400') > 1; decimal('-1e400') < decimal('-1e-400'); decimal('1e-400') > 0; int(decimal('1e-400')) == 0
        string(decimal('12e2')) == '1200'; string(decimal('-5E-2')) == '-0.05'; string(decimal('12.50')) == '12.5'
        int(decimal('-1.9')) == -1; [7, 8][decimal('1.0')] == 8; decimal(10) in {10: 0}; !(decimal('1.5') in {1: 0})
    ",
    );
    all_give(
        "error",
        "
        decimal(4) / 2; 4 % decimal(2); decimal('+1'); decimal('01'); decimal('1.'); decimal('.5'); decimal('1 ')
        decimal('1e+-1'); decimal('1e-99999999999999999999'); [7][decimal('0.5')]; decimal('1e38') + 0
    ",
    );
}

#[test]
fn dates() {
    all_give(
        "true",
        "
        unix_ms('1970-01-01') == 0; unix_ms('0001-01-01') == -62135596800000; unix_ms('2000-02-29') == 951782400000
        unix_ms('9999-12-31T23:59:59.999999999Z') == 253402300799999; unix_ms('1969-12-31T23:59:59.9999Z') == -1
        unix_ms('1970-01-01T01:30:00.5+01:30') == 500; unix_ms('1970-01-01T00:00:00-23:59') == 86340000
    ",
    );
    let days = "0000-01-01; 10000-01-01; 1900-02-29; 2023-02-29; 2024-04-31; 2024-13-01; 2024-01-00; 2024-1-01";
    let times = "
        Z; T00:00:00; T00:00Z; t00:00:00Z; T00:00:00z; T00:00:00ZZ; T24:00:00Z; T00:60:00Z; T00:00:60Z; T00:00:00.Z
        T00:00:00.0123456789Z; T00:00:00+24:00; T00:00:00+00:60; T00:00:00+0100; T+1:00:00Z
    ";
    cases(days).for_each(|day| all_give("error", &format!("unix_ms('{day}')")));
    cases(times).for_each(|time| all_give("error", &format!("unix_ms('2024-01-01{time}')")));
}

#[test]
fn patterns_are_a_subset_of_re2() {
    all_give("false", r"'a\n'.matches('a$'); '\n'.matches('.'); '\v'.matches(r'\s'); '١é'.matches(r'\d|\w')");
    all_give("true", r"'\t\n\f\r '.matches(r'^\s{5}$'); '-^_'.matches(r'[--][a^]\_'); '\x7f\x80'.matches('[~-é]{2}')");
    let refused = r"
        (; ); (?a); *; a**; a*?; a{1}{2}; ^*; $+; |+; a{; a{,1}; a{2,1}; a{01}; a{+1}; a{1,2,3}; }; ]; \; \n; \b; \D
        \1; []; [^]; []a]; [a; [[:alpha:]]; [{]; [b-a]; [a-b-c]; [\d-a]; [a-\d]; [--a]; [+--]; (?i)a; (?=a); (?:a; (?:?)
    ";
    cases(refused).for_each(|pattern| all_give("unsupported", &format!("''.matches(r'{pattern}')")));
}

#[test]
fn json_has_one_reading() {
    let json = br#" {"b": [-0, 1.0, 1e1, 9223372036854775808], "\u0061": "x\ud83d\ude00\/\u001b"} "#;
    let shown = r"{'a': 'x😀/\u001b', 'b': [0, decimal('1'), decimal('10'), decimal('9223372036854775808')]}";
    assert_eq!(Value::from_json(json).unwrap().to_string(), shown);
    let invalid = r#"{"a":1,"\u0061":1}; "\ud83d"; "\ude00\ud83d"; "\ud83d\u0041"; [1,]; 01; NaN; 1 1; [1e401]"#;
    for json in cases(invalid).chain(["", "\u{feff}1", "\x0c1", "\"\t\""]) {
        assert!(Value::from_json(json.as_bytes()).is_err(), "{json}");
    }
}

#[test]
fn each_construct_costs_what_the_format_says() {
    // `s` has 47 bytes and weighs 3, `l` weighs 5, and `m` 3.
    let json = |text: &str| Value::from_json(text.as_bytes()).unwrap();
    let bindings = [("s", "a".repeat(47).into()), ("l", json("[1,2,[3]]")), ("m", json(r#"{"a":1}"#))];
    let table = "
        1 ((-1)); 2 -(1); 3 2 * 3; 5 2 + 3; 6 s == l; 6 s < l; 11 s in l; 9 s + s; 22 l + l; 6 m[s]; 12 [s, l]
        10 {1: 1, 1: 1}; 2 m.a; 2 has(m.a); 2 m.fifteen_letters; 3 m.sixteen_letters_; 2 type(l); 2 dyn(l); 7 size(l)
        3 true ? 1 : l + l; 2 true || s; 5 1 / 0 || true; 4 1 / 0 + l; 5 l.all(x, true); 3 l.exists(x, true)
        5 l.exists_one(x, true); 15 l.map(x, s); 10 l.filter(x, true); 56 s.split('a'); 9 s.contains(s); 9 raw(s, s)
        189 s.matches('^[a-z_]{2,8}(x|y)*$'); 27 s.matches('a'); 3 l.matches('a'); 105 string(decimal('1e400'))
    ";
    for (steps, source) in cases(table).map(|case| case.split_once(' ').unwrap()) {
        let steps = steps.parse().unwrap();
        assert_eq!(run(source, &bindings, 1000).1, steps, "{source}");
        assert_ne!(run(source, &bindings, steps).0, "budget", "{source}");
        assert_eq!(run(source, &bindings, steps - 1), ("budget".into(), steps - 1), "{source}");
    }
}

#[test]
fn a_compile_error_says_where_and_what_to_do() {
    for (source, expected) in [
        ("true &&\n'é' == nw", "unknown variable `nw`; the variables are: new (line 2, column 8)"),
        ("(new \n", "expected `)`, but the expression ends (line 1, column 5)"),
        ("new > 1.5", "such as decimal('12.50') (line 1, column 7)"),
        (r"new.matches('a\d')", r"such as r'\d' (line 1, column 15)"),
        ("new.matches('ab)')", "character 3: this `)` closes no group (line 1, column 13)"),
        ("new.all(x)", "list.all(x, expression) (line 1, column 5)"),
    ] {
        let error = Program::compile(source, &["new"]).unwrap_err().to_string();
        assert!(error.ends_with(expected), "{error}");
    }
    assert!(eval("1", &[("a.b", Value::Null)], &mut Budget::new(1)).is_err());
}
