//! What the evaluator asks of its host and charges for stored values, and how it explains a verdict.

use std::ops::Range;

use quipu_ledger::cel::{Binding, Budget, ErrorKind, Evaluator, Host, Program, ReadError, Stored};

/// A host with one stored value, which is `old`, `old_raw` and the key `own`.
///
/// Its transaction in the namespace `n` updates the [`WRITTEN`] keys from and to that value. It also has a payment of
/// [`PAYMENT`] EUR to `member:ann` for each byte of the id that a rule asks for.
pub(super) struct OneValue<'a> {
    pub(super) value: &'a str,
    pub(super) loads: usize,
}

pub(super) const VARIABLES: &[&str] = &["old", "old_raw", "key"];
const WRITTEN: [&[u8]; 3] = [b"a", b"a key of 17 bytes", b"\xff"];
const PAYMENT: u128 = 5 * 10_u128.pow(37);

impl Host for OneValue<'_> {
    fn variable(&mut self, index: usize) -> Result<Binding<'_>, ReadError> {
        let own = self.locate("n", b"own")?;
        Ok([Binding::Json(own), Binding::Bytes(own), Binding::Invalid("not UTF-8")][index].clone())
    }

    fn locate(&mut self, namespace: &str, key: &[u8]) -> Result<Option<Stored>, ReadError> {
        let len = self.value.len();
        match (namespace, key) {
            ("n", b"own") => Ok(Some(Stored { id: 0, len })),
            ("n", b"damaged") => Ok(Some(Stored { id: 1, len })),
            ("n", b"absent") => Ok(None),
            _ => Err(ReadError::Undeclared),
        }
    }

    fn load(&mut self, id: usize) -> Result<&[u8], ReadError> {
        self.loads += 1;
        if id == 0 { Ok(self.value.as_bytes()) } else { Err(ReadError::Fatal) }
    }

    fn changes(&mut self, namespace: &str, prefix: &[u8]) -> Result<Range<usize>, ReadError> {
        let start = WRITTEN.partition_point(|key| *key < prefix);
        let found = WRITTEN.iter().filter(|key| namespace == "n" && key.starts_with(prefix));
        Ok(start..start + found.count())
    }

    fn change(&mut self, number: usize) -> Result<(&[u8], [Option<Stored>; 2]), ReadError> {
        Ok((WRITTEN[number], [self.locate("n", b"own")?; 2]))
    }

    fn instructions(&mut self, _: &str, id: &str) -> Result<Range<usize>, ReadError> {
        Ok(0..id.len())
    }

    fn paid(&self, _: usize, asset: &str, owner: &str, label: Option<&str>) -> u128 {
        PAYMENT * u128::from((asset, owner, label) == ("EUR", "member:ann", None))
    }
}

fn compile(source: &str) -> Program {
    Program::compile(source, VARIABLES).unwrap()
}

/// Runs the rules of one operation with 100 steps. Returns the last verdict, the steps and the number of loads.
fn check(value: &str, rules: &[&str]) -> (Result<bool, ErrorKind>, u64, usize) {
    let programs: Vec<_> = rules.iter().copied().map(compile).collect();
    let mut host = OneValue { value, loads: 0 };
    let mut budget = Budget::new(100);
    let mut evaluator = Evaluator::new(&mut host, &mut budget);
    let mut verdicts: Vec<_> = programs.iter().map(|program| evaluator.check(program)).collect();
    (verdicts.pop().unwrap().map_err(|error| error.kind), budget.used(), host.loads)
}

#[test]
fn a_value_is_charged_once_and_before_it_is_loaded() {
    let value = format!("{:160}", true);
    assert_eq!(check(&value, &["true || old"]), (Ok(true), 2, 0));
    assert_eq!(check(&value, &["old", "old", "get('n', b'own')"]), (Ok(true), 10 + 20 + 7, 1));
    assert_eq!(check(&value, &["old_raw", "raw('n', 'own')", "old"]), (Ok(true), 10 + 20 + 7, 2));
    assert_eq!(check(&format!("{:535}", true), &["old"]), (Ok(true), 100, 1));
    assert_eq!(check(&format!("{:1599}", true), &["old"]), (Err(ErrorKind::Budget), 100, 1));
    assert_eq!(check(&format!("{:1600}", true), &["old"]), (Err(ErrorKind::Budget), 100, 0));
}

#[test]
fn dense_json_is_charged_by_its_marks() {
    let value = r#"{"a":[1,2,3],"b":"\n,"}"#;
    assert_eq!(check(value, &["old_raw"]).1, 1 + 1);
    assert_eq!(check(value, &["old_raw", "old", "get('n', 'own')"]).1, 1 + 2 + 2 * 9 + 7);
}

#[test]
fn invalid_json_is_read_once_and_is_an_ordinary_error() {
    for value in ["null", "[1, 2", ""] {
        let (verdict, _, loads) = check(value, &["old == null || get('n', 'own') == null"]);
        assert_eq!((verdict, loads), (Err(ErrorKind::Evaluation), 1));
        assert_eq!(check(value, &[&format!("[old || old_raw == b'{value}'] == [true]")]).0, Ok(true));
    }
}

#[test]
fn nothing_absorbs_an_undeclared_or_failed_read() {
    for (rule, verdict) in [
        ("key || get('n', 1) || get('n', 'absent') == null", Ok(true)),
        ("key || get('n', 'other') || true", Err(ErrorKind::UndeclaredRead)),
        ("['other', 'own'].exists(k, get('n', k))", Err(ErrorKind::UndeclaredRead)),
        ("raw('n', 'damaged') && false", Err(ErrorKind::Fatal)),
        ("1", Err(ErrorKind::Evaluation)),
    ] {
        assert_eq!(check("true", &[rule]).0, verdict, "{rule}");
    }
}

#[test]
fn changes_pays_for_each_value_at_each_call() {
    let value = format!("{:16}", true);
    let rule = "changes('n', 'a k')[0].new";
    // Six nodes and three operands; the key; two values; the list.
    let steps = 6 + 3 + 5 + 2 * 3 + 9;
    assert_eq!(check(&value, &[rule]), (Ok(true), steps, 2));
    assert_eq!(check(&value, &[rule, "old", rule]), (Ok(true), 2 * steps + 4, 5));
    assert_eq!(check(&format!("{:1600}", true), &[rule]), (Err(ErrorKind::Budget), 100, 0));
}

#[test]
fn changes_stops_at_the_first_error_which_can_be_absorbed() {
    assert_eq!(check("1", &["changes('n', '') || true"]), (Ok(true), 7 + 4 + 5 + 4, 4));
    assert_eq!(check("null", &["changes('n', '') || true"]), (Ok(true), 7 + 4, 1));
    assert_eq!(check("1", &["[1, changes('n', '') == [] || true] == [1, true]"]).0, Ok(true));
    for rule in ["changes('n', '') != 0", "changes(b'n', 'a') != 0", "changes('n', null) != 0"] {
        assert_eq!(check("1", &[rule]).0, Err(ErrorKind::Evaluation), "{rule}");
    }
}

#[test]
fn paid_needs_an_account_and_a_sum_of_at_most_38_digits() {
    const ANN: &str = "{'owner': 'member:ann', 'label': null}";
    let paid = |to: &str, instructions| {
        let program = compile(&format!("paid('n', 'EUR', {to}, '{}') == decimal('5e37')", "i".repeat(instructions)));
        let mut host = OneValue { value: "", loads: 0 };
        let mut budget = Budget::new(1000);
        let verdict = Evaluator::new(&mut host, &mut budget).check(&program);
        (verdict.map_err(|error| error.kind), budget.used())
    };
    assert_eq!([paid(ANN, 0), paid(ANN, 1)], [(Ok(false), 27), (Ok(true), 27 + 16)]);
    // The sum of seven does not fit 128 bits either.
    for count in [2, 7] {
        assert_eq!(paid(ANN, count), (Err(ErrorKind::Evaluation), 23 + 16 * count as u64));
    }
    assert_eq!(paid(&ANN.replace("null", "''"), 1).0, Ok(false));
    for (part, wrong) in
        [(ANN, "'member:ann'"), (", 'label': null", ""), ("label", "l"), ("null", "1"), ("}", ", 1: 1}")]
    {
        assert_eq!(paid(&ANN.replace(part, wrong), 1).0, Err(ErrorKind::Evaluation), "{part}");
    }
}

#[test]
fn a_program_knows_whether_it_reads_keys() {
    assert!(compile("true || raw('n', key)").reads());
    assert!(!compile("old.get").reads());
}

fn explain(value: &str, source: &str) -> Vec<String> {
    let program = compile(source);
    let mut host = OneValue { value, loads: 0 };
    let (_, parts) = Evaluator::new(&mut host, &mut Budget::new(10_000)).explain(&program);
    let lines = parts.into_iter().map(|part| {
        let (Ok(value) | Err(value)) = part.value;
        format!("{}{}: {value}", " ".repeat(part.depth), &source[part.span])
    });
    lines.collect()
}

#[test]
fn an_explanation_lists_the_parts_that_matter() {
    assert_eq!(
        explain(r#"{"a": 1}"#, "old.b && (old.a) in [2, 3] && old.c")[1..],
        [" old.b: no such field or map key", " (old.a) in [2, 3]: false", "  old.a: 1"]
    );
    for (list, shown) in [("[1, 2]", "2"), ("[1, null, 0, 2]", "0"), ("[1, null, true, 2]", "null")] {
        assert_eq!(explain(list, "old.all(x, x > 0)")[3..], [format!("  x: {shown}")]);
    }
    for long in [format!("\"{}\"", "é".repeat(199)), format!("{:?}", [[7; 30]; 30])] {
        let start: String = long.replace('"', "'").chars().take(200).collect();
        assert_eq!(explain(&long, "old"), [format!("old: {start}...")]);
    }
}
