//! Verifies the bearer tokens (JWTs) of an OpenID Connect issuer, and maps their claims to a grant.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, Header, Validation, get_current_timestamp};
use parking_lot::Mutex;
use serde_json::Value;

use super::key_set::{KeyCache, KeySet, KeySource};
use super::{FORBIDDEN, Identity, Problem, ProblemType, UNAUTHORIZED, jws};
use crate::config::{OidcSettings, TokenHash};

/// The limit that OpenID Connect sets for the `sub` claim.
const MAX_SUBJECT_BYTES: usize = 255;
const MAX_CACHED_TOKENS: usize = 4096;

const ISSUER_UNAVAILABLE: ProblemType = (
    "issuer_unavailable",
    StatusCode::SERVICE_UNAVAILABLE,
    "The identity provider is unavailable",
    "retry the same request later; the gateway's log has the cause",
);

pub(super) struct OidcVerifier {
    settings: OidcSettings,
    pub(super) keys: KeyCache,
    /// A caller sends the same token many times, and this saves verifying its signature for each request.
    verified: Mutex<HashMap<TokenHash, VerifiedToken>>,
}

struct VerifiedToken {
    identity: Arc<Identity>,
    /// The `exp` claim, in seconds since 1970.
    expires: u64,
    /// Identifies the key set that verified the token. The next set may lack its key.
    keys_fetched_at: Instant,
}

impl OidcVerifier {
    /// Takes over the keys of `previous` if possible, so that a reload does not depend on the issuer.
    pub(super) fn new(settings: OidcSettings, previous: Option<&Self>) -> Self {
        jws::install_provider();
        let source = KeySource {
            issuer: settings.issuer.clone(),
            jwks_uri: settings.jwks_uri.clone(),
            refresh: Duration::from_secs(settings.refresh_seconds),
        };
        let keys = match previous {
            Some(previous) if previous.keys.source == source => previous.keys.clone(),
            _ => KeyCache::start(source, previous.map(|previous| &previous.keys)),
        };
        Self {
            settings,
            keys,
            verified: Mutex::default(),
        }
    }

    pub(super) async fn identify(&self, token: &str, hash: TokenHash) -> Result<Arc<Identity>, Problem> {
        let keys = self.keys.current(Instant::now());
        if let (Some(keys), Some(known)) = (&keys, self.verified.lock().get(&hash))
            && known.keys_fetched_at == keys.fetched_at
            && get_current_timestamp() < known.expires
        {
            return Ok(Arc::clone(&known.identity));
        }
        let (claims, keys) = self.verify(token, keys).await?;
        let identity = Arc::new(self.identity_of(&claims)?);
        let mut verified = self.verified.lock();
        if verified.len() >= MAX_CACHED_TOKENS {
            verified.clear();
        }
        let entry = VerifiedToken {
            identity: Arc::clone(&identity),
            expires: claims.get("exp").and_then(Value::as_u64).unwrap_or(0),
            keys_fetched_at: keys.fetched_at,
        };
        verified.insert(hash, entry);
        Ok(identity)
    }

    /// Returns a valid token's claims, and the key set that has its key.
    async fn verify(&self, token: &str, cached: Option<Arc<KeySet>>) -> Result<(Value, Arc<KeySet>), Problem> {
        let header = jsonwebtoken::decode_header(token).ok();
        let header = header.filter(|header| header.alg.family() != AlgorithmFamily::Hmac);
        let header = header.ok_or_else(|| refusal(&ErrorKind::InvalidToken))?;
        // Without a key id, only the signature can show whether the key is known.
        let has_key = |keys: &KeySet| match header.kid {
            Some(_) => keys.candidates(&header).next().is_some(),
            None => !matches!(self.decode(token, &header, keys), Err(ErrorKind::InvalidSignature)),
        };
        let keys = match cached {
            Some(keys) if has_key(&keys) => keys,
            _ => self.keys.refreshed(has_key).await.ok_or_else(|| {
                Problem::new(ISSUER_UNAVAILABLE, "the gateway cannot fetch the token's key").with_retry_after(1000)
            })?,
        };
        let claims = self.decode(token, &header, &keys).map_err(|error| refusal(&error))?;
        Ok((claims, keys))
    }

    fn decode(&self, token: &str, header: &Header, keys: &KeySet) -> Result<Value, ErrorKind> {
        let mut rules = Validation::new(header.alg);
        rules.set_required_spec_claims(&["iss", "aud", "exp"]);
        rules.set_issuer(&[&self.settings.issuer]);
        rules.set_audience(&[&self.settings.audience]);
        rules.validate_nbf = true;
        rules.leeway = self.settings.leeway_seconds;
        for key in keys.candidates(header) {
            match jsonwebtoken::decode(token, key, &rules).map_err(jsonwebtoken::errors::Error::into_kind) {
                Err(ErrorKind::InvalidSignature) => {}
                decoded => return decoded.map(|token| token.claims),
            }
        }
        Err(ErrorKind::InvalidSignature)
    }

    fn identity_of(&self, claims: &Value) -> Result<Identity, Problem> {
        let subject = claims.get("sub").and_then(Value::as_str).unwrap_or_default();
        if !(1..=MAX_SUBJECT_BYTES).contains(&subject.len()) {
            return Err(refusal(&ErrorKind::MissingRequiredClaim("sub".to_owned())));
        }
        // An issuer contains no `#`, and escaping is reversible, so different callers get different ids.
        let id = format!("oidc:{}#{subject}", self.settings.issuer)
            .escape_default()
            .to_string();
        let mut callers = self.settings.callers.iter();
        match callers.find(|caller| caller.claims.iter().all(|(name, value)| has_claim(claims, name, value))) {
            Some(caller) => Ok(Identity {
                id,
                grant: caller.grant.clone(),
            }),
            None => Err(Problem::new(
                FORBIDDEN,
                format!("no entry of [[oidc.callers]] matches {id}"),
            )),
        }
    }
}

/// Whether the claim `name` equals `wanted` or lists it. If no claim has that name, dots separate nested names.
fn has_claim(claims: &Value, name: &str, wanted: &str) -> bool {
    let nested = || name.split('.').try_fold(claims, |object, part| object.get(part));
    match claims.get(name).or_else(nested) {
        Some(Value::String(words)) if matches!(name, "scope" | "scp") => words.split(' ').any(|word| word == wanted),
        Some(Value::String(value)) => value == wanted,
        Some(Value::Array(values)) => values.iter().any(|value| value == wanted),
        Some(Value::Bool(value)) => wanted.parse() == Ok(*value),
        _ => false,
    }
}

/// The 401 for an invalid token. The library's own messages can quote parts of the token.
fn refusal(error: &ErrorKind) -> Problem {
    let reason = match error {
        ErrorKind::InvalidSignature => "is not signed by a current key of the issuer",
        ErrorKind::ExpiredSignature => "has expired",
        ErrorKind::ImmatureSignature => "is not valid yet",
        ErrorKind::InvalidIssuer => "is from another issuer",
        ErrorKind::InvalidAudience => "is for another audience",
        ErrorKind::MissingRequiredClaim(name) | ErrorKind::InvalidClaimFormat(name) => {
            &format!("has no valid `{name}` claim")
        }
        _ => "is not a JWT with the algorithm RS256/384/512, PS256/384/512, ES256/384 or EdDSA",
    };
    Problem::new(UNAUTHORIZED, format!("the token {reason}"))
}
