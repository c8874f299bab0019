//! Property tests on generated and mutated inputs. With `QUIPU_FUZZ_SECONDS`, each runs for that long as a fuzzer.

use std::collections::BTreeSet;
use std::time::Instant;

use quipu_ledger::cel::{Budget, Evaluator, Program, Value};
use quipu_testkit::{by_tier, first_seed, number};
use serde_json::Value as Json;

use super::host::{OneValue, VARIABLES};
use super::{all_give, level_of, outcome, run, run_with};

/// A xorshift generator.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 16) as usize % bound
    }

    fn word<'a>(&mut self, words: &'a str) -> &'a str {
        let words: Vec<_> = words.split_ascii_whitespace().collect();
        words[self.below(words.len())]
    }

    fn words(&mut self, words: &str, at_most: usize) -> String {
        (0..self.below(at_most + 1)).map(|_| self.word(words)).collect()
    }

    /// Picks one of the forms, and replaces each `@` in it with another form or with a leaf.
    fn tree(&mut self, forms: &str, leaves: &str, depth: usize) -> String {
        if self.below(depth + 1) == 0 {
            return self.word(leaves).into();
        }
        let pieces = self.word(forms).split('@').map(String::from);
        pieces.reduce(|text, piece| text + &self.tree(forms, leaves, depth - 1) + &piece).unwrap()
    }

    /// Makes up to two random edits.
    fn mutate(&mut self, text: &str) -> Vec<u8> {
        let mut bytes = text.as_bytes().to_vec();
        for _ in 0..self.below(3) {
            let start = self.below(bytes.len() + 1);
            let part = start..bytes.len().min(start + self.below(4));
            let new = match self.below(4) {
                0 => Vec::new(),
                1 => vec![self.below(256) as u8],
                2 => bytes[part.clone()].repeat(self.below(70)),
                _ => self.words(r#"( ) [ ] { } ' " \ , : . - + * ? | ^ 0 9 e u é // \ud800"#, 2).into(),
            };
            bytes.splice(part, new);
        }
        bytes
    }
}

/// Repeats `case`, which returns whether its input was accepted or matched. Both answers must be frequent.
fn fuzz(case: fn(&mut Dice) -> bool) {
    let mut dice = Dice(first_seed().wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let start = Instant::now();
    let seconds = number("QUIPU_FUZZ_SECONDS", 0);
    let at_least = by_tier(1500, 200_000);
    let mut cases = 0;
    let mut positive = 0;
    while cases < at_least || start.elapsed().as_secs() < seconds {
        cases += 1;
        positive += u64::from(case(&mut dice));
    }
    eprintln!("{cases} cases, {positive} positive");
    assert!((5..95).contains(&(positive * 100 / cases)));
}

#[test]
fn any_expression_has_one_result_and_an_exact_cost() {
    const FORMS: &str = "(@) [@,@] {@:@} {'a':@,1:@} !@ -@ @+@ @-@ @*@ @/@ @%@ @==@ @<@ (@)in(@) @&&@ @||@ (@||true)
        @!=@?@:@ @.a @[@] has(@.a) size(@) int(@) string(@) bytes(@) bool(@) decimal(@) type(@) unix_ms(@) get('n',@)
        @.split(@) @.contains(@) @.matches('^a+|é') [@,@].all(key,@) @.exists(key,@) old.exists_one(key,@)
        [@,@].map(key,@) @.filter(key,@) sha256(@) @.lowerAscii() @.upperAscii() @.sum() [@,@].sum() @.distinct()
        [@,@,@].distinct() @.matches('(?:[a-é]{1,140})') changes(@,@) changes('n',@) changes('n','a').map(key,@)
        paid(@,@,@,@) paid('n','EUR',{'owner':@,'label':@},'a') paid('n','EUR',{'owner':'member:ann','label':null},@)";
    const LEAVES: &str = r#"0 1 -2 0x7fffffffffffffff true false null '' 'a' "é\n\u202e" r'''\''' b'\377' '12' 'own'
        '2024-02-29T01:02:03.4+05:06' decimal('1.5') decimal('-9e399') [] {} int old old.a key key"#;
    fuzz(|dice| {
        let source = dice.tree(FORMS, LEAVES, 4);
        let source = String::from_utf8_lossy(&dice.mutate(&source)).into_owned();
        let value = r#"{"a": [1, "a", 2.5], "b": true}"#;
        let bindings = [("old", Value::from_json(value.as_bytes()).unwrap())];
        let (result, steps) = run(&source, &bindings, 10_000);
        if result == "unsupported" {
            return false;
        }
        assert_eq!(run(&format!("//\n{source} //"), &bindings, steps), (result.clone(), steps), "{source}");
        assert_eq!(run(&source, &bindings, steps - 1).0, "budget", "{source}");
        if result != "budget" && result.len() < 128 {
            assert_eq!(outcome(&result), result, "{source}");
        }
        if let Ok(program) = Program::compile(&source, VARIABLES) {
            // With a host, `changes` and `paid` go on where `eval` ends with an error.
            let steps = steps + [0, dice.below(500) as u64][dice.below(2)];
            let [plain, traced] = [false, true].map(|trace| {
                let mut host = OneValue { value, loads: 0 };
                let mut budget = Budget::at_level_6(steps);
                let mut evaluator = Evaluator::new(&mut host, &mut budget);
                (if trace { evaluator.explain(&program).0 } else { evaluator.check(&program) }, budget.used())
            });
            assert_eq!(plain, traced, "{source}");
        }
        true
    });
}

fn same(ours: &Value, theirs: &Json) -> bool {
    match (ours, theirs) {
        (Value::Null, Json::Null) => true,
        (Value::Bool(a), Json::Bool(b)) => a == b,
        (Value::String(a), Json::String(b)) => a == b,
        (Value::Int(a), Json::Number(b)) => b.as_i64() == Some(*a) || (*a == 0 && b.as_f64() == Some(0.0)),
        (Value::Decimal(a), Json::Number(b)) if !b.is_i64() => {
            let a = a.to_string().parse::<f64>().unwrap();
            let b = b.as_f64().unwrap();
            (a - b).abs() <= b.abs() * 1e-14 + 1e-300
        }
        (Value::List(a), Json::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b)),
        (Value::Map(a), Json::Object(b)) => {
            a.len() == b.len()
                && b.iter().all(|(key, b)| a.iter().any(|(k, a)| *k == key.as_str().into() && same(a, b)))
        }
        _ => false,
    }
}

#[test]
fn the_json_reader_agrees_with_serde_json() {
    const FORMS: &str = r#"[@] [@,@,@] {"a":@} {"b":@,"\u0061":@,"ab":@} {"é":@,"":@}"#;
    const LEAVES: &str = r#"0 -0 12 -9223372036854775808 9223372036854775808 1.50 -0.001E+2 100e-30 true false null
        "" "aé😀" "\"\\\/\b\f\n\r\t" "a\ud83d\ude00\u0000b" [] {}"#;
    fuzz(|dice| {
        let valid = dice.tree(FORMS, LEAVES, 4).replace(',', [",", " \t,\r\n"][dice.below(2)]);
        let json = dice.mutate(&valid);
        let ours = Value::from_json(&json);
        let agree = match (&ours, serde_json::from_slice::<Json>(&json)) {
            (Ok(ours), Ok(theirs)) => same(ours, &theirs),
            (Ok(_), Err(error)) => error.to_string().starts_with("number out of range"),
            (Err(error), Ok(_)) => {
                let stricter = ["repeated field", "32 deep", "38 digits"];
                json != valid.as_bytes() && stricter.iter().any(|reason| error.to_string().contains(reason))
            }
            (Err(_), Err(_)) => true,
        };
        assert!(agree, "{}: {ours:?}", json.escape_ascii());
        ours.is_ok()
    });
}

#[test]
fn a_large_object_is_sorted_and_has_no_repeated_field() {
    fuzz(|dice| {
        let prefix = dice.words("aaaaaaa a \0\0\0\0\0\0\0\0", 3);
        let names: Vec<_> = (0..dice.below(30)).map(|_| prefix.clone() + &dice.words("a b é \0", 12)).collect();
        let fields: Vec<_> = names.iter().map(|name| format!("{0}:{0}", Json::from(name.as_str()))).collect();
        let sorted: BTreeSet<_> = names.iter().map(String::as_str).collect();
        let map = Value::Map(sorted.iter().map(|&name| (name.into(), name.into())).collect());
        let read = Value::from_json(format!("{{{}}}", fields.join(",")).as_bytes()).ok();
        assert_eq!(read, (sorted.len() == names.len()).then_some(map), "{names:?}");
        read.is_some()
    });
}

#[test]
fn decimals_agree_with_scaled_integers() {
    fuzz(|dice| {
        let [a, b] = [(); 2].map(|()| format!("{}{}", dice.word("0 -0"), dice.words("0 0 0 1 2 5 9", 18)));
        let [a, b] = [a, b].map(|digits| digits.parse::<i128>().unwrap());
        let [x, y, sum, difference] = [a, b, a + b, a - b].map(|number| format!("decimal('{number}e-6')"));
        let product = a * b;
        let whole = a / 1_000_000;
        let less = a < b;
        all_give(
            "true",
            &format!(
                "{x} + {y} == {sum}; {x} - {y} == {difference}; {x} * {y} == decimal('{product}e-12')
             {x} < {y} == {less}; int({x}) == {whole}; decimal(string({x})) == {x}"
            ),
        );
        less
    });
}

/// The meaning of a pattern on a text: for each position, the bits of the positions at which a match from there ends.
type Ends = Vec<u16>;

fn followed_by(first: &Ends, second: &Ends) -> Ends {
    let from =
        |middles: &u16| (0..second.len()).filter(|at| middles >> at & 1 == 1).fold(0, |ends, at| ends | second[at]);
    first.iter().map(from).collect()
}

fn either(a: &Ends, b: &Ends) -> Ends {
    a.iter().zip(b).map(|(a, b)| a | b).collect()
}

/// Patterns for one character, with their sizes at levels 5 and 6, and the generated characters that they accept.
const CLASSES: [(&str, [usize; 2], &str); 10] = [
    ("a", [1, 1], "a"),
    ("b", [1, 1], "b"),
    ("é", [1, 1], "é"),
    (".", [1, 1], "abé1-"),
    (r"\w", [1, 1], "ab1"),
    (r"[\d\s-]", [3, 1], "1\n-"),
    ("[^a]", [1, 1], "bé1\n-"),
    (r"[\-b-ü]", [2, 1], "bé-"),
    ("[^-é]", [2, 1], "ab1\n"),
    ("[aéö-ü]", [3, 2], "aé"),
];

/// Generates a pattern, with its sizes at levels 5 and 6, and its meaning on `text`.
fn pattern(dice: &mut Dice, text: &[char], depth: usize) -> (String, [usize; 2], Ends) {
    let step = |by: usize, from: &dyn Fn(usize) -> bool| -> Ends {
        (0..=text.len()).map(|at| u16::from(from(at)) << (at + by)).collect()
    };
    let empty = step(0, &|_| true);
    let mut source = String::new();
    let mut size = [0; 2];
    let mut branch = empty.clone();
    let mut earlier = step(0, &|_| false);
    for _ in 0..dice.below(6) {
        let kind = dice.below(16);
        let (atom, mut atom_size, mut ends) = match kind {
            0 => ("^".into(), [1; 2], step(0, &|at| at == 0)),
            1 => ("$".into(), [1; 2], step(0, &|at| at == text.len())),
            2 | 3 => {
                earlier = either(&earlier, &branch);
                branch = empty.clone();
                ("|".into(), [1; 2], empty.clone())
            }
            4..9 if depth > 0 => {
                let (inner, size, ends) = pattern(dice, text, depth - 1);
                (format!("{}{inner})", dice.word("( ( ( ( ( ( ( (?:")), size.map(|size| size + 1), ends)
            }
            _ => {
                let (class, size, accepted) = CLASSES[dice.below(CLASSES.len())];
                (class.into(), size, step(1, &|at| text.get(at).is_some_and(|c| accepted.contains(*c))))
            }
        };
        source += &atom;
        if kind > 3 && dice.below(3) > 0 {
            let n = dice.below(4);
            let more = dice.below(4);
            let (repeat, required, optional, factor) = match dice.below(6) {
                0 => ("*".into(), 0, text.len(), 1),
                1 => ("+".into(), 1, text.len(), 1),
                2 => ("?".into(), 0, 1, 1),
                3 => (format!("{{{n}}}"), n, 0, n),
                4 => (format!("{{{n},}}"), n, text.len(), n),
                _ => (format!("{{{n},{}}}", n + more), n, more, n + more),
            };
            let least = (0..required).fold(empty.clone(), |so_far, _| followed_by(&so_far, &ends));
            ends = (0..optional).fold(least, |so_far, _| either(&so_far, &followed_by(&so_far, &ends)));
            let added = [1, usize::from(atom.starts_with('(') || !repeat.starts_with('{'))];
            atom_size = [0, 1].map(|at| (atom_size[at] + added[at]) * factor.max(1));
            source += &repeat;
        }
        size = [0, 1].map(|at| size[at] + atom_size[at]);
        branch = followed_by(&branch, &ends);
    }
    (source, size, either(&earlier, &branch))
}

#[test]
fn the_matcher_agrees_with_the_definition_of_a_pattern() {
    fuzz(|dice| {
        let text = dice.words("a a a b b é 1 - n", 8).replace('n', "\n");
        let chars: Vec<_> = text.chars().collect();
        let (source, size, ends) = pattern(dice, &chars, 3);
        let check = |source: &str| format!("key.matches(r'{source}')");
        let search = |source: &str| {
            let bindings = [("key", text.as_str().into())];
            [Budget::new, Budget::at_level_6].map(|budget| run_with(&check(source), &bindings, budget(10_000)))
        };
        let anywhere = ends.iter().any(|ends| *ends != 0);
        let whole = ends[0] >> chars.len() == 1;
        for (source, added, matches) in [(&source, 0, anywhere), (&format!("^({source})$"), 3, whole)] {
            let sizes = size.map(|size| size + added);
            let level = match sizes {
                [..=1024, _] if !source.contains("(?:") => Some(5),
                [_, ..=1024] => Some(6),
                _ => None,
            };
            assert_eq!(level_of(&check(source)), level, "{source}");
            let expected = sizes.map(|size| match level {
                Some(_) => (matches.to_string(), (3 + size.max(4) * (text.len() + 1) / 8) as u64),
                None => ("unsupported".into(), 0),
            });
            assert_eq!(search(source), expected, "{source} on {text:?}");
        }
        // A damaged pattern has no known meaning, but must not panic.
        search(&String::from_utf8_lossy(&dice.mutate(&source)));
        whole
    });
}
