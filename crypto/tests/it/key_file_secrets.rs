//! Keys from pipes, and keys that end up in messages.

use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, thread};

use proptest::prelude::*;
use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file::{self, KeyFileError, redact};

fn pem(key: &SecretKey) -> String {
    let dir = tempfile::tempdir().unwrap();
    key_file::write(&dir.path().join("key"), key, None).unwrap();
    fs::read_to_string(dir.path().join("key")).unwrap()
}

/// Calls `read` with the path of a pipe that gives `text`.
fn through_pipe<T>(text: String, read: impl FnOnce(&Path) -> T) -> T {
    let (reader, mut writer) = io::pipe().unwrap();
    thread::spawn(move || writer.write_all(text.as_bytes()));
    read(&PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd())))
}

#[test]
fn a_pipe_is_read_once_and_up_to_the_limit_of_a_file() {
    let key = SecretKey::from_seed([1; 32]);
    let padded = |length| format!("{}{}", pem(&key), " ".repeat(length - pem(&key).len()));
    through_pipe(padded(256 * 1024), |path| {
        assert!(!key_file::is_encrypted(path).unwrap());
        assert_eq!(key_file::read(path, None).unwrap().public(), key.public());
    });
    let error = |text| through_pipe(text, |path| key_file::read(path, None).unwrap_err());
    assert!(matches!(error(padded(256 * 1024 + 1)), KeyFileError::TooLarge { .. }));
    assert!(error(String::new()).to_string().contains("the pipe is empty"));
}

#[test]
fn a_fifo_is_opened_once() {
    let dir = tempfile::tempdir().unwrap();
    let key = SecretKey::from_seed([2; 32]);
    let path = dir.path().join("fifo");
    let text = pem(&key);
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    thread::scope(|scope| {
        scope.spawn(|| fs::write(&path, text).unwrap());
        assert_eq!(key_file::read_public(&path).unwrap(), None);
    });
    assert_eq!(key_file::read(&path, None).unwrap().public(), key.public());
}

#[test]
fn text_that_only_names_a_format_is_kept() {
    let error = KeyFileError::NotAKeyFile { path: "a".into() }.to_string();
    for text in [&error, "age-plugin-yubikey/identity", "AGE-SECRET-KEY-1", "é"] {
        assert!(!redact::has_key(text), "{text}");
    }
}

proptest! {
    #[test]
    fn no_key_survives_in_a_message(
        before: String,
        (start, end) in prop::sample::select(vec![
            ("AGE-SECRET-KEY-1", ""),
            ("AGE-SECRET-KEY-PQ-1", ""),
            ("AGE-PLUGIN-YUBIKEY-1", ""),
            ("MC4CAQAwBQYDK2VwBCIEI", ""),
            ("-----BEGIN PRIVATE KEY-----\\n", ""),
            ("-----BEGIN OPENSSH PRIVATE KEY-----\r\nAAAA\r\n", "\r\n-----END OPENSSH PRIVATE KEY-----\r\n"),
            ("-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\n", "\n-----END RSA PRIVATE KEY-----"),
        ]),
        secret in "[A-Z0-9]{20,70}",
        seed in "[0-9a-f]{64,128}",
    ) {
        let shown = redact::keys(&format!("{before}{start}{secret}{end}: missing {seed}"));
        prop_assert!(!shown.contains(&secret) && shown.ends_with(&format!(": missing {seed}")), "{}", shown);
        let error = key_file::read(Path::new(&seed), None).unwrap_err().to_string();
        prop_assert!(!error.contains(&seed[..20]), "{}", error);
    }
}
