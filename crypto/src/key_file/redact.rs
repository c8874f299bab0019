//! Removal of secret keys from messages, which quote what the user gave: perhaps a key in place of its path.

const PLACEHOLDER: &str = "[key not shown]";

/// The starts of `age` keys (X25519, post-quantum, and those of plugins), which are one word.
const AGE_STARTS: [&str; 4] = ["AGE-SECRET-KEY-", "AGE-PLUGIN-", "age-secret-key-1", "age-secret-key-pq-1"];
/// The end of a PEM header, and then the starts in base64 of Ed25519 keys in PKCS#8 versions 1 and 2, of OpenSSH's keys,
/// and of a whole PEM file. These keys can have several lines.
const PEM_STARTS: [&str; 5] =
    ["PRIVATE KEY-----", "MC4CAQAwBQYDK2V", "MFECAQEwBQYDK2V", "b3BlbnNzaC1rZXktdjE", "LS0tLS1CRUdJTi"];
/// A message that only names a format has fewer characters than this after the start.
const MIN_KEY_CHARS: usize = 4;
const SEED_DIGITS: usize = 64;

/// Whether `text` contains a secret key in the format of `age`, PEM or OpenSSH.
#[must_use]
pub fn has_key(text: &str) -> bool {
    keys(text) != text
}

/// Replaces the secret keys in the formats of `age`, PEM and OpenSSH, also if they are escaped or cut short.
#[must_use]
pub fn keys(text: &str) -> String {
    replace(text, skip_key)
}

/// Like [`keys`], and also replaces runs of 64 or more hex digits. A seed looks like a hash or a public key, so this is
/// only for messages in which neither is expected.
#[must_use]
pub fn keys_and_seeds(text: &str) -> String {
    replace(&keys(text), |text| {
        let rest = text.trim_start_matches(|digit: char| digit.is_ascii_hexdigit());
        (text.len().saturating_sub(rest.len()) >= SEED_DIGITS).then_some(rest)
    })
}

/// Like [`keys`], for any error message. In one of the form `PATH: no such file`, it also replaces a path that is a seed.
#[must_use]
pub fn error(message: &str) -> String {
    match message.split_once(": ") {
        Some((path, cause)) if keys_and_seeds(path) == PLACEHOLDER && cause.to_lowercase().contains("no such ") => {
            format!("{PLACEHOLDER}: {}", keys_and_seeds(cause))
        }
        _ => keys(message),
    }
}

/// `skip` returns the text after a key, if its argument starts with one.
fn replace(text: &str, skip: fn(&str) -> Option<&str>) -> String {
    let mut shown = String::new();
    let mut rest = text.chars();
    loop {
        if let Some(after) = skip(rest.as_str()) {
            shown.push_str(PLACEHOLDER);
            rest = after.chars();
        } else if let Some(letter) = rest.next() {
            shown.push(letter);
        } else {
            return shown;
        }
    }
}

fn skip_key(text: &str) -> Option<&str> {
    let after = |starts: &[&str]| starts.iter().find_map(|start| text.strip_prefix(start));
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || "-_+/=".contains(letter);
    let (body, rest) = match after(&AGE_STARTS) {
        Some(body) => (body, body.trim_start_matches(is_word)),
        None => {
            let body = after(&PEM_STARTS)?;
            let last = body.split_once("-----END").map_or(body, |(_, last)| last);
            let is_body = |letter: char| is_word(letter) || letter.is_whitespace() || letter == '\\';
            (body, last.trim_start_matches(is_body))
        }
    };
    (body.len().saturating_sub(rest.len()) >= MIN_KEY_CHARS).then_some(rest)
}
