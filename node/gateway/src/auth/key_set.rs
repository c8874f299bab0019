//! An issuer's public keys (JWKS), which a background task finds through OpenID Connect discovery and keeps current.
//!
//! A token with a known key never waits for the issuer. Tokens with unknown keys share the next fetch, so a new key
//! works on its first use, and no flood of tokens causes more than one fetch in [`MIN_FETCH_INTERVAL`].

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jsonwebtoken::jwk::{Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header};
use reqwest::{Client, Url, redirect};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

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
        let (publisher, state) = watch::channel(FetchState {
            attempted_at: None,
            keys: previous.and_then(|it| it.current(Instant::now())),
        });
        let (requests, receiver) = mpsc::channel(1);
        tokio::spawn(source.clone().keep_current(publisher, receiver));
        Self {
            source,
            state,
            requests,
        }
    }

    /// The cached keys, unless they are too old at `now`.
    pub(super) fn current(&self, now: Instant) -> Option<Arc<KeySet>> {
        let keys = self.state.borrow().keys.clone();
        keys.filter(|keys| now.duration_since(keys.fetched_at) < MAX_KEY_AGE)
    }

    /// Waits for keys that are `sufficient`, or else were fetched after this call. `None` if the issuer is unavailable.
    pub(super) async fn refreshed(&self, sufficient: impl Fn(&KeySet) -> bool) -> Option<Arc<KeySet>> {
        let (now, mut state) = (Instant::now(), self.state.clone());
        let _already_requested = self.requests.try_send(());
        let wait = async {
            loop {
                let is_final = state.borrow_and_update().attempted_at >= Some(now);
                let keys = self
                    .current(now)
                    .filter(|keys| keys.fetched_at >= now || sufficient(keys));
                if is_final || keys.is_some() {
                    return keys;
                }
                state.changed().await.ok()?;
            }
        };
        timeout(FETCH_TIMEOUT.saturating_add(MIN_FETCH_INTERVAL), wait)
            .await
            .ok()?
    }
}

impl KeySet {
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
    /// Returns `None` for anything but a public key for signatures.
    fn parse(json: &Value) -> Option<Self> {
        let jwk = Jwk::deserialize(json).ok()?;
        let (key, common) = (DecodingKey::from_jwk(&jwk).ok()?, jwk.common);
        let algorithm = json
            .get("alg")
            .and_then(Value::as_str)
            .map(str::parse)
            .transpose()
            .ok()?;
        let is_for_signatures = key.family() != AlgorithmFamily::Hmac
            && matches!(common.public_key_use, None | Some(PublicKeyUse::Signature))
            && common
                .key_operations
                .is_none_or(|uses| uses.contains(&KeyOperations::Verify));
        is_for_signatures.then_some(Self {
            id: common.key_id,
            algorithm,
            key,
        })
    }
}

impl KeySource {
    async fn keep_current(self, state: watch::Sender<FetchState>, mut requests: mpsc::Receiver<()>) {
        loop {
            let fetched_at = Instant::now();
            let (keys, pause) = match self.fetch().await {
                Ok(keys) => (Some(Arc::new(KeySet { fetched_at, keys })), self.refresh),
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

    async fn fetch(&self) -> Result<Vec<IssuerKey>, String> {
        let url = match &self.jwks_uri {
            Some(url) => secure_url("jwks_uri", url)?,
            None => self.discover().await?,
        };
        let document: KeyDocument = get(&url).await?;
        let keys = Vec::from_iter(document.keys.iter().filter_map(IssuerKey::parse));
        if keys.len() > MAX_KEYS {
            return Err(format!("{url} has more than {MAX_KEYS} signing keys"));
        }
        Ok(keys)
    }

    async fn discover(&self) -> Result<Url, String> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let url = secure_url("issuer", &url)?;
        let DiscoveryDocument { issuer, jwks_uri } = get(&url).await?;
        if issuer != self.issuer {
            return Err(format!(
                "{url} names the issuer {issuer:.200}, which `issuer` in [oidc] must equal exactly"
            ));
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
    let _already_installed = rustls::crypto::ring::default_provider().install_default();
    let mut client = Client::builder()
        .user_agent("quipu-gateway")
        .redirect(redirect::Policy::none())
        .timeout(FETCH_TIMEOUT);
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
