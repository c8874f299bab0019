//! Identity files that other programs have added to, and identities from pipes.

use std::os::fd::AsRawFd as _;
use std::path::PathBuf;

use proptest::prelude::*;

use super::*;

const SSH_KEY: &str = "-----BEGIN OPENSSH PRIVATE KEY-----\nb3BlbnNzaC1rZXktdjE\n-----END OPENSSH PRIVATE KEY-----";
const OTHER_LINES: [&str; 5] = ["AGE-SECRET-KEY-PQ-1QQQQ", "AGE-PLUGIN-YUBIKEY-1QQQQ", SSH_KEY, "# a note", ""];

/// The line of a key, and its recipient.
fn describe(key: &Key) -> (String, String) {
    (key.lines("").lines().last().unwrap().to_owned(), key.recipient().text())
}

fn generate() -> (String, String) {
    describe(&Key::new_classic())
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
    let (hybrid, _) = describe(&Key::new_hybrid());
    for (text, expected) in [
        (format!("{line}\n{}", &line[..70]), "line 2 is not"),
        (format!("{line}\n{HYBRID_MARKER}\n{}", &hybrid[..70]), "line 3 is not"),
        (format!("{hybrid}\n{}", &hybrid[..70]), "line 2 is not"),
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
fn a_hybrid_key_replaces_an_x25519_key_only_after_the_marker() {
    let (classic, _) = generate();
    let (old, _) = describe(&Key::new_hybrid());
    let (new, _) = describe(&Key::new_hybrid());
    let [classic, old, new] = [&classic, &old, &new].map(String::as_str);
    for (lines, expected) in [
        (vec![classic, new], vec![new, classic]),
        (vec![SSH_KEY, old, new], vec![old, new]),
        (vec![classic, old, HYBRID_MARKER, new, classic, old], vec![old, classic, new]),
        (vec![HYBRID_MARKER, new, classic], vec![new, classic]),
    ] {
        let keys = parse_keys(&lines.join("\r\n")).unwrap();
        assert_eq!(Vec::from_iter(keys.iter().map(|key| describe(key).0)), expected);
    }
}

#[test]
fn a_rotation_stays_post_quantum_and_opens_the_files_of_every_key() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("identity");
    let steps = [Identity::create, Identity::rotate, Identity::rotate_post_quantum, Identity::rotate];
    let identities = steps.map(|step| step(&path).unwrap());
    assert_eq!(identities.each_ref().map(Identity::is_post_quantum), [false, false, true, true]);
    for (writer, identity) in identities.iter().enumerate() {
        let file = identity.current().recipient().encrypt(b"1").unwrap();
        for (reader, identity) in identities.iter().enumerate() {
            assert_eq!(identity.decrypt(&file).is_some(), reader >= writer);
        }
    }
}

#[test]
fn a_rotation_never_makes_the_file_too_large_to_load() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("identity");
    let recipient = Identity::create_post_quantum(&path).unwrap().recipient();
    let mut text = fs::read_to_string(&path).unwrap();
    text.push_str(&"#".repeat(1024 * 1024 - 1000 - text.len()));
    fs::write(&path, text).unwrap();
    assert!(Identity::rotate(&path).unwrap_err().to_string().contains("1 MiB"));
    assert_eq!(Identity::load(&path).unwrap().recipient(), recipient);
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
        let lines = keys.unwrap().into_iter().map(|key| describe(&key).0);
        prop_assert_eq!(Vec::from_iter(lines), [old, new]);
    }
}
