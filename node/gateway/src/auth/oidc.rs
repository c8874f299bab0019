//! Verifies the bearer tokens (JWTs) of an OpenID Connect issuer, and maps their claims to a grant.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, Header, Validation, get_current_timestamp};
use parking_lot::Mutex;
use quipu_node::server::CurrentAccess;
use serde_json::Value;

use super::key_set::{KeyCache, KeySet, KeySource};
use super::{FORBIDDEN, Identity, Problem, ProblemType, invalid_token, jws};
use crate::config::{OidcSettings, RequiredClaim, TokenHash};

/// The limit that OpenID Connect sets for the `sub` claim.
const MAX_SUBJECT_BYTES: usize = 255;
const MAX_CACHED_TOKENS: usize = 4096;
/// The claims in which issuers name a token's kind: Keycloak's, Amazon Cognito's, and that of several libraries.
const KIND_CLAIMS: [&str; 3] = ["typ", "token_use", "token_type"];
/// Their values for a token that is no bearer access token. Other values pass, because some issuers use these claims
/// for something else. `DPoP` is an access token that is valid only with a proof, which the gateway does not check.
const OTHER_KINDS: [&str; 8] =
    ["ID", "id_token", "Serialized-ID", "Refresh", "refresh_token", "Offline", "Logout", "DPoP"];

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
        Self { settings, keys, verified: Mutex::default() }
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
        // RFC 8725, section 3.11: the issuer's keys also sign JWTs that grant no access.
        if !self.accepts_type(header.typ.as_deref().unwrap_or("JWT")) {
            return Err(invalid_token("has a `typ` that is not among the `token_types` of [oidc]"));
        }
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
        // A logout token need not have a `typ`. This claim marks it, and every other security event token (RFC 8417).
        if claims.get("events").is_some_and(Value::is_object) {
            return Err(invalid_token("reports an event, such as a logout; send an access token"));
        }
        for name in KIND_CLAIMS {
            let value = claims.get(name).and_then(Value::as_str).unwrap_or_default();
            if let Some(kind) = OTHER_KINDS.iter().find(|kind| kind.eq_ignore_ascii_case(value))
                && !self.accepts_type(kind)
            {
                return Err(invalid_token(&format!("has the `{name}` {kind}; send a bearer access token")));
            }
        }
        if let Some(name) = &self.settings.audience_claim {
            let audiences = self.settings.audience.as_slice();
            if !audiences.iter().any(|audience| has_claim(&claims, name, audience)) {
                return Err(invalid_token(&format!("does not have the audience in its `{name}` claim")));
            }
        }
        Ok((claims, keys))
    }

    fn accepts_type(&self, name: &str) -> bool {
        let wanted = media_type(name);
        self.settings.token_types.as_slice().iter().any(|it| media_type(it) == wanted)
    }

    fn decode(&self, token: &str, header: &Header, keys: &KeySet) -> Result<Value, ErrorKind> {
        let mut rules = Validation::new(header.alg);
        // An `aud` that is present must match even if it is not required (RFC 7519, section 4.1.3).
        match self.settings.audience_claim {
            Some(_) => rules.set_required_spec_claims(&["iss", "exp"]),
            None => rules.set_required_spec_claims(&["iss", "aud", "exp"]),
        }
        rules.set_issuer(&Vec::from_iter(self.settings.issuers()));
        rules.set_audience(self.settings.audience.as_slice());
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

    /// The caller's identity: `oidc:ISSUER#SUBJECT`, or `oidc:ISSUER?CLAIM#SUBJECT` for a claim other than `sub`.
    fn id_of(&self, claims: &Value) -> Result<String, Problem> {
        // The library also takes an array, but a token has one issuer (RFC 7519, section 4.1.1).
        let claimed = claims.get("iss").and_then(Value::as_str);
        let claimed = claimed.ok_or_else(|| refusal(&ErrorKind::InvalidClaimFormat("iss".to_owned())))?;
        let issuer = self.settings.issuers().find(|name| name.as_str() == claimed);
        let issuer = issuer.ok_or_else(|| refusal(&ErrorKind::InvalidIssuer))?;
        let names = self.settings.subject_claims.as_slice();
        let (name, subject) = names
            .iter()
            .find_map(|name| Some((name, find_claim(claims, name).filter(|value| !value.is_null())?)))
            .ok_or_else(|| refusal(&ErrorKind::MissingRequiredClaim(names.join("` or `"))))?;
        let subject = subject.as_str().unwrap_or_default();
        if !(1..=MAX_SUBJECT_BYTES).contains(&subject.len()) {
            return Err(refusal(&ErrorKind::InvalidClaimFormat(name.clone())));
        }
        // An issuer contains neither `?` nor `#`, the claim's name contains no `#`, and escaping is reversible, so
        // different callers get different ids.
        let id = match name.as_str() {
            "sub" => format!("oidc:{issuer}#{subject}"),
            _ => format!("oidc:{issuer}?{name}#{subject}"),
        };
        Ok(id.escape_default().to_string())
    }

    fn identity_of(&self, claims: &Value) -> Result<Identity, Problem> {
        let id = self.id_of(claims)?;
        let mut callers = self.settings.callers.iter();
        match callers.find(|caller| caller.claims.iter().all(|required| satisfies(claims, required))) {
            Some(caller) => Ok(Identity { id, grant: caller.grant.clone() }),
            None => {
                // The token is valid, so the access log can say who was refused.
                CurrentAccess::note(|line| line.set("caller", &id));
                Err(Problem::new(FORBIDDEN, format!("no entry of [[oidc.callers]] matches {id}")))
            }
        }
    }
}

/// The canonical form of a `typ`: letter case and the prefix `application/` do not count (RFC 7515, section 4.1.9).
fn media_type(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    name.strip_prefix("application/").unwrap_or(&name).to_owned()
}

fn satisfies(claims: &Value, required: &RequiredClaim) -> bool {
    match required.path.as_slice() {
        [name] => has_claim(claims, name, &required.value),
        path => {
            let claim = path.iter().try_fold(claims, |object, name| object.get(name));
            claim.is_some_and(|claim| contains(claim, &required.value))
        }
    }
}

/// The claim `name`. If no claim has that name, dots separate nested names.
fn find_claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let nested = || name.split('.').try_fold(claims, |object, part| object.get(part));
    claims.get(name).or_else(nested)
}

/// Whether the claim `name` equals `wanted` or lists it.
fn has_claim(claims: &Value, name: &str, wanted: &str) -> bool {
    match find_claim(claims, name) {
        Some(Value::String(words)) if matches!(name, "scope" | "scp") => words.split(' ').any(|word| word == wanted),
        claim => claim.is_some_and(|claim| contains(claim, wanted)),
    }
}

/// Whether `claim`, or an element of it, is `wanted` when written as text.
fn contains(claim: &Value, wanted: &str) -> bool {
    let values = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    values.iter().any(|value| match value {
        Value::String(text) => text == wanted,
        Value::Number(number) => number.to_string() == wanted,
        Value::Bool(flag) => wanted.parse() == Ok(*flag),
        _ => false,
    })
}

/// The 401 for an invalid token. The library's own messages can quote parts of the token.
fn refusal(error: &ErrorKind) -> Problem {
    let reason = match error {
        ErrorKind::InvalidSignature => "is not signed by a current key of the issuer",
        ErrorKind::ExpiredSignature => "has expired",
        ErrorKind::ImmatureSignature => "is not valid yet",
        ErrorKind::InvalidIssuer => "is from another issuer",
        ErrorKind::InvalidAudience => "is for another audience",
        ErrorKind::MissingRequiredClaim(name) if name == "aud" => {
            "has no valid `aud` claim; if the issuer sends none, set `audience_claim` in [oidc]"
        }
        ErrorKind::MissingRequiredClaim(name) if name == "sub" => {
            "has no valid `sub` claim; if the issuer sends none, set `subject_claims` in [oidc]"
        }
        ErrorKind::MissingRequiredClaim(name) | ErrorKind::InvalidClaimFormat(name) => {
            &format!("has no valid `{name}` claim")
        }
        _ => "is not a JWT with the algorithm RS256/384/512, PS256/384/512, ES256/384 or EdDSA",
    };
    invalid_token(reason)
}
