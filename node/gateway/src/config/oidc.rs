//! The `[oidc]` section of `gateway.toml`: which JWTs are valid, and what their holders may do.

use reqwest::Url;
use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};

use super::{Grant, ensure, secure_url};

const MAX_REFRESH_SECONDS: u64 = 3600;
const MAX_LEEWAY_SECONDS: u64 = 300;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct OidcSettings {
    /// The value of the `iss` claim. Without `jwks_uri`, it is also the address for discovery.
    pub(crate) issuer: String,
    /// Further values of `iss`, for tokens that the same keys sign.
    other_issuers: Option<Names>,
    pub(crate) audience: Names,
    /// The claim that must contain the audience, in place of `aud`.
    pub(crate) audience_claim: Option<String>,
    /// The first of these claims that a token has identifies the caller.
    #[serde(default = "default_subject_claims")]
    pub(crate) subject_claims: Names,
    /// The accepted values of the header `typ`, and the kinds of token that are accepted besides access tokens.
    #[serde(default = "default_token_types")]
    pub(crate) token_types: Names,
    /// The address of the key set. By default, the issuer's discovery document names it.
    pub(crate) jwks_uri: Option<String>,
    /// How often the key set is fetched, and so how long a key stays valid after the issuer has withdrawn it.
    #[serde(default = "seconds::<300>")]
    pub(crate) refresh_seconds: u64,
    /// How far the clocks of the issuer and the gateway may differ.
    #[serde(default = "seconds::<5>")]
    pub(crate) leeway_seconds: u64,
    #[serde(default)]
    pub(crate) callers: Vec<OidcCaller>,
}

/// A setting that takes a string or a list of strings.
#[derive(Deserialize)]
#[serde(untagged)]
pub(crate) enum Names {
    One(String),
    Many(Vec<String>),
    /// Validation refuses this, because it can name the setting and the parser cannot.
    Invalid(IgnoredAny),
}

/// An entry of `[[oidc.callers]]`, which applies to a token that has all of `claims`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct OidcCaller {
    #[serde(deserialize_with = "read_claims")]
    pub(crate) claims: Vec<RequiredClaim>,
    #[serde(flatten)]
    pub(crate) grant: Grant,
}

/// A value in `claims`, as text, and the keys of the TOML tables that lead to it.
pub(crate) struct RequiredClaim {
    pub(crate) path: Vec<String>,
    pub(crate) value: String,
}

impl Names {
    pub(crate) fn as_slice(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Many(names) => names,
            Self::Invalid(_) => &[],
        }
    }

    fn validate(&self, field: &str) -> Result<(), String> {
        ensure(
            !self.as_slice().is_empty() && !self.as_slice().iter().any(String::is_empty),
            format!("`{field}` must be a string or a list of strings, and cannot be empty"),
        )
    }
}

impl OidcSettings {
    /// The accepted values of `iss`, beginning with `issuer`.
    pub(crate) fn issuers(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.issuer).chain(self.other_issuers.iter().flat_map(Names::as_slice))
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        match &self.jwks_uri {
            Some(url) => secure_url("jwks_uri", url)?,
            None => secure_url("issuer", &self.issuer)
                .map_err(|reason| format!("{reason}; if the issuer is only a name, set `jwks_uri`"))?,
        };
        validate_issuer("issuer", &self.issuer)?;
        if let Some(names) = &self.other_issuers {
            names.validate("other_issuers")?;
            for name in names.as_slice() {
                validate_issuer("other_issuers", name)?;
            }
        }
        self.audience.validate("audience")?;
        ensure(self.audience_claim.as_deref() != Some(""), "`audience_claim` cannot be empty")?;
        self.subject_claims.validate("subject_claims")?;
        ensure(
            !self.subject_claims.as_slice().iter().any(|name| name.contains('#')),
            "a name in `subject_claims` cannot contain `#`",
        )?;
        self.token_types.validate("token_types")?;
        ensure(
            (1..=MAX_REFRESH_SECONDS).contains(&self.refresh_seconds),
            format!("`refresh_seconds` must be from 1 to {MAX_REFRESH_SECONDS}"),
        )?;
        ensure(
            self.leeway_seconds <= MAX_LEEWAY_SECONDS,
            format!("`leeway_seconds` must be at most {MAX_LEEWAY_SECONDS}"),
        )?;
        (1..).zip(&self.callers).try_for_each(|(number, caller)| {
            let is_selective = !caller.claims.is_empty() && !caller.claims.iter().any(|claim| claim.value.is_empty());
            ensure(is_selective, "`claims` needs claims with values, such as { sub = \"billing\" }")
                .and(caller.grant.validate())
                .map_err(|reason| format!("entry {number} of [[oidc.callers]]: {reason}"))
        })
    }
}

/// An issuer's name is part of a caller's identity, which appears in the log and has `?` and `#` as separators.
fn validate_issuer(field: &str, name: &str) -> Result<(), String> {
    let has_credentials = Url::parse(name).is_ok_and(|url| !url.username().is_empty() || url.password().is_some());
    ensure(
        !name.is_empty() && !name.contains(['?', '#']) && !has_credentials,
        format!("`{field}` must be a name without credentials, a query or a fragment"),
    )
}

fn read_claims<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<RequiredClaim>, D::Error> {
    let invalid =
        || D::Error::custom("`claims` must map each name to one string, integer or boolean, or to such a map");
    let table = toml::Table::deserialize(deserializer).map_err(|_| invalid())?;
    let mut pending = Vec::from_iter(table.into_iter().map(|(name, value)| (vec![name], value)));
    let mut claims = Vec::new();
    while let Some((path, value)) = pending.pop() {
        let value = match value {
            toml::Value::String(text) => text,
            toml::Value::Integer(number) => number.to_string(),
            toml::Value::Boolean(flag) => flag.to_string(),
            toml::Value::Table(table) if !table.is_empty() => {
                for (name, value) in table {
                    pending.push(([path.as_slice(), &[name]].concat(), value));
                }
                continue;
            }
            _ => return Err(invalid()),
        };
        claims.push(RequiredClaim { path, value });
    }
    Ok(claims)
}

fn default_subject_claims() -> Names {
    Names::One("sub".to_owned())
}

fn default_token_types() -> Names {
    Names::Many(vec!["JWT".to_owned(), "at+jwt".to_owned()])
}

const fn seconds<const N: u64>() -> u64 {
    N
}
