//! Key files as editors, secret stores and other tools leave them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use proptest::prelude::*;
use quipu_crypto::key::PublicKey;
use quipu_crypto::key_file::{KeyFileError, read, read_public};
use tempfile::TempDir;

const PLAIN: &str = include_str!("../data/rfc8410.pem");
const ENCRYPTED: &str = include_str!("../data/openssl-pbkdf2.pem");

fn write(dir: &TempDir, bytes: impl AsRef<[u8]>, mode: u32) -> PathBuf {
    let path = dir.path().join("key");
    fs::write(&path, bytes).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    path
}

/// Runs `openssl ARGUMENTS PATH`, and returns its output.
fn openssl(arguments: &str, path: &Path) -> Vec<u8> {
    let mut command = Command::new("openssl");
    let output = command.args(arguments.split(' ')).arg(path).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Variants of a PEM file that mean the same.
fn variants(pem: &str, certificate: &str) -> Vec<(&'static str, Vec<u8>)> {
    let lines: Vec<&str> = pem.lines().collect();
    let begin = lines[0];
    let body = lines[1..lines.len() - 1].concat();
    let end = lines[lines.len() - 1];
    let (left, right) = body.split_at(20);
    vec![
        ("trailing blank lines", format!("{pem}\n\n").into()),
        ("leading blank line", format!("\n{pem}").into()),
        ("no final newline", pem.trim_end().into()),
        ("byte order mark", format!("\u{feff}{pem}").into()),
        ("CRLF", format!("\u{feff}{pem}\n").replace('\n', "\r\n").into()),
        ("trailing spaces", pem.replace('\n', " \t\n").into()),
        ("text around", format!("Bag Attributes\n  id: 1\n{pem}Done.\n").into()),
        ("Latin-1 text", [b"Schl\xfcssel\n", pem.as_bytes()].concat()),
        ("one long line", format!("{begin}\n{body}\n{end}\n").into()),
        ("short line", format!("{begin}\n{left}\n{right}\n{end}\n").into()),
        ("certificate after", format!("{pem}{certificate}").into()),
        ("chain before", format!("{}{pem}", certificate.repeat(50)).into()),
    ]
}

fn certificate(dir: &TempDir) -> String {
    let key = write(dir, PLAIN, 0o600);
    String::from_utf8(openssl("req -x509 -subj /CN=test -key", &key)).unwrap()
}

#[test]
fn private_keys_that_openssl_reads_give_the_same_key() {
    let dir = tempfile::tempdir().unwrap();
    let certificate = certificate(&dir);
    for pem in [PLAIN, ENCRYPTED] {
        let mut files = variants(pem, &certificate);
        let der = openssl("base64 -d -in", &write(&dir, body(pem), 0o600));
        files.push(("DER", der));
        for (name, bytes) in files {
            let path = write(&dir, bytes, 0o640);
            let ours = read(&path, Some("hemp")).unwrap_or_else(|error| panic!("{name}: {error}"));
            let theirs = openssl("pkey -passin pass:hemp -pubout -outform DER -in", &path);
            assert_eq!(Some(ours.public()), PublicKey::from_spki_der(&theirs), "{name}");
        }
    }
}

fn body(pem: &str) -> String {
    let lines = pem.lines().filter(|line| !line.starts_with("-----"));
    lines.flat_map(|line| [line, "\n"]).collect()
}

#[test]
fn public_keys_are_read_from_pem_der_and_hex_with_any_mode() {
    let dir = tempfile::tempdir().unwrap();
    let certificate = certificate(&dir);
    let private = write(&dir, PLAIN, 0o600);
    assert_eq!(read_public(&private).unwrap(), None);
    let key = read(&private, None).unwrap().public();
    let pem = String::from_utf8(openssl("pkey -pubout -in", &private)).unwrap();
    let mut files = variants(&pem, &certificate);
    files.extend([
        ("DER", key.spki_der().into()),
        ("hex", key.to_string().into()),
        ("hex line", format!("\u{feff} {key}\r\n\r\n").into()),
        ("upper-case hex", key.to_string().to_uppercase().into()),
    ]);
    for (name, bytes) in files {
        assert_eq!(read_public(&write(&dir, bytes, 0o666)).unwrap(), Some(key), "{name}");
    }
    for wrong in [String::new(), format!("{key}0"), format!("{key}\n{key}"), certificate] {
        let error = read_public(&write(&dir, &wrong, 0o644)).unwrap_err();
        assert!(matches!(error, KeyFileError::NotAPublicKeyFile { .. }), "{wrong}");
    }
    let x25519 = read_public(&write(&dir, pem.replace("K2Vw", "K2Vu"), 0o644));
    assert!(matches!(x25519, Err(KeyFileError::NotEd25519 { .. })));
}

#[test]
fn openssh_keys_are_named_whatever_their_mode() {
    let dir = tempfile::tempdir().unwrap();
    let private = "-----BEGIN OPENSSH PRIVATE KEY-----\nb3BlbnNzaC1rZXktdjEA\n-----END OPENSSH PRIVATE KEY-----\n";
    for (text, kind) in [
        (private, "private"),
        ("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5 user@host\n", "public"),
        ("ecdsa-sha2-nistp256 AAAAE2VjZHNh\n", "public"),
    ] {
        let path = write(&dir, text, 0o644);
        for error in [read(&path, None).unwrap_err(), read_public(&path).unwrap_err()] {
            let error = error.to_string();
            assert!(error.contains(&format!("{kind} key in OpenSSH format")), "{error}");
            assert!(error.contains("quipu key generate"), "{error}");
        }
    }
}

/// A key that `ssh-keygen` has written, and its last 32 bytes.
const OPENSSH: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKcbleuNotPq6UiDBcjrBqgTl6wCYHigxniCiGBc6cDc";
const OPENSSH_HEX: &str = "a71b95eb8da2d3eae9488305c8eb06a81397ac026078a0c6788288605ce9c0dc";

#[test]
fn exactly_one_openssh_ed25519_key_is_a_public_key() {
    let dir = tempfile::tempdir().unwrap();
    for text in [OPENSSH.to_owned(), format!("\u{feff}{OPENSSH}\tZoë at home\r\n\n")] {
        let path = write(&dir, text, 0o644);
        assert_eq!(read_public(&path).unwrap().unwrap().to_string(), OPENSSH_HEX);
        assert!(read(&path, None).unwrap_err().to_string().contains("agent:FILE"));
    }
    for text in [format!("{OPENSSH}\n{OPENSSH}"), format!("{OPENSSH}AAAA"), format!("sk-{OPENSSH}")] {
        assert_eq!(PublicKey::from_openssh(&text), None);
        let result = read_public(&write(&dir, text, 0o644));
        assert!(matches!(result, Err(KeyFileError::OpenSshPublicKey { .. })));
    }
}

proptest! {
    #[test]
    fn a_changed_openssh_line_never_gives_the_same_key(index in 0..OPENSSH.len(), text in "\\S{0,3}") {
        let mut line = OPENSSH.to_owned();
        line.replace_range(index..=index, &text);
        prop_assert_eq!(PublicKey::from_openssh(&line) == OPENSSH_HEX.parse().ok(), line == OPENSSH);
    }
}

#[test]
fn an_oversized_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = write(&dir, format!("{PLAIN}{}", "\n".repeat(256 * 1024)), 0o600);
    assert!(matches!(read(&path, None), Err(KeyFileError::TooLarge { .. })));
}

proptest! {
    #[test]
    fn no_bytes_around_a_key_change_it_and_none_inside_cause_a_panic(
        before: Vec<u8>,
        after: Vec<u8>,
        place in 0..PLAIN.len(),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let expected = read(&write(&dir, PLAIN, 0o600), None).unwrap().public();
        let around = write(&dir, [&before[..], b"\n", PLAIN.as_bytes(), &after].concat(), 0o600);
        prop_assert_eq!(read(&around, None).unwrap().public(), expected);
        let (head, tail) = PLAIN.as_bytes().split_at(place);
        let inside = write(&dir, [head, &before, tail].concat(), 0o600);
        let _ = (read(&inside, None), read_public(&inside));
    }
}
