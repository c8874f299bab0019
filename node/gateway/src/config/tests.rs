//! Tests of the configuration's format, and of edits to the file.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

const FIXTURE: &str = include_str!("../../tests/fixtures/gateway.toml");

fn file_with(text: &str) -> (TempDir, ConfigFile) {
    let dir = tempfile::tempdir().unwrap();
    let file = ConfigFile::in_dir(dir.path());
    fs::write(file.path(), text).unwrap();
    (dir, file)
}

fn grant() -> Grant {
    Grant::new("/a \"b\"\n[[tokens]]".into(), vec!["usd".into()], Access::Read)
}

#[test]
fn the_first_format_opens_with_key_paths_relative_to_the_file() {
    let (dir, file) = file_with(FIXTURE);
    let mut config = file.read().unwrap();
    assert_eq!(config.tokens[0].sha256, hash_token("billing-secret"));
    assert_eq!(config.tokens[1].grant.requests_per_second, Some(500));
    let billing = dir.path().join("keys/billing.key");
    let keys = Vec::from_iter(config.grants_mut().map(|grant| grant.key.as_str()));
    assert_eq!(keys, [billing.to_str().unwrap(), "agent:/etc/quipu/auditor.pub", "/etc/quipu/shop.key"]);
    assert!(matches!(ConfigFile::at(billing).read(), Err(ConfigError::Io(..))));

    let (dir, file) = file_with(&FIXTURE.replace("agent:/etc/quipu/", "agent:"));
    let public = dir.path().join("auditor.pub");
    fs::write(&public, "").unwrap();
    assert_eq!(file.tokens().unwrap()[1].1.key, format!("agent:{}", public.display()));
}

#[test]
fn mistakes_are_located_and_a_pasted_token_is_not_repeated() {
    let hash = |token| hex::encode(hash_token(token));
    for (from, to, expected) in [
        (hash("billing-secret").as_str(), "SECRET", "line 4: `sha256` must be the token's SHA-256"),
        (&hash("billing-secret"), &hash(""), "an empty token"),
        (&hash("billing-secret"), &hash("auditor-secret"), "entry 2 of [[tokens]]: an earlier entry"),
        ("requests_per_second = 500", "token = 'SECRET'", "unknown field `token`"),
        ("claims =", "rate = 1\nclaims =", "unknown field `rate`"),
        ("= 500", "= 'SECRET'", "invalid type: string, expected u32"),
        ("= 500", "= SECRET", "line 15"),
        ("= 500", "= “SECRET”", "typographic quotes"),
        ("access = \"read\"", "", "missing field `access`"),
        ("\"read\"", "'SECRET'", "expected `read` or `write`"),
        ("\"billing\"", "'a b'", "a token's name"),
        ("keys/billing.key", "", "`key` must name"),
        ("orders", "order*", "`namespaces` must"),
        ("orders", "*", "`namespaces` must"),
        ("\"eur\"", "", "entry 1 of [[oidc.callers]]: `namespaces` must"),
        ("claims =", "claims = {} #", "`claims` needs"),
        ("claims =", "claims = { a.b = '' } #", "`claims` needs"),
        ("claims =", "claims = { a = 1, b = {} } #", "`claims` must map"),
        ("claims =", "claims = { a = ['SECRET'] } #", "`claims` must map"),
        ("claims =", "claims = { a = 1.5 } #", "`claims` must map"),
        ("keys/billing.key", &format!("qgw_{}", hash("")), "line 5 contains a token"),
        ("payer", "", "`claims` needs"),
        ("https://login.example.org/realms/bank", "", "`issuer` must be a name"),
        ("= 60", "= 60\nother_issuers = ['a?b']", "`other_issuers` must"),
        ("= 60", "= 60\nother_issuers = 1", "`other_issuers` must"),
        ("= 60", "= 60\naudience_claim = ''", "`audience_claim`"),
        ("= 60", "= 60\nsubject_claims = []", "`subject_claims` must"),
        ("= 60", "= 60\nsubject_claims = 'a#b'", "`subject_claims` cannot"),
        ("= 60", "= 60\ntoken_types = ['SECRET', 1]", "`token_types` must"),
        ("\"quipu-gateway\"", "[]", "`audience` must"),
        ("https://", "https://user:SECRET@", "without credentials"),
        ("uri = \"https://", "uri = \"http://localhost.", "`jwks_uri` must"),
        ("/bank", "/bank#", "fragment"),
        ("quipu-gateway", "", "`audience`"),
        ("= 60", "= 0", "`refresh_seconds`"),
        ("= 30", "= 301", "`leeway_seconds`"),
        ("#", &"#".repeat(1 << 20), "limited to 1048576 bytes"),
    ] {
        let error = file_with(&FIXTURE.replacen(from, to, 1)).1.tokens().expect_err(expected).to_string();
        assert!(error.contains(expected) && !error.contains("SECRET"), "{expected}: {error}");
    }
    let insecure = FIXTURE.replacen("https://", "http://", 1);
    assert!(Config::parse(&insecure).is_ok());
    let error = Config::parse(&insecure.replace("jwks_uri", "#")).err().unwrap();
    assert!(error.contains("`issuer` must be an https://") && error.contains("set `jwks_uri`"));
    // The line is valid TOML, so its typographic quote is not the cause.
    let mistyped = file_with(&FIXTURE.replacen("= 60", "= 'Bob’s'", 1));
    assert!(!mistyped.1.tokens().unwrap_err().to_string().contains("typographic"));
}

#[test]
fn edits_keep_comments_links_and_the_mode() {
    let (dir, target) = file_with(FIXTURE);
    let file = ConfigFile::at(dir.path().join("link"));
    symlink(target.path(), file.path()).unwrap();
    fs::set_permissions(target.path(), fs::Permissions::from_mode(0o640)).unwrap();
    let text = || fs::read_to_string(target.path()).unwrap();

    let token = file.add_token("new", grant()).unwrap();
    assert!(text().starts_with(FIXTURE) && !text().contains(&token[4..]));
    assert_eq!(file.tokens().unwrap()[2], ("new".into(), grant()));
    assert!(file.add_token("new", grant()).unwrap_err().to_string().contains("exists"));
    file.revoke_token("auditor").unwrap();
    file.revoke_token("new").unwrap();
    let cut = FIXTURE.rfind("[[tokens]]").unwrap()..FIXTURE.find("# Single").unwrap();
    assert_eq!(text().trim(), FIXTURE.replace(&FIXTURE[cut], "").trim());
    assert_eq!(fs::metadata(target.path()).unwrap().permissions().mode() & 0o777, 0o640);
    assert!(matches!(file.revoke_token("new"), Err(ConfigError::UnknownToken(_))));
}

#[test]
fn revoking_removes_every_entry_of_the_name_and_no_other() {
    let (_dir, file) = file_with(&FIXTURE.replace("\"auditor\"", "'billing'"));
    file.revoke_token("billing").unwrap();
    assert_eq!(file.tokens().unwrap(), []);

    let entry = |name| format!("{{name='{name}',sha256='{name:0>64}',key='k',namespaces=['*'],access='read'}}");
    let (_dir, file) = file_with(&format!("tokens = [\n{}, {}\n]", entry("a"), entry("b")));
    assert!(file.revoke_token("a").unwrap_err().to_string().contains("edit the file yourself"));
    assert_eq!(file.tokens().unwrap().len(), 2);
}

#[test]
fn concurrent_edits_are_all_kept() {
    let (_dir, file) = &file_with(FIXTURE);
    std::thread::scope(|threads| {
        for number in 0..8 {
            threads.spawn(move || file.add_token(&number.to_string(), grant()).unwrap());
        }
        file.revoke_token("billing").unwrap();
    });
    assert_eq!(file.tokens().unwrap().len(), 9);
}

proptest! {
    #[test]
    fn a_damaged_file_gives_a_printable_error_that_says_where(at in 0..FIXTURE.len(), damage in "(?s).{0,6}") {
        if let Err(error) = Config::parse(&[&FIXTURE[..at], &damage, &FIXTURE[at..][1..]].concat()) {
            prop_assert!(["line ", "entry ", "[oidc]"].iter().any(|start| error.starts_with(start)));
            prop_assert!(!error.contains(char::is_control));
        }
    }
}
