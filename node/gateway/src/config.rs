//! The format of `gateway.toml`: who may call the gateway, and what each caller may do.
//!
//! The file holds only the SHA-256 of a token, so reading it gives no access. Errors do not quote its lines either,
//! because an operator may have pasted a token there by mistake.

mod file;
mod oidc;

use std::collections::HashSet;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU64;

use quipu_crypto::key_file::redact;
use quipu_genesis::syntax::TextPosition;
use quipu_ledger::operation::Namespace;
use reqwest::Url;
use serde::{Deserialize, Serialize};

pub use self::file::{ConfigError, ConfigFile};
pub(crate) use self::file::{FileVersion, development_token, file_version};
pub(crate) use self::oidc::{OidcSettings, RequiredClaim};

/// The entry of `namespaces` that stands for every namespace.
pub(crate) const ALL_NAMESPACES: &str = "*";
pub(crate) const AGENT_PREFIX: &str = "agent:";
/// Lets people and secret scanners recognise a token.
const TOKEN_PREFIX: &str = "qgw_";
const MAX_NAME_BYTES: usize = 64;

/// The contents of the file.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) tokens: Vec<StaticToken>,
    pub(crate) oidc: Option<OidcSettings>,
    pub(crate) reads: crate::reads::ReadSettings,
}

/// What a caller may do in its namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Access {
    /// Read values and events.
    Read,
    /// Read, and have transactions signed.
    Write,
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A caller's permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Grant {
    /// The member key that signs for the caller: `agent:KEY`, or a path relative to the configuration file. With
    /// `member`, it only connects.
    pub key: String,
    /// The name of the caller's member, if that is *hosted*: it signs with a key of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The namespaces that the caller may use, or `*` for all.
    #[serde(default)]
    pub namespaces: Vec<String>,
    /// The namespaces in which the caller may use only its member's keys and accounts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own: Vec<String>,
    /// What the caller may do in both kinds of namespace.
    pub access: Access,
    /// What the caller may do with the private values in them. `access` gives none of this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private: Option<Access>,
    /// The caller's rate limit, if it is not the default. 0 disables the limit.
    pub requests_per_second: Option<u32>,
    /// The limit on the size of all the caller's write requests in one day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_day: Option<NonZeroU64>,
}

/// An entry of `[[tokens]]`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StaticToken {
    /// The caller's identity. Entries may share it, so that a token can be replaced without a gap.
    pub(crate) name: String,
    #[serde(serialize_with = "hex::serialize", deserialize_with = "read_hash")]
    pub(crate) sha256: TokenHash,
    #[serde(flatten)]
    pub(crate) grant: Grant,
}

/// The SHA-256 of a token. Tokens are long and random, so they need neither a salt nor a slow hash.
pub(crate) type TokenHash = [u8; 32];

pub(crate) fn hash_token(token: &str) -> TokenHash {
    let digest = ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn read_hash<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<TokenHash, D::Error> {
    let expected = "`sha256` must be the token's SHA-256 in 64 hex digits, not the token itself";
    hex::deserialize(deserializer).map_err(|_| serde::de::Error::custom(expected))
}

impl Config {
    fn parse(text: &str) -> Result<Self, String> {
        if let Some((number, _)) = (1..).zip(text.lines()).find(|(_, line)| has_token(line)) {
            return Err(format!("line {number} contains a token; the file takes only its hash, in `sha256`"));
        }
        let config: Self = toml::from_str(text).map_err(|error| describe_without_values(&error, text))?;
        let mut hashes = HashSet::new();
        for (number, token) in (1..).zip(&config.tokens) {
            let is_new = hashes.insert(token.sha256);
            token
                .validate()
                .and(ensure(is_new, "an earlier entry has the same `sha256`"))
                .map_err(|reason| format!("entry {number} of [[tokens]]: {reason}"))?;
        }
        if let Some(oidc) = &config.oidc {
            oidc.validate().map_err(|reason| format!("[oidc]: {reason}"))?;
        }
        Ok(config)
    }

    pub(crate) fn grants_mut(&mut self) -> impl Iterator<Item = &mut Grant> {
        let callers = self.oidc.iter_mut().flat_map(|oidc| &mut oidc.callers);
        let tokens = self.tokens.iter_mut().map(|token| &mut token.grant);
        tokens.chain(callers.map(|caller| &mut caller.grant))
    }
}

impl Grant {
    /// A grant with the default rate limit, and without private values.
    #[must_use]
    pub const fn new(key: String, namespaces: Vec<String>, access: Access) -> Self {
        Self {
            key,
            member: None,
            namespaces,
            own: Vec::new(),
            access,
            private: None,
            requests_per_second: None,
            bytes_per_day: None,
        }
    }

    fn validate(&self) -> Result<(), String> {
        let is_name = !self.key.is_empty() && !redact::has_key(&self.key);
        ensure(is_name, "`key` must name a key file, or agent:KEY")?;
        if let Some(member) = &self.member {
            let is_name = (1..=MAX_NAME_BYTES).contains(&member.len()) && !redact::has_key(member);
            ensure(is_name, "`member` must be a member's name, not its key")?;
            ensure(self.namespaces != [ALL_NAMESPACES], "with `member`, `namespaces` must list names, not \"*\"")?;
            ensure(self.private.is_none(), "a caller with `member` cannot have `private`")?;
        }
        for name in &self.own {
            ensure(Namespace::new(name).is_ok(), "`own` must list whole names (a-z, 0-9, '-', '_', '.')")?;
            let is_companion = |of: &str, other: &str| matches!(other.strip_prefix(of), Some(".balance" | ".owner"));
            let overlaps = |whole: &String| {
                whole == name || whole == ALL_NAMESPACES || is_companion(name, whole) || is_companion(whole, name)
            };
            let reason = format!("{name} is in `own`, so `namespaces` cannot have it, its companion, or \"*\"");
            ensure(!self.namespaces.iter().any(overlaps), reason)?;
        }
        let has_any = !self.namespaces.is_empty() || !self.own.is_empty();
        let are_names = has_any && self.namespaces.iter().all(|name| Namespace::new(name).is_ok());
        ensure(
            are_names || self.namespaces == [ALL_NAMESPACES],
            "`namespaces` must list whole names (a-z, 0-9, '-', '_', '.'), or only \"*\" for all",
        )
    }
}

impl StaticToken {
    fn validate(&self) -> Result<(), String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte);
        ensure(
            (1..=MAX_NAME_BYTES).contains(&self.name.len()) && self.name.bytes().all(is_allowed),
            format!("a token's name has 1 to {MAX_NAME_BYTES} characters from A-Z, a-z, 0-9, '.', '_', '@', '-'"),
        )?;
        ensure(self.sha256 != hash_token(""), "`sha256` is the hash of an empty token")?;
        self.grant.validate()
    }
}

/// Parses an address from which keys may be trusted. It appears in the log, so it cannot have a password.
pub(crate) fn secure_url(field: &str, text: &str) -> Result<Url, String> {
    Url::parse(text)
        .ok()
        .filter(|url| url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url)))
        .filter(|url| url.username().is_empty() && url.password().is_none())
        .ok_or_else(|| format!("`{field}` must be an https:// URL without credentials; http:// is only for loopback"))
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Whether a line has a generated token outside its comment. As a field's name or a path, it would reach the log.
fn has_token(line: &str) -> bool {
    let mut candidates = line.split('#').next().unwrap_or_default().split(TOKEN_PREFIX).skip(1);
    candidates.any(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 64)
}

fn ensure(condition: bool, reason: impl Into<String>) -> Result<(), String> {
    if condition { Ok(()) } else { Err(reason.into()) }
}

/// Describes an error by its line number. Serde quotes a misplaced string or an unknown choice, so that is cut out.
fn describe_without_values(error: &toml::de::Error, text: &str) -> String {
    let position = TextPosition::of_error(text, error);
    let message = error.message().replace(char::is_control, " ");
    let variant = message.strip_prefix("unknown variant `");
    let choices = variant.and_then(|rest| rest.rsplit_once("`, expected "));
    let mut message = match (choices, message.split_once(" \""), message.rsplit_once('"')) {
        (Some((_, choices)), ..) => format!("expected {choices}"),
        (None, Some((start, _)), Some((_, end))) => format!("{start}{end}"),
        _ => message.clone(),
    };
    let is_syntax_error = text.parse::<toml::Table>().is_err();
    message.extend(position.probable_cause().filter(|_| is_syntax_error).map(|cause| format!("; {cause}")));
    format!("line {}: {message}", position.line)
}

#[cfg(test)]
mod tests;
