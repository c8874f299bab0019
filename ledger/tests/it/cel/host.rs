//! What the evaluator asks of its host and charges for stored values, and how it explains a verdict.

use quipu_ledger::cel::{Binding, Budget, ErrorKind, Evaluator, Host, Program, ReadError, Stored};

/// A host with one stored value, which is `old`, `old_raw` and the key `own`.
pub(super) struct OneValue<'a> {
    pub(super) value: &'a str,
    pub(super) loads: usize,
}

pub(super) const VARIABLES: &[&str] = &["old", "old_raw", "key"];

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
        if id == 0 {
            Ok(self.value.as_bytes())
        } else {
            Err(ReadError::Fatal)
        }
    }
}

fn compile(source: &str) -> Program {
    Program::compile(source, VARIABLES).unwrap()
}

/// Runs the rules of one operation with 100 steps. Returns the last verdict, the steps and the number of loads.
fn check(value: &str, rules: &[&str]) -> (Result<bool, ErrorKind>, u64, usize) {
    let programs: Vec<_> = rules.iter().copied().map(compile).collect();
    let (mut host, mut budget) = (OneValue { value, loads: 0 }, Budget::new(100));
    let mut evaluator = Evaluator::new(&mut host, &mut budget);
    let mut verdicts: Vec<_> = programs.iter().map(|program| evaluator.check(program)).collect();
    (
        verdicts.pop().unwrap().map_err(|error| error.kind),
        budget.used(),
        host.loads,
    )
}

#[test]
fn a_value_is_charged_once_and_before_it_is_loaded() {
    let value = format!("{:160}", true);
    assert_eq!(check(&value, &["true || old"]), (Ok(true), 2, 0));
    assert_eq!(
        check(&value, &["old", "old", "get('n', b'own')"]),
        (Ok(true), 10 + 20 + 7, 1)
    );
    assert_eq!(
        check(&value, &["old_raw", "raw('n', 'own')", "old"]),
        (Ok(true), 10 + 20 + 7, 2)
    );
    assert_eq!(check(&format!("{:535}", true), &["old"]), (Ok(true), 100, 1));
    assert_eq!(
        check(&format!("{:1599}", true), &["old"]),
        (Err(ErrorKind::Budget), 100, 1)
    );
    assert_eq!(
        check(&format!("{:1600}", true), &["old"]),
        (Err(ErrorKind::Budget), 100, 0)
    );
}

#[test]
fn dense_json_is_charged_by_its_marks() {
    let value = r#"{"a":[1,2,3],"b":"\n,"}"#;
    assert_eq!(check(value, &["old_raw"]).1, 1 + 1);
    assert_eq!(
        check(value, &["old_raw", "old", "get('n', 'own')"]).1,
        1 + 2 + 2 * 9 + 7
    );
}

#[test]
fn invalid_json_is_read_once_and_is_an_ordinary_error() {
    for value in ["null", "[1, 2", ""] {
        let (verdict, _, loads) = check(value, &["old == null || get('n', 'own') == null"]);
        assert_eq!((verdict, loads), (Err(ErrorKind::Evaluation), 1));
        assert_eq!(
            check(value, &[&format!("[old || old_raw == b'{value}'] == [true]")]).0,
            Ok(true)
        );
    }
}

#[test]
fn nothing_absorbs_an_undeclared_or_failed_read() {
    for (rule, verdict) in [
        ("key || get('n', 1) || get('n', 'absent') == null", Ok(true)),
        ("key || get('n', 'other') || true", Err(ErrorKind::UndeclaredRead)),
        (
            "['other', 'own'].exists(k, get('n', k))",
            Err(ErrorKind::UndeclaredRead),
        ),
        ("raw('n', 'damaged') && false", Err(ErrorKind::Fatal)),
        ("1", Err(ErrorKind::Evaluation)),
    ] {
        assert_eq!(check("true", &[rule]).0, verdict, "{rule}");
    }
}

#[test]
fn a_program_knows_whether_it_reads_keys() {
    assert!(compile("true || raw('n', key)").reads());
    assert!(!compile("old.get").reads());
}

fn explain(value: &str, source: &str) -> Vec<String> {
    let (program, mut host) = (compile(source), OneValue { value, loads: 0 });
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
        [
            " old.b: no such field or map key",
            " (old.a) in [2, 3]: false",
            "  old.a: 1"
        ]
    );
    for (list, shown) in [
        ("[1, 2]", "2"),
        ("[1, null, 0, 2]", "0"),
        ("[1, null, true, 2]", "null"),
    ] {
        assert_eq!(explain(list, "old.all(x, x > 0)")[3..], [format!("  x: {shown}")]);
    }
    for long in [format!("\"{}\"", "é".repeat(199)), format!("{:?}", [[7; 30]; 30])] {
        let start: String = long.replace('"', "'").chars().take(200).collect();
        assert_eq!(explain(&long, "old"), [format!("old: {start}...")]);
    }
}
