//! The `[reads]` section of the configuration, and the HTTP clients that are made from it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, header};
use parking_lot::Mutex;
use quipu_client::transport::roots;
use quipu_crypto::id::NetworkId;
use quipu_ledger::link::Contact;
use reqwest::{Client, Url, redirect};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use tokio::sync::Semaphore;

use super::nodes::Nodes;
use crate::config::secure_url;
use crate::server::Settings;

const MAX_FILE_BYTES: u64 = 1024 * 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Below the 15 seconds after which a node closes an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Each holds the pages that it merges, which the caller's memory quota does not count.
const MAX_SHARDED_SCANS: usize = 16;

/// How to reach the HTTP API of a ledger's nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ReadSettings {
    urls: Vec<String>,
    /// Holds the token that those nodes require.
    token_file: Option<PathBuf>,
    /// The certificates to trust instead of the system's, in PEM.
    ca: Option<PathBuf>,
    /// The same for other shards, by name or network id.
    shards: BTreeMap<String, Self>,
}

/// The HTTP APIs of the gateway's ledger and of the other shards.
pub(crate) struct Upstreams {
    pub(super) own: Arc<Nodes>,
    shards: BTreeMap<String, (Client, Vec<String>)>,
    /// For the URLs in a link, which the gateway's operator has not chosen, and which therefore get no token.
    anonymous: Client,
    shard_nodes: Mutex<BTreeMap<NetworkId, Arc<Nodes>>>,
    /// One permit for each scan of a sharded namespace.
    pub(super) scans: Semaphore,
}

impl Upstreams {
    /// Reads the files that `settings` names, relative to `dir`.
    pub(crate) fn open(mut settings: ReadSettings, dir: &Path, gateway: &Settings) -> Result<Self, String> {
        if settings.urls.is_empty() {
            settings.urls = gateway.node_urls.clone();
        }
        let mut shards = BTreeMap::new();
        for (name, shard) in &settings.shards {
            if shard.urls.is_empty() || !shard.shards.is_empty() {
                return Err(format!("[reads.shards.{name}] needs `urls`, and takes no `shards`"));
            }
            let client = shard.client(dir).map_err(|error| format!("[reads.shards.{name}]: {error}"))?;
            shards.insert(name.clone(), (client, shard.urls.clone()));
        }
        let client = settings.client(dir).map_err(|error| format!("[reads]: {error}"))?;
        settings.token_file = None;
        Ok(Self {
            anonymous: settings.client(dir)?,
            own: Nodes::new(gateway.network, &client, &settings.urls, "reads".to_owned(), true),
            shards,
            shard_nodes: Mutex::default(),
            scans: Semaphore::new(MAX_SHARDED_SCANS),
        })
    }

    pub(crate) fn warn_if_unset(&self) {
        if self.own.urls().next().is_none() {
            tracing::warn!(
                "the configuration has no `urls` in [reads], so reads and events get 503; \
                 add the nodes' HTTP addresses, which `quipu network status` shows"
            );
        }
    }

    pub(super) fn shard(&self, network: NetworkId, link: &Contact) -> Arc<Nodes> {
        let configured = self.shards.get(&network.to_string()).or(self.shards.get(link.name.as_str()));
        let (client, urls) = configured.map_or((&self.anonymous, &link.urls), |(client, urls)| (client, urls));
        let mut known = self.shard_nodes.lock();
        known.retain(|other, nodes| *other != network || nodes.urls().eq(urls));
        let nodes = || Nodes::new(network, client, urls, format!("reads.shards.{}", link.name), configured.is_some());
        Arc::clone(known.entry(network).or_insert_with(nodes))
    }
}

impl ReadSettings {
    fn client(&self, dir: &Path) -> Result<Client, String> {
        if !self.urls.iter().all(|url| is_base_url(url)) {
            return Err("each of `urls` must be like https://HOST:PORT, without a user or a query".to_owned());
        }
        let mut headers = HeaderMap::new();
        if let Some(file) = &self.token_file {
            // A service mesh may encrypt the connection, so this is no error.
            for url in self.urls.iter().filter(|url| secure_url("urls", url).is_err()) {
                tracing::warn!(url, "the token in `token_file` goes to this node without TLS; use https://");
            }
            // The path stays out of errors, because it may be a token that was pasted by mistake.
            let value = [b"Bearer ", read(&dir.join(file), "`token_file`")?.trim_ascii()].concat();
            let mut value = HeaderValue::from_bytes(&value).map_err(|_| "`token_file` must hold one line")?;
            value.set_sensitive(true);
            headers.insert(header::AUTHORIZATION, value);
        }
        let tls = match &self.ca {
            Some(file) => {
                let path = dir.join(file);
                let pem = read(&path, &path.to_string_lossy())?;
                let trusted = roots::trusting(CertificateDer::pem_slice_iter(&pem).flatten().collect());
                trusted.map_err(|_| format!("{} has no certificate in PEM", file.display()))?
            }
            // A machine without certificates can still use plain HTTP.
            None => roots::trusting(rustls_native_certs::load_native_certs().certs)
                .unwrap_or_else(|_| roots::trusting_none()),
        };
        Client::builder()
            .tls_backend_preconfigured(tls)
            .default_headers(headers)
            .redirect(redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build()
            .map_err(|error| error.to_string())
    }
}

fn is_base_url(text: &str) -> bool {
    !text.contains(['@', '?', '#']) && Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}

/// Errors call the file `name`.
fn read(path: &Path, name: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
    match read {
        Ok(length) if u64::try_from(length) == Ok(MAX_FILE_BYTES) => Err(format!("{name} must be below 1 MiB")),
        Ok(_) => Ok(bytes),
        Err(error) => Err(format!("cannot read {name}: {error}")),
    }
}
