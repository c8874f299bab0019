//! The TLS certificate and the tokens of a listener, which a reload replaces.

use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::watch;

use super::HttpError;
use super::tls::Certificate;
use crate::config::http::{HttpSettings, Token};

/// A listener's current certificate and tokens. Clones share them.
#[derive(Clone)]
pub(crate) struct Credentials(Arc<RwLock<CredentialSet>>);

/// Dropping one of the senders revokes the [`AccessGrant`]s that were made from it.
struct CredentialSet {
    tls: Option<Arc<Certificate>>,
    tokens: Vec<(Token, watch::Sender<()>)>,
    /// Present as long as the listener has never had a token. Removing the last token does not bring it back, because
    /// that would admit the holder of that token, and everyone else.
    anonymous: Option<watch::Sender<()>>,
}

/// A caller's permission to use the API. Logins and event streams hold one, and end when it is revoked.
#[derive(Clone)]
pub(crate) struct AccessGrant(watch::Receiver<()>);

impl AccessGrant {
    pub(crate) fn is_valid(&self) -> bool {
        self.0.has_changed().is_ok()
    }

    /// Resolves when the grant is revoked.
    pub(crate) async fn revoked(mut self) {
        while self.0.changed().await.is_ok() {}
    }
}

/// No TLS, and open to every caller.
impl Default for Credentials {
    fn default() -> Self {
        Self(Arc::new(RwLock::new(CredentialSet {
            tls: None,
            tokens: Vec::new(),
            anonymous: Some(watch::Sender::new(())),
        })))
    }
}

impl Credentials {
    pub(crate) fn load(dir: &Path, settings: &HttpSettings) -> Result<Self, HttpError> {
        let tls = settings.tls.as_ref().map(|tls| Certificate::load(dir, tls)).transpose()?;
        let credentials = Self::default();
        credentials.replace(tls, &settings.tokens);
        Ok(credentials)
    }

    /// Replaces the certificate for new connections, and the tokens. The grants of tokens that remain stay valid.
    pub(crate) fn replace(&self, tls: Option<Arc<Certificate>>, tokens: &[Token]) {
        let mut current = self.0.write();
        let with_sender = |token: &Token| {
            let kept = current.tokens.iter().find(|(old, _)| old.sha256 == token.sha256);
            let sender = kept.map_or_else(|| watch::Sender::new(()), |(_, sender)| sender.clone());
            (token.clone(), sender)
        };
        current.tokens = tokens.iter().map(with_sender).collect();
        current.tls = tls;
        if !tokens.is_empty() {
            current.anonymous = None;
        }
    }

    /// Whether the listener requires a token and has none.
    pub(crate) fn is_locked_out(&self) -> bool {
        let current = self.0.read();
        current.anonymous.is_none() && current.tokens.is_empty()
    }

    pub(crate) fn tls(&self) -> Option<Arc<Certificate>> {
        self.0.read().tls.clone()
    }

    /// A grant for any caller, if the listener requires no token.
    pub(crate) fn anonymous(&self) -> Option<AccessGrant> {
        self.0.read().anonymous.as_ref().map(|sender| AccessGrant(sender.subscribe()))
    }

    /// The name of the token with this SHA-256, and a grant for its holder.
    pub(crate) fn find(&self, sha256: &[u8; 32]) -> Option<(String, AccessGrant)> {
        let current = self.0.read();
        let (token, sender) = current.tokens.iter().find(|(token, _)| token.sha256 == *sha256)?;
        Some((token.name.clone(), AccessGrant(sender.subscribe())))
    }
}
