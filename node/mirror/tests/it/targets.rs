//! Parsing of the database's URL or path. Nothing here connects.

use proptest::prelude::*;
use quipu_mirror::{MirrorError, Target};

/// The target as it is displayed, or the message of the usage error.
fn parse(text: &str, schema: Option<&str>) -> Result<String, String> {
    match Target::parse(text.as_ref(), schema) {
        Ok(target) => Ok(target.to_string()),
        Err(MirrorError::Usage(message)) => Err(message),
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn urls_and_paths_are_understood() {
    for (text, shown) in [
        ("postgresql://ann@db.example/books", "postgres://ann@db.example:5432/books"),
        ("postgres://ann%40firm@[::1]:6/b%20c?sslmode=require", "postgres://ann@firm@[::1]:6/b c"),
        ("postgres://[::1]", "postgres://[::1]:5432/"),
        ("postgres://ann@/books?host=/sockets&port=6", "postgres://ann@%2Fsockets:6/books"),
        ("postgres://%2Fsockets:6?user=ann&dbname=books", "postgres://ann@%2Fsockets:6/books"),
        ("postgres://g:6,[::1]/d", "postgres://g:6,[::1]:5432/d"),
        ("ledger.db", "ledger.db"),
        ("./day=1/12:00.db", "./day=1/12:00.db"),
    ] {
        assert_eq!(parse(text, None).as_deref(), Ok(shown));
    }
}

#[test]
fn a_mistake_is_named_and_the_text_is_not_repeated() {
    for (text, expected) in [
        ("postgres://ann:secret@h/d", "PGPASSWORD"),
        ("postgres://ann%3Asecret@h/d", "PGPASSWORD"),
        ("postgres://ann:1/secret@h/d", "PGPASSWORD"),
        ("postgres://h/d?Pass%77ord=secret", "PGPASSWORD"),
        ("postgres://h/d password=secret", "PGPASSWORD"),
        ("postgres://h:6/d?user=ann@firm", "%40"),
        ("postgres://ann:secret/d", "port"),
        ("postgres://ann:secret%40h:6/d", "one host"),
        ("postgres://h/d?pwd=secret", "these names"),
        ("postgres://h/d?secret", "these names"),
        ("postgres:///d", "one host"),
        ("postgres://g,/d", "one host"),
        ("postgres://g,h/d?port=1,2,3", "one for each host"),
        ("postgres://h/d?target_session_attrs=standby", "read-write"),
        ("postgres://h/d%00", "control characters"),
        ("postgres://h/d?sslmode=prefer", "never falls back"),
        ("postgres://h/d?sslmode=allow", "never falls back"),
        ("postgres://%2Fsockets/d?sslmode=require", "no TLS"),
        ("postgres:/ann:secret@h/d", "SQLite file"),
        ("mysql://ann:secret@h/d", "SQLite file"),
        ("//ann:secret@h/d", "SQLite file"),
        ("host=h password = secret", "SQLite file"),
        (":memory:", "SQLite file"),
        ("", "4,096"),
        (&"x".repeat(4097), "4,096"),
    ] {
        let message = parse(text, None).unwrap_err();
        assert!(message.contains(expected) && !message.contains("secret"), "{text}: {message}");
    }
    for schema in ["", "pg_x", "a\0", &"é".repeat(32)] {
        assert!(parse("postgres://h/d", Some(schema)).unwrap_err().contains("--schema"));
    }
    assert!(parse("postgres://h/d", Some(&"x".repeat(63))).is_ok());
    assert!(parse("ledger.db", Some("quipu")).is_err());
}

fn parse_with(text: &str, variable: &str, value: &str) -> Result<String, String> {
    let target = Target::parse_in(text.as_ref(), None, &|name| (name == variable).then(|| value.into()));
    target.map(|target| target.to_string()).map_err(|error| error.to_string())
}

#[test]
fn variables_fill_in_what_the_url_lacks_or_are_refused() {
    for (url, variable, value, shown) in [
        ("postgres://h", "PGDATABASE", "d", "postgres://h:5432/d"),
        ("postgres://h/own", "PGDATABASE", "d", "postgres://h:5432/own"),
        ("postgres://?port=6", "PGHOST", "g,h", "postgres://g:6,h:6/"),
        ("postgres://h", "PGPORT", "6", "postgres://h:6/"),
        ("postgres://h", "PGSSLMODE", "prefer", "postgres://h:5432/"),
        ("postgres://h", "PGGSSENCMODE", "disable", "postgres://h:5432/"),
        ("file", "PGSERVICE", "books", "file"),
    ] {
        assert_eq!(parse_with(url, variable, value).as_deref(), Ok(shown));
    }
    for variable in ["PGSERVICE", "PGSSLMODE", "PGPORT", "PGGSSENCMODE", "PGSSLCRL"] {
        let message = parse_with("postgres://h/d", variable, "secret").unwrap_err();
        assert!(message.contains(variable) && !message.contains("secret"), "{message}");
    }
}

proptest! {
    #[test]
    fn no_variable_puts_control_characters_into_a_message(name in "PG(PORT|USER|DATABASE)", value in "(?s).{0,9}") {
        let (Ok(text) | Err(text)) = parse_with("postgres://h", &name, &value);
        prop_assert!(!text.contains(char::is_control));
    }

    #[test]
    fn any_password_is_refused_and_not_repeated(
        text in "(postgres://|postgres:/|pg://|)[a@]{0,3}:[ -Aé]{0,6}secret[ -Aé]{0,6}@h(:6)?/d",
    ) {
        prop_assert!(!parse(&text, None).unwrap_err().contains("secret"));
    }

    #[test]
    fn no_url_is_taken_for_a_file(text in r"postgres://([\[\]:/?&=@%,a0é]|host=|port=){0,16}") {
        prop_assert!(Target::parse(text.as_ref(), None).map_or(true, |target| target.schema().is_some()));
    }
}
