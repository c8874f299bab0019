//! An issuer's public keys (JWKS), which a background task finds through OpenID Connect discovery and keeps current.
//!
//! A token with a known key never waits for the issuer. Tokens with unknown keys share the next fetch, so a new key
//! works on its first use, and no flood of tokens causes more than one fetch in [`MIN_FETCH_INTERVAL`].

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jsonwebtoken::jwk::{Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Header};
use reqwest::{Client, Url, redirect};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::jws;
use crate::config::{is_loopback, secure_url};

const MAX_DOCUMENT_BYTES: usize = 256 * 1024;
const MAX_KEYS: usize = 64;
/// The time limit of each request to the issuer.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause after a failed fetch.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long keys stay in use while the issuer is unavailable.
const MAX_KEY_AGE: Duration = Duration::from_secs(24 * 3600);

type FetchError = Box<dyn Error + Send + Sync>;

/// Where the keys come from, and how often.
#[derive(Clone, PartialEq)]
pub(super) struct KeySource {
    pub(super) issuer: String,
    pub(super) jwks_uri: Option<String>,
    pub(super) refresh: Duration,
}

/// A handle to the task that fetches the keys. The task ends when the last clone is dropped.
#[derive(Clone)]
pub(super) struct KeyCache {
    pub(super) source: KeySource,
    state: watch::Receiver<FetchState>,
    requests: mpsc::Sender<()>,
}

struct FetchState {
    /// When the latest finished fetch began, whether or not it succeeded.
    attempted_at: Option<Instant>,
    keys: Option<Arc<KeySet>>,
}

/// The result of one fetch.
pub(super) struct KeySet {
    /// When the fetch began.
    pub(super) fetched_at: Instant,
    keys: Vec<IssuerKey>,
    /// Why published keys are not in `keys`, for up to [`MAX_KEYS`] of them.
    problems: BTreeSet<String>,
}

struct IssuerKey {
    id: Option<String>,
    /// The only algorithm for this key, if the issuer names one.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct KeyDocument {
    /// Parsed one by one, so that a key of an unknown kind does not spoil the others.
    keys: Vec<Value>,
}

impl KeyCache {
    /// Begins with the keys of `previous`, if they come from the same place.
    pub(super) fn start(source: KeySource, previous: Option<&Self>) -> Self {
        let previous = previous.filter(|it| it.source.issuer == source.issuer && it.source.jwks_uri == source.jwks_uri);
        let (publisher, state) =
            watch::channel(FetchState { attempted_at: None, keys: previous.and_then(|it| it.current(Instant::now())) });
        let (requests, receiver) = mpsc::channel(1);
        tokio::spawn(source.clone().keep_current(publisher, receiver));
        Self { source, state, requests }
    }

    /// The cached keys, unless they are too old at `now`.
    pub(super) fn current(&self, now: Instant) -> Option<Arc<KeySet>> {
        let keys = self.state.borrow().keys.clone();
        keys.filter(|keys| now.duration_since(keys.fetched_at) < MAX_KEY_AGE)
    }

    /// Waits for keys that are `sufficient`, or else were fetched after this call. `None` if the issuer is unavailable.
    pub(super) async fn refreshed(&self, sufficient: impl Fn(&KeySet) -> bool) -> Option<Arc<KeySet>> {
        let now = Instant::now();
        let mut state = self.state.clone();
        let _already_requested = self.requests.try_send(());
        let wait = async {
            loop {
                let is_final = state.borrow_and_update().attempted_at >= Some(now);
                let keys = self.current(now).filter(|keys| keys.fetched_at >= now || sufficient(keys));
                if is_final || keys.is_some() {
                    return keys;
                }
                state.changed().await.ok()?;
            }
        };
        timeout(FETCH_TIMEOUT.saturating_add(MIN_FETCH_INTERVAL), wait).await.ok()?
    }
}

impl KeySet {
    fn new(document: KeyDocument, fetched_at: Instant) -> Self {
        let mut keys = Vec::new();
        let mut problems = BTreeSet::new();
        for json in document.keys {
            let label = label(json.get("kid").and_then(Value::as_str));
            match IssuerKey::parse(json) {
                Ok(key) => keys.push(key),
                Err(reason) if problems.len() < MAX_KEYS => {
                    problems.insert(format!("ignoring {label}: {reason}"));
                }
                Err(_) => {}
            }
        }
        if keys.is_empty() {
            problems.insert("the key set has no usable key, so every JWT is refused".to_owned());
        }
        Self { fetched_at, keys, problems }
    }

    /// What the log must say about this set. Any caller can cause a fetch, so nothing is repeated from `previous`.
    fn warnings(&self, previous: Option<&Self>) -> Vec<String> {
        let is_new = |problem: &&String| previous.is_none_or(|set| !set.problems.contains(*problem));
        let withdrawn = previous
            .into_iter()
            .flat_map(|set| &set.keys)
            .filter(|old| !self.keys.iter().any(|key| key.id == old.id))
            .map(|old| format!("dropped {} from the key set; its tokens are refused", label(old.id.as_deref())));
        self.problems.iter().filter(is_new).cloned().chain(withdrawn).collect()
    }

    /// The keys that may have signed a token. Keys and addresses in the header itself are never used.
    pub(super) fn candidates(&self, header: &Header) -> impl Iterator<Item = &DecodingKey> {
        self.keys
            .iter()
            .filter(|key| header.kid.is_none() || key.id == header.kid)
            .filter(|key| key.algorithm.is_none_or(|only| only == header.alg))
            .map(|key| &key.key)
            .filter(|key| key.family() == header.alg.family())
    }
}

impl IssuerKey {
    /// Fails with the reason for anything but a public key that can verify signatures.
    fn parse(mut json: Value) -> Result<Self, &'static str> {
        const MALFORMED: &str = "it is malformed, or of an unsupported type";
        // RFC 7515 forbids padding, but some issuers add it.
        for name in ["n", "e", "x", "y"] {
            if let Some(Value::String(text)) = json.get_mut(name) {
                text.truncate(text.trim_end_matches('=').len());
            }
        }
        let jwk = Jwk::deserialize(&json).map_err(|_| MALFORMED)?;
        let key = DecodingKey::from_jwk(&jwk).map_err(|_| MALFORMED)?;
        let common = jwk.common;
        if !matches!(common.public_key_use, None | Some(PublicKeyUse::Signature))
            || common.key_operations.is_some_and(|uses| !uses.contains(&KeyOperations::Verify))
        {
            return Err("it is not for signatures");
        }
        if !jws::is_supported(&key) {
            return Err("it is not RSA with 2048 to 8192 bits, P-256, P-384 or Ed25519");
        }
        let algorithm = match json.get("alg").and_then(Value::as_str).map(str::parse::<Algorithm>) {
            None => None,
            Some(Ok(algorithm)) if algorithm.family() == key.family() => Some(algorithm),
            Some(_) => return Err("its `alg` is not a supported signature algorithm for its type"),
        };
        Ok(Self { id: common.key_id, algorithm, key })
    }
}

/// Names a key in the log.
fn label(id: Option<&str>) -> String {
    id.map_or_else(
        || "a key without an id".to_owned(),
        |id| format!("the key {:.100}", id.escape_default().to_string()),
    )
}

impl KeySource {
    async fn keep_current(self, state: watch::Sender<FetchState>, mut requests: mpsc::Receiver<()>) {
        loop {
            let fetched_at = Instant::now();
            let (keys, pause) = match self.fetch(fetched_at).await {
                Ok(keys) => {
                    let previous = state.borrow().keys.clone();
                    for warning in keys.warnings(previous.as_deref()) {
                        tracing::warn!(issuer = self.issuer, "{warning}");
                    }
                    (Some(Arc::new(keys)), self.refresh)
                }
                Err(error) => {
                    tracing::warn!(issuer = self.issuer, error, "cannot fetch the issuer's keys");
                    (None, self.refresh.min(RETRY_INTERVAL))
                }
            };
            state.send_modify(|state| {
                state.attempted_at = Some(fetched_at);
                state.keys = keys.or(state.keys.take());
            });
            if let ((), Ok(None)) = tokio::join!(sleep(MIN_FETCH_INTERVAL), timeout(pause, requests.recv())) {
                return;
            }
        }
    }

    async fn fetch(&self, now: Instant) -> Result<KeySet, String> {
        let url = match &self.jwks_uri {
            Some(url) => secure_url("jwks_uri", url)?,
            None => self.discover().await?,
        };
        let set = KeySet::new(get(&url).await?, now);
        if set.keys.len() > MAX_KEYS {
            return Err(format!("{url} has more than {MAX_KEYS} signing keys"));
        }
        Ok(set)
    }

    async fn discover(&self) -> Result<Url, String> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let url = secure_url("issuer", &url)?;
        let DiscoveryDocument { issuer, jwks_uri } = get(&url).await?;
        if issuer != self.issuer {
            return Err(format!("{url} names the issuer {issuer:.200}, which `issuer` in [oidc] must equal exactly"));
        }
        let keys = secure_url("jwks_uri", &jwks_uri)?;
        if url.scheme() == "https" && keys.scheme() != "https" {
            return Err(format!("{url} names a key set without TLS"));
        }
        Ok(keys)
    }
}

async fn get<T: DeserializeOwned>(url: &Url) -> Result<T, String> {
    let body = download(url).await.map_err(|error| {
        let causes = std::iter::successors(Some(&*error as &dyn Error), |&error| error.source());
        format!("{url}: {}", causes.last().unwrap_or(&*error))
    })?;
    serde_json::from_slice(&body).map_err(|error| format!("{url}: {:.200}", error.to_string()))
}

async fn download(url: &Url) -> Result<Vec<u8>, FetchError> {
    let _already_installed = quipu_tls::provider().install_default();
    let mut client =
        Client::builder().user_agent("quipu-gateway").redirect(redirect::Policy::none()).timeout(FETCH_TIMEOUT);
    if is_loopback(url) {
        client = client.no_proxy();
    }
    if url.scheme() == "http" {
        // Loading the system's certificates fails on a machine that has none.
        client = client.tls_certs_only([]);
    }
    let client = tokio::task::spawn_blocking(|| client.build()).await??;
    let mut response = client.get(url.clone()).send().await?;
    if !response.status().is_success() {
        return Err(format!("the answer is {}", response.status()).into());
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_DOCUMENT_BYTES {
            return Err(format!("the answer has more than {MAX_DOCUMENT_BYTES} bytes").into());
        }
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn set_of(keys: &[Value]) -> KeySet {
        KeySet::new(KeyDocument { keys: keys.to_vec() }, Instant::now())
    }

    /// An RSA key of 2048 bits, with `field` set to `value`.
    fn key_with(field: &str, value: &str) -> Value {
        let mut key = json!({"kty": "RSA", "kid": "a", "n": format!("{}w", "_".repeat(341)), "e": "AQAB"});
        key[field] = value.into();
        key
    }

    #[test]
    fn an_unusable_or_withdrawn_key_is_reported_once() {
        let good = key_with("kid", "good");
        for (field, value, reason) in [
            ("n", "!", "it is malformed"),
            ("n", "AQAB", "it is not RSA with 2048"),
            ("use", "enc", "it is not for signatures"),
            ("alg", "ES256", "its `alg`"),
        ] {
            let set = set_of(&[good.clone(), key_with(field, value)]);
            let warnings = set.warnings(None);
            assert_eq!(warnings.len(), 1, "{warnings:?}");
            assert!(warnings[0].starts_with(&format!("ignoring the key a: {reason}")), "{warnings:?}");
            assert!(set.warnings(Some(&set)).is_empty());
        }
        let before = set_of(&[good.clone(), key_with("kid", "old\n")]);
        assert_eq!(
            set_of(&[good]).warnings(Some(&before)),
            ["dropped the key old\\n from the key set; its tokens are refused"]
        );
        assert!(set_of(&[]).warnings(None)[0].contains("no usable key"));
        let flood = Vec::from_iter((0..200).map(|id| json!({"kid": id.to_string()})));
        assert_eq!(set_of(&flood).warnings(None).len(), MAX_KEYS + 1);
    }

    proptest! {
        #[test]
        fn a_damaged_key_is_used_or_reported(field in "kty|kid|n|e|alg|use", value in "(?s).{0,8}={0,2}") {
            let set = set_of(&[key_with(&field, &value)]);
            prop_assert_eq!(set.keys.is_empty(), !set.warnings(None).is_empty());
            prop_assert!(!set.warnings(None).concat().contains(char::is_control));
        }
    }
}
