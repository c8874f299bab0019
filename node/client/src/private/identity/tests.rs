//! Identity files that other programs have added to, and identities from pipes.

use std::os::fd::AsRawFd as _;
use std::path::PathBuf;

use proptest::prelude::*;

use super::*;

const SSH_KEY: &str = "-----BEGIN OPENSSH PRIVATE KEY-----\nb3BlbnNzaC1rZXktdjE\n-----END OPENSSH PRIVATE KEY-----";
const OTHER_LINES: [&str; 5] = ["AGE-SECRET-KEY-PQ-1QQQQ", "AGE-PLUGIN-YUBIKEY-1QQQQ", SSH_KEY, "# a note", ""];

/// The line of a new key, and its recipient.
fn generate() -> (String, String) {
    let key = x25519::Identity::generate();
    (key.to_string().expose_secret().to_owned(), key.to_public().to_string())
}

#[test]
fn rotation_keeps_keys_of_other_kinds() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (line, old) = generate();
    let text = [b"# M\xfchle\r\n", line.as_bytes(), b"\r\n", OTHER_LINES.join("\r\n").trim().as_bytes()].concat();
    fs::write(&file, &text).unwrap();
    assert_eq!(Identity::load(file.path()).unwrap().recipient(), old);
    let rotated = Identity::rotate(file.path()).unwrap();
    assert!(rotated.0.len() == 2 && rotated.recipient() != old);
    assert!(fs::read(&file).unwrap().starts_with(&text));
}

#[test]
fn a_file_that_could_hide_the_current_key_is_refused() {
    let (line, _) = generate();
    for (text, expected) in [
        (format!("{line}\n{}", &line[..70]), "line 2 is not"),
        (format!("{line}\n{}", &SSH_KEY[..50]), "line 2 has no END"),
        (format!("{}\n{line}\n{SSH_KEY}", &SSH_KEY[..50]), "line 1 has no END"),
        (SSH_KEY.to_owned(), "signing or SSH key"),
        ("age-encryption.org/v1\n".to_owned(), "encrypted"),
    ] {
        let error = parse_keys(&text).err().unwrap();
        assert!(error.contains(expected) && !error.contains(SECRET_PREFIX), "{error}");
    }
}

#[test]
fn a_pipe_is_loaded_repeatedly_but_never_rotated() {
    let (reader, mut writer) = io::pipe().unwrap();
    let (line, recipient) = generate();
    writer.write_all(line.as_bytes()).unwrap();
    drop(writer);
    let path = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
    assert!(Identity::rotate(&path).unwrap_err().to_string().contains("not in a pipe"));
    for _ in 0..2 {
        assert_eq!(Identity::load(&path).unwrap().recipient(), recipient);
    }
}

proptest! {
    #[test]
    fn other_lines_and_a_repeated_key_leave_the_current_key(
        others in prop::collection::vec(prop::sample::select(&OTHER_LINES[..]), 0..5),
        end in "\r?\n",
    ) {
        let (old, _) = generate();
        let (new, _) = generate();
        let keys = parse_keys(&[&old, &new, &old].map(|key| format!("{key}{end}{}{end}", others.join(&end))).concat());
        let lines = keys.unwrap().into_iter().map(|key| key.to_string().expose_secret().to_owned());
        prop_assert_eq!(Vec::from_iter(lines), [old, new]);
    }
}
