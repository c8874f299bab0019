//! The `[operations]` section of `node.toml`, which configures the admin server.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::InvalidSetting;
use crate::config::http::{HttpSettings, Tls, Token};

/// The HTTP endpoints for operators: liveness, readiness, metrics and the log filter. They expose nothing secret and
/// can be read without a token. Changing the log filter requires a token, unless the request comes from the node's own
/// machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdminConfig {
    /// TCP address to listen on, such as `127.0.0.1:7500`. The endpoints are disabled if this is omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// Certificate and key for TLS. If omitted, the server uses plain HTTP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Tokens that allow changing the log filter from another machine.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<Token>,
}

impl AdminConfig {
    /// The settings for the HTTP listener, or `None` if the admin server is disabled.
    pub(crate) fn listener(&self) -> Option<HttpSettings> {
        Some(HttpSettings {
            listen: self.listen?,
            tls: self.tls.clone(),
            tokens: self.tokens.clone(),
            ..HttpSettings::local(0)
        })
    }

    /// Validates the section.
    ///
    /// # Errors
    /// A message that names the invalid field and says how to fix it.
    pub fn check(&self) -> Result<(), String> {
        self.validate().map_err(|error| error.to_string())
    }

    pub(crate) fn validate(&self) -> Result<(), InvalidSetting> {
        let exposed = self.listen.filter(|listen| !listen.ip().to_canonical().is_loopback());
        match exposed {
            Some(listen) if self.tls.is_none() && !self.tokens.is_empty() => {
                Err(InvalidSetting::AdminTokensWithoutTls(listen))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_does_not_travel_where_others_can_read_it() {
        let with = |listen: &str, tls: bool, tokens: usize| {
            let token = Token { name: "one".to_owned(), sha256: [0; 32] };
            let tls = tls.then(|| Tls { certificate: "a".into(), key: "b".into() });
            let config = AdminConfig { listen: Some(listen.parse().unwrap()), tls, tokens: vec![token; tokens] };
            config.check().is_ok()
        };
        assert!(with("127.0.0.1:7500", false, 1) && with("0.0.0.0:7500", false, 0) && with("0.0.0.0:7500", true, 1));
        assert!(!with("0.0.0.0:7500", false, 1));
        assert_eq!(AdminConfig::default().check(), Ok(()));
    }
}
