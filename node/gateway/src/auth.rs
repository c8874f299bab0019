//! Authentication and access control: turns a request's bearer token into a [`Caller`].
//!
//! Invariants:
//! - There is no anonymous caller. If the last token is revoked, every request is refused.
//! - Each request is checked against the configuration file as it is then, at the cost of one `stat`. If the file has
//!   become invalid, the last valid version applies.
//! - No token is logged or echoed, and no type that holds one implements `Debug`.

mod jws;
mod key_set;
mod oidc;
mod rate_limit;

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, StatusCode, header};
use parking_lot::Mutex;
use quipu_ledger::operation::Namespace;
use quipu_node::server::{CurrentAccess, Problem, ProblemType};

use self::oidc::OidcVerifier;
use self::rate_limit::CallerLimits;
use crate::config::{
    ALL_NAMESPACES, Access, Config, ConfigError, ConfigFile, FileVersion, Grant, TokenHash, development_token,
    hash_token,
};

const MAX_TOKEN_BYTES: usize = 16 * 1024;
/// How often the token of an open stream is checked, and how often an unusable configuration file is read again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

const UNAUTHORIZED: ProblemType = (
    "unauthorized",
    StatusCode::UNAUTHORIZED,
    "A valid token is required",
    "send `Authorization: Bearer TOKEN`, with a token from `quipu gateway token add` or from the identity provider",
);
pub(crate) const FORBIDDEN: ProblemType = (
    "forbidden",
    StatusCode::FORBIDDEN,
    "The token does not allow this request",
    "ask the gateway's operator for access, which is set in gateway.toml",
);

/// Checks the tokens of one gateway. Clones share their state.
#[derive(Clone)]
pub(crate) struct Authenticator(Arc<Shared>);

struct Shared {
    file: ConfigFile,
    development: Option<(TokenHash, Arc<Identity>)>,
    loaded: Mutex<Loaded>,
    rate_limiter: Mutex<CallerLimits>,
}

/// The result of the latest attempt to read the configuration file.
struct Loaded {
    version: FileVersion,
    /// When the attempt failed, if it did. The cause may pass, and a revocation must not be lost to it.
    failed_at: Option<Instant>,
    policy: Arc<Policy>,
}

/// The callers of one version of the configuration file.
struct Policy {
    /// The time of a lookup depends only on hashes, so it reveals nothing about a token.
    tokens: HashMap<TokenHash, Arc<Identity>>,
    oidc: Option<OidcVerifier>,
    member_keys: BTreeSet<String>,
}

#[derive(PartialEq)]
struct Identity {
    id: String,
    grant: Grant,
}

/// The authenticated sender of a request.
#[derive(Clone)]
pub(crate) struct Caller {
    identity: Arc<Identity>,
    token: Arc<str>,
    authenticator: Authenticator,
}

impl Authenticator {
    /// Reads the configuration, and fails if it admits no caller. It must be called in a Tokio runtime.
    ///
    /// On a development network, `development` is the folder for the token file, and the key that signs for its holder.
    pub(crate) fn open(file: ConfigFile, development: Option<(&Path, &str)>) -> Result<Self, ConfigError> {
        let version = file.version();
        let policy = Arc::new(Policy::new(file.read()?, None));
        let development = match development {
            Some((dir, key)) => {
                let grant = Grant::new(key.to_owned(), vec![ALL_NAMESPACES.to_owned()], Access::Write);
                let id = "development".to_owned();
                Some((hash_token(&development_token(dir)?), Arc::new(Identity { id, grant })))
            }
            None if policy.member_keys.is_empty() => return Err(ConfigError::NoAuthentication(file.path().into())),
            None => None,
        };
        Ok(Self(Arc::new(Shared {
            file,
            development,
            loaded: Mutex::new(Loaded { version, failed_at: None, policy }),
            rate_limiter: Mutex::default(),
        })))
    }

    /// The member keys of all current callers.
    pub(crate) fn keys(&self) -> BTreeSet<String> {
        let mut keys = self.policy().member_keys.clone();
        keys.extend(self.0.development.iter().map(|(_, caller)| caller.grant.key.clone()));
        keys
    }

    /// Identifies the sender of a request, and counts the request against its rate limit.
    pub(crate) async fn authenticate(&self, headers: &HeaderMap) -> Result<Caller, Problem> {
        let token = bearer_token(headers)?;
        let identity = self.identify(token).await?;
        CurrentAccess::note(|line| line.set("caller", &identity.id));
        self.0.rate_limiter.lock().check(&identity, Instant::now())?;
        Ok(Caller { identity, token: token.into(), authenticator: self.clone() })
    }

    async fn identify(&self, token: &str) -> Result<Arc<Identity>, Problem> {
        let hash = hash_token(token);
        let policy = self.policy();
        match (policy.tokens.get(&hash), &self.0.development, &policy.oidc) {
            (Some(identity), ..) => Ok(Arc::clone(identity)),
            (_, Some((known, identity)), _) if *known == hash => Ok(Arc::clone(identity)),
            (.., Some(oidc)) if token.contains('.') => oidc.identify(token, hash).await,
            _ => Err(invalid_token("is unknown or has been revoked")),
        }
    }

    /// The current policy. Reads the file again if it has changed.
    fn policy(&self) -> Arc<Policy> {
        let version = self.0.file.version();
        let mut loaded = self.0.loaded.lock();
        let has_changed = std::mem::replace(&mut loaded.version, version) != version;
        if has_changed || loaded.failed_at.is_some_and(|time| time.elapsed() >= RECHECK_INTERVAL) {
            let config = self.0.file.read();
            loaded.failed_at = config.is_err().then(Instant::now);
            match config {
                Ok(config) => {
                    tracing::info!(tokens = config.tokens.len(), "reloaded the callers");
                    loaded.policy = Arc::new(Policy::new(config, loaded.policy.oidc.as_ref()));
                }
                Err(error) if has_changed => tracing::error!(%error, "cannot reload; the previous callers keep access"),
                Err(_) => {}
            }
        }
        Arc::clone(&loaded.policy)
    }
}

impl Policy {
    fn new(mut config: Config, previous: Option<&OidcVerifier>) -> Self {
        let member_keys = config.grants_mut().map(|grant| grant.key.clone()).collect();
        let tokens = config.tokens.into_iter().map(|token| {
            let id = format!("token:{}", token.name);
            let grant = token.grant;
            (token.sha256, Arc::new(Identity { id, grant }))
        });
        Self {
            tokens: tokens.collect(),
            oidc: config.oidc.map(|settings| OidcVerifier::new(settings, previous)),
            member_keys,
        }
    }
}

impl Caller {
    /// The caller's identity in printable ASCII: `token:NAME`, `oidc:ISSUER#SUBJECT`, `oidc:ISSUER?CLAIM#SUBJECT` or
    /// `development`. It stays the same when the caller gets a new token. Stored idempotency keys depend on it, so its
    /// format must never change.
    pub(crate) fn id(&self) -> &str {
        &self.identity.id
    }

    /// The member key that signs for the caller: `agent:KEY`, or the path of a key file.
    pub(crate) fn key(&self) -> &str {
        &self.identity.grant.key
    }

    /// The name of the caller's member if that is hosted. [`Self::key`] then only connects.
    pub(crate) fn hosted_member(&self) -> Option<&str> {
        self.identity.grant.member.as_deref()
    }

    /// Fails with 403 for a hosted member.
    pub(crate) fn refuse_hosted(&self, reason: &str) -> Result<(), Problem> {
        let refusal = |_| Err(Problem::new(FORBIDDEN, format!("{} is a hosted member, {reason}", self.id())));
        self.hosted_member().map_or(Ok(()), refusal)
    }

    /// The namespaces in which the caller has only its own part. [`Self::may`] is false for them, so a route that does
    /// not know of parts refuses.
    pub(crate) fn own(&self) -> &[String] {
        &self.identity.grant.own
    }

    /// Whether `namespace` is among [`Self::own`].
    pub(crate) fn shares(&self, namespace: &Namespace) -> bool {
        self.own().iter().any(|name| name == namespace.as_str())
    }

    /// Fails with 403 if the caller is kept apart from its rivals, as a hosted member or by an own part. `action` would
    /// show what they do.
    pub(crate) fn refuse_confined(&self, action: &str) -> Result<(), Problem> {
        if self.hosted_member().is_none() && self.own().is_empty() {
            return Ok(());
        }
        Err(Problem::new(FORBIDDEN, format!("{} has `member` or `own`, and so cannot {action}", self.id())))
    }

    /// Fails with 403 unless the caller has `access` to what it may use.
    pub(crate) fn require_access(&self, access: Access) -> Result<(), Problem> {
        if access <= self.identity.grant.access {
            return Ok(());
        }
        Err(Problem::new(FORBIDDEN, format!("{} has no {access} access", self.id())))
    }

    /// Counts a write request against the caller's `bytes_per_day`, or fails with 429.
    pub(crate) fn count_write(&self, bytes: usize) -> Result<(), Problem> {
        let Some(limit) = self.identity.grant.bytes_per_day else { return Ok(()) };
        self.authenticator.0.rate_limiter.lock().check_bytes(self.id(), limit, bytes, Instant::now())
    }

    /// The caller's namespaces, or `None` if it has all.
    pub(crate) fn namespaces(&self) -> Option<&[String]> {
        Some(self.identity.grant.namespaces.as_slice()).filter(|names| *names != [ALL_NAMESPACES])
    }

    pub(crate) fn may(&self, access: Access, namespace: &str) -> bool {
        let is_listed = |names: &[String]| names.iter().any(|name| name == namespace);
        access <= self.identity.grant.access && self.namespaces().is_none_or(is_listed)
    }

    /// Fails with 403 unless the caller has `access` to `namespace`.
    pub(crate) fn require(&self, access: Access, namespace: &str) -> Result<(), Problem> {
        if self.may(access, namespace) {
            return Ok(());
        }
        let detail = match namespace {
            ALL_NAMESPACES => format!("{} needs {access} access to all namespaces for this request", self.id()),
            _ => format!("{} has no {access} access to the namespace {namespace}", self.id()),
        };
        Err(Problem::new(FORBIDDEN, detail))
    }

    /// Fails with 403 unless the caller has `access` to the private values of `namespace`.
    pub(crate) fn require_private(&self, access: Access, namespace: &str) -> Result<(), Problem> {
        if Some(access) <= self.identity.grant.private {
            return self.require(Access::Read, namespace);
        }
        let detail = format!("{} needs `private = \"{access}\"` for this request in {namespace}", self.id());
        Err(Problem::new(FORBIDDEN, detail))
    }

    /// Fails with 403 unless the caller has `access` to every namespace.
    pub(crate) fn require_all(&self, access: Access) -> Result<(), Problem> {
        self.require(access, ALL_NAMESPACES)
    }

    /// Resolves when the token has expired or been revoked, or its grant has changed. A stream must end then.
    pub(crate) async fn revoked(self) {
        while self.is_unchanged().await {
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Whether the token is still valid, and has the same grant.
    pub(crate) async fn is_unchanged(&self) -> bool {
        self.authenticator.identify(&self.token).await.is_ok_and(|identity| identity == self.identity)
    }
}

fn bearer_token(headers: &HeaderMap) -> Result<&str, Problem> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(Problem::new(UNAUTHORIZED, "the request needs one Authorization header"));
    };
    let (scheme, token) = value.to_str().unwrap_or_default().split_once(' ').unwrap_or_default();
    if !scheme.eq_ignore_ascii_case("bearer") {
        return Err(Problem::new(UNAUTHORIZED, "the Authorization header must be `Bearer` and a token"));
    }
    if token.len() > MAX_TOKEN_BYTES {
        return Err(invalid_token(&format!("has more than {MAX_TOKEN_BYTES} bytes")));
    }
    Ok(token.trim())
}

/// The 401 for a request that has a token.
fn invalid_token(reason: &str) -> Problem {
    Problem::new(UNAUTHORIZED, format!("the token {reason}")).with_invalid_token()
}

#[cfg(test)]
mod tests;
