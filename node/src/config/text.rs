//! Diagnostics for mistakes in `node.toml` that come from editors or copy and paste, and that the TOML parser does not
//! explain.

use quipu_genesis::syntax::TextPosition;

use super::invalid::SyntaxError;

/// The file as text. The error names the line of the first invalid byte.
pub(super) fn decode(bytes: &[u8]) -> Result<&str, SyntaxError> {
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, ..] | [_, 0, ..]) {
        return Err(SyntaxError::WideEncoding);
    }
    str::from_utf8(bytes).map_err(|error| {
        let line = bytes.iter().take(error.valid_up_to()).filter(|byte| **byte == b'\n');
        SyntaxError::NotUtf8 { line: line.count().saturating_add(1) }
    })
}

/// The probable cause of a syntax error at byte `offset`, if its line has one that is hard to see.
pub(super) fn probable_cause(text: &str, offset: usize) -> Option<&'static str> {
    let position = TextPosition::of(text, offset);
    let line = [position.before, position.after].concat();
    let name = line.split(['#', '=']).next().unwrap_or_default().trim();
    let misplaced_setting = match &*name.to_ascii_lowercase() {
        "engine" => Some("write engine = \"raft\" or engine = \"paxos\", once, above the first [section]"),
        "cores" => Some("write a whole number, such as cores = 8, once, above the first [section]"),
        "deny" => Some("write deny = [\"KEY\"], once, above the first [section]"),
        "proxy" if !line.contains('{') => {
            Some("write the proxy for tunnels as proxy = \"URL\", once, in the section [tcp]")
        }
        _ => None,
    };
    position.probable_cause().or(misplaced_setting)
}

/// Appends the probable cause, if there is one, to the parser's `message`.
pub(super) fn with_cause(message: String, cause: Option<&str>) -> String {
    match cause {
        Some(cause) => format!("{}\n{cause}", message.trim_end()),
        None => message,
    }
}

/// A warning about a mistyped log level. The filter parser treats an unknown word as a module name, so a typo silently
/// disables logging.
pub(super) fn log_level_warning(filter: &str) -> Option<String> {
    const NOT_LEVELS: [&str; 8] = ["warning", "err", "errors", "fatal", "critical", "verbose", "information", "all"];
    let is_module_letter = |letter: char| letter.is_ascii_alphanumeric() || "_:-".contains(letter);
    let is_mistyped = |word: &&str| !word.chars().all(is_module_letter) || NOT_LEVELS.contains(&&*word.to_lowercase());
    // Span filters, in brackets, have a syntax of their own.
    let mut words = filter.split(',').map(str::trim).filter(|word| !word.contains('='));
    let word = words.find(is_mistyped).filter(|_| !filter.contains('['))?;
    Some(format!(
        "log: {word:?} is neither a level nor a module; the levels are off, error, warn, info, debug and trace"
    ))
}

#[cfg(test)]
mod tests {
    use crate::config::{CONFIG_FILE, read_all};

    fn read(rest: &[u8]) -> Result<Vec<String>, String> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(CONFIG_FILE), [rest, b"\nlisten = \"127.0.0.1:7400\"\n"].concat()).unwrap();
        let (config, _) = read_all(dir.path()).map_err(|error| error.to_string())?;
        Ok(config.warnings())
    }

    #[test]
    fn mistakes_of_editors_are_named() {
        for (text, cause) in [
            (&b"\xff\xfel\0"[..], "UTF-16"),
            (b"\n# K\xf6ln", "line 2 is not UTF-8"),
            (b"log = \"info\"\rmax_clients = 9", "CR alone"),
            (b"```toml", "code fence"),
            ("log\u{a0}= \"info\"".as_bytes(), "no-break"),
            ("log = “info”".as_bytes(), "typographic quotes"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(cause), "{cause}: {error}");
        }
        for text in ["\u{feff}log = \"INFO\"\r", "log = \"warn,crate::api::http,quinn=off\""] {
            assert_eq!(read(text.as_bytes()), Ok(Vec::new()));
        }
    }

    #[test]
    fn a_mistyped_log_level_is_only_a_warning() {
        for filter in ["info.", "Warning", "quinn=off,warning"] {
            let warnings = read(format!("log = \"{filter}\"").as_bytes()).unwrap();
            assert!(warnings.concat().contains("neither a level nor a module"), "{filter}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_cause_only_adds_to_the_message(text in "[`#\r\n\u{a0}“a]{0,12}", offset in 0..40_usize) {
            let cause = super::probable_cause(&text, offset);
            assert!(super::with_cause("wrong".to_owned(), cause).starts_with("wrong"));
        }
    }
}
