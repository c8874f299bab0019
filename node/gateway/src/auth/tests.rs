//! Tests of static tokens, the development token and reloading.

mod oidc;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use futures_util::FutureExt as _;

use super::*;

async fn call_with(auth: &Authenticator, values: &[&str]) -> Result<Caller, Problem> {
    let headers =
        HeaderMap::from_iter(values.iter().map(|value| (header::AUTHORIZATION, value.as_bytes().try_into().unwrap())));
    auth.authenticate(&headers).await
}

async fn caller(auth: &Authenticator, token: &str) -> Caller {
    call_with(auth, &[&format!("Bearer {token}")]).await.unwrap()
}

/// The caller's identity and key, or the status and detail of the refusal.
async fn outcome(auth: &Authenticator, token: &str) -> String {
    match call_with(auth, &[&format!("Bearer {token}")]).await {
        Ok(caller) => format!("200 {} with {}", caller.id(), caller.key()),
        Err(problem) => {
            let problem = serde_json::to_value(problem).unwrap();
            assert!(token.split('.').all(|part| part.len() < 16 || !problem.to_string().contains(part)));
            format!("{} {}", problem["status"], problem["detail"].as_str().unwrap())
        }
    }
}

async fn check(auth: &Authenticator, token: &str, expected: &str) {
    let outcome = outcome(auth, token).await;
    assert!(outcome.starts_with(expected), "expected {expected}, got {outcome}, for {token}");
}

async fn wait_until_revoked(caller: Caller) {
    tokio::time::timeout(Duration::from_secs(120), caller.revoked()).await.unwrap();
}

fn add(file: &ConfigFile, name: &str, namespace: &str, access: Access) -> String {
    file.add_token(name, Grant::new(format!("/{name}.key"), vec![namespace.into()], access)).unwrap()
}

#[tokio::test]
async fn a_token_gives_exactly_its_grant() {
    let dir = tempfile::tempdir().unwrap();
    let file = ConfigFile::in_dir(dir.path());
    let token = add(&file, "a", "usd", Access::Write);
    let reader = add(&file, "b", "*", Access::Read);
    let auth = Authenticator::open(file, None).unwrap();
    check(&auth, &token, "200 token:a with /a.key").await;
    check(&auth, &reader, "200 token:b with /b.key").await;

    let writer = caller(&auth, &token).await;
    let reader = caller(&auth, &reader).await;
    for access in [Access::Read, Access::Write] {
        for namespace in ["usd", "us", "usd.x", "USD", "", "*"] {
            assert_eq!(writer.require(access, namespace).is_ok(), namespace == "usd");
            assert_eq!(reader.require(access, namespace).is_ok(), access == Access::Read);
        }
    }
    for wrong in ["", &token[1..], &token.to_uppercase(), &hex::encode(hash_token(&token))] {
        check(&auth, wrong, "401 the token is unknown").await;
    }
    check(&auth, &"a".repeat(MAX_TOKEN_BYTES + 1), "401 the token has more than").await;
    let bearer = format!("bEARER  {token}");
    let basic = format!("Basic {token}");
    assert!(call_with(&auth, &[&bearer]).await.is_ok());
    for values in [&[] as &[&str], &[&token], &[&basic], &[&bearer, &bearer]] {
        assert!(call_with(&auth, values).await.is_err());
    }
}

#[tokio::test]
async fn a_change_of_the_file_applies_to_the_next_request_and_to_streams() {
    let dir = tempfile::tempdir().unwrap();
    let file = ConfigFile::in_dir(dir.path());
    let old = add(&file, "a", "usd", Access::Write);
    let auth = Authenticator::open(file.clone(), None).unwrap();
    let stream = caller(&auth, &old).await;
    check(&auth, &add(&file, "b", "usd", Access::Read), "200 token:b").await;
    assert_eq!(stream.clone().revoked().now_or_never(), None);

    let text = fs::read_to_string(file.path()).unwrap();
    fs::write(file.path(), "[[tok").unwrap();
    check(&auth, &old, "200 token:a").await;
    fs::write(file.path(), text.replace("usd", "eur")).unwrap();
    assert_eq!(stream.revoked().now_or_never(), Some(()));

    file.revoke_token("a").unwrap();
    check(&auth, &old, "401").await;
    let new = add(&file, "a", "usd", Access::Write);
    check(&auth, &new, "200 token:a").await;
    fs::remove_file(file.path()).unwrap();
    check(&auth, &new, "401").await;
    assert!(call_with(&auth, &[]).await.is_err());
}

#[tokio::test]
async fn the_development_token_is_private_lasts_and_works_only_in_development() {
    let dir = tempfile::tempdir().unwrap();
    let file = ConfigFile::in_dir(dir.path());
    let path = dir.path().join("token");
    let open = |is_development: bool| Authenticator::open(file.clone(), is_development.then_some((dir.path(), "k")));
    open(true).unwrap();
    let token = fs::read_to_string(&path).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(matches!(open(false), Err(ConfigError::NoAuthentication(_))));
    add(&file, "a", "usd", Access::Read);
    check(&open(true).unwrap(), token.trim(), "200 development with k").await;
    check(&open(true).unwrap(), "other", "401").await;
    check(&open(false).unwrap(), token.trim(), "401").await;
    fs::write(&path, "\n").unwrap();
    assert!(matches!(open(true), Err(ConfigError::Invalid(..))));
}
