//! Reloads the log filter, the threshold for slow writes, the deny list, the routes of tunnels, and the TLS certificates
//! and tokens of both HTTP listeners. It also reopens the access log.
//!
//! A reload applies completely or not at all. The new certificates and tokens are checked against the addresses that
//! the node listens on, not against those in the new file, so a reload cannot expose a listener.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use quipu_consensus::engine::EngineKind;
use quipu_crypto::key::PublicKey;

use crate::api::http::HttpError;
use crate::config::http::{HttpSettings, Tls};
use crate::config::{self, CONFIG_FILE, ConfigError, ConfigFile, ExtraSections};
use crate::diagnostics::slow_writes::SlowWriteThreshold;
use crate::membership::deny::DenyList;
use crate::server::credentials::Credentials;
use crate::server::tls::Certificate;
use crate::start::{PreparedNode, check_deny, select_engine};
use crate::telemetry::access_log::AccessLog;
use crate::telemetry::logging::{LogError, LogFilter};

/// Why a reload changed nothing.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReloadError {
    /// The configuration file is invalid, or has a change that needs a restart.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A certificate or a key cannot be used.
    #[error(transparent)]
    Tls(#[from] HttpError),
    /// The log filter is invalid.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// The credentials that a [`Reloader`] shares with the listeners. Without one, each listener loads its own.
#[derive(Clone, Default)]
pub(crate) struct SharedCredentials {
    pub(crate) http: Option<Credentials>,
    pub(crate) operations: Option<Credentials>,
}

/// Reloads the settings of one node. It works at any time, also before the listeners have started. Cheap to clone.
#[derive(Clone)]
pub struct Reloader(Arc<ReloaderInner>);

struct ReloaderInner {
    dir: PathBuf,
    /// The configuration that the node started with.
    started: (ConfigFile, ExtraSections),
    credentials: SharedCredentials,
    access_log: Arc<OnceLock<AccessLog>>,
    deny: DenyList,
    slow_write: SlowWriteThreshold,
    own_keys: Vec<PublicKey>,
    logs: LogFilter,
    filter_override: Option<String>,
}

impl Reloader {
    /// Creates a reloader, and shares its credentials with the node that will be run from `prepared`. `filter_override`
    /// is the log filter from the command line, which takes precedence over the file.
    ///
    /// # Errors
    /// If a certificate or a key cannot be used.
    pub fn attach(
        prepared: &mut PreparedNode,
        logs: LogFilter,
        filter_override: Option<&str>,
    ) -> Result<Self, HttpError> {
        let load = |settings: &HttpSettings| Credentials::load(&prepared.dir, settings);
        let credentials = SharedCredentials {
            http: prepared.config.http.as_ref().map(load).transpose()?,
            operations: prepared.config.operations.listener().as_ref().map(load).transpose()?,
        };
        prepared.credentials = credentials.clone();
        Ok(Self(Arc::new(ReloaderInner {
            dir: prepared.dir.clone(),
            started: (prepared.config.clone(), prepared.extra.clone()),
            access_log: Arc::clone(&prepared.access_log),
            deny: prepared.deny.clone(),
            slow_write: prepared.slow_write.clone(),
            own_keys: prepared.own_keys(),
            credentials,
            logs,
            filter_override: filter_override.map(str::to_owned),
        })))
    }

    /// Reads `node.toml` and the certificates and keys that it names, and applies them. It reopens the access log in
    /// any case, so that a mistake in the file does not hold up a rotation.
    ///
    /// # Errors
    /// [`ReloadError`]; nothing has changed then.
    pub fn reload(&self) -> Result<(), ReloadError> {
        let ReloaderInner { dir, started, access_log, deny, slow_write, own_keys, credentials, logs, filter_override } =
            &*self.0;
        if let Some(log) = access_log.get() {
            log.reopen();
        }
        let (file, mut extra) = config::read_all(dir)?;
        check_deny(dir, &extra.deny, own_keys)?;
        extra.engine = select_engine(dir, extra.engine, started.1.engine == EngineKind::Bft)?;
        let config = merge(&started.0, &file)
            .map_err(|error| ConfigError::Invalid { path: dir.join(CONFIG_FILE), message: error.to_string() })?;
        let operations = config.operations.listener();
        let mut updates = Vec::new();
        for (settings, credentials) in [(&config.http, &credentials.http), (&operations, &credentials.operations)] {
            if let (Some(settings), Some(credentials)) = (settings, credentials) {
                let load = |tls: &Tls| Certificate::load(dir, tls);
                let tls = settings.tls.as_ref().map(load).transpose()?;
                updates.push((credentials, tls, &settings.tokens));
            }
        }
        // The last step that can fail.
        logs.set(filter_override.as_ref().unwrap_or(&config.log))?;
        deny.replace(&std::mem::replace(&mut extra.deny, started.1.deny.clone()));
        extra.tcp.routes().install();
        extra.tcp = extra.tcp.with_routes_of(&started.1.tcp);
        let slow_write_ms = std::mem::replace(&mut extra.timing.slow_write_ms, started.1.timing.slow_write_ms);
        slow_write.set(slow_write_ms);
        for (credentials, tls, tokens) in updates {
            credentials.replace(tls, tokens);
        }
        if credentials.http.as_ref().is_some_and(Credentials::is_locked_out) {
            tracing::warn!("[http] has no tokens left: the API refuses every caller, but a restart would open it");
        }
        let running = started.1.engine;
        let configured = std::mem::replace(&mut extra.engine, started.1.engine);
        if configured != running {
            tracing::warn!("changing the engine to {configured} needs a restart; this node still runs {running}");
        }
        if config != file || extra != started.1 {
            tracing::warn!("{CONFIG_FILE} has other changes, which take effect at the next start");
        }
        tracing::info!(
            slow_write_ms,
            "reloaded the log filter, TLS certificates and tokens, the deny list and the TCP routes"
        );
        Ok(())
    }
}

/// Why the new file cannot be applied to the running node.
#[derive(Debug, thiserror::Error)]
enum ReloadMergeError {
    #[error("removing [http] needs a restart")]
    HttpRemoved,
    #[error("adding or removing [{section}.tls] needs a restart")]
    TlsToggled { section: &'static str },
    #[error(transparent)]
    Invalid(#[from] config::InvalidSetting),
}

/// Returns the running configuration with the reloadable settings of `file`, if that combination is allowed.
fn merge(running: &ConfigFile, file: &ConfigFile) -> Result<ConfigFile, ReloadMergeError> {
    let mut merged = running.clone();
    merged.log.clone_from(&file.log);
    if let Some(http) = &mut merged.http {
        let new = file.http.as_ref().ok_or(ReloadMergeError::HttpRemoved)?;
        replace_tls("http", &mut http.tls, new.tls.as_ref())?;
        http.tokens.clone_from(&new.tokens);
        http.validate()?;
    }
    let operations = &mut merged.operations;
    if operations.listen.is_some() {
        replace_tls("operations", &mut operations.tls, file.operations.tls.as_ref())?;
        operations.tokens.clone_from(&file.operations.tokens);
        operations.validate()?;
    }
    Ok(merged)
}

fn replace_tls(section: &'static str, running: &mut Option<Tls>, new: Option<&Tls>) -> Result<(), ReloadMergeError> {
    if running.is_some() != new.is_some() {
        return Err(ReloadMergeError::TlsToggled { section });
    }
    *running = new.cloned();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::http::Token;

    #[test]
    fn a_file_for_loopback_cannot_expose_a_listener_that_is_remote() {
        let mut running = ConfigFile::new("127.0.0.1:7400".parse().unwrap());
        let mut file = running.clone();
        let local =
            HttpSettings { tls: Some(Tls { certificate: "a".into(), key: "b".into() }), ..HttpSettings::local(7400) };
        let tokens = vec![Token { name: "one".to_owned(), sha256: [0; 32] }];
        running.http =
            Some(HttpSettings { listen: "0.0.0.0:7400".parse().unwrap(), tokens: tokens.clone(), ..local.clone() });
        running.operations.listen = Some("0.0.0.0:7500".parse().unwrap());
        let refusal = |file: &ConfigFile| merge(&running, file).unwrap_err().to_string();
        assert!(refusal(&file).contains("removing [http]"));
        file.http = Some(local);
        assert!(refusal(&file).starts_with("http.listen"));
        file.http.clone_from(&running.http);
        assert_eq!(merge(&running, &file).unwrap(), running);
        file.operations.tokens = tokens;
        assert!(refusal(&file).starts_with("operations.tokens"));
    }
}
