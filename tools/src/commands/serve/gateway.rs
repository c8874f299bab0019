//! `quipu gateway`: runs the server of the `quipu-gateway` crate.

mod token;

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Subcommand, value_parser};
use quipu_gateway::{
    ConfigFile, Connect, LogWriter, MemberPlanner, Planner, PrivateValues, Server, Settings, StartError,
};
use quipu_genesis::Genesis;
use quipu_ledger::operation::Namespace;
use quipu_node::config::http::Tls;
use quipu_node::config::{Proxy, owner};
use serde::Serialize;
use tokio::runtime::{Builder, Runtime};

use super::metrics::serve_metrics;
use crate::args::archive::S3Args;
use crate::args::{GlobalArgs, path_parser};
use crate::commands::devnet::shards::{http_urls, shard_dirs};
use crate::error::CliError;
use crate::output::format::{read_duration, to_json};
use crate::output::{Output, unoptimised};
use crate::session::keys::{connect_key, load_signer, outlive_refusals};
use crate::session::ledgers::DEVELOPMENT_NAME;
use crate::session::{ADMINISTRATOR_KEY_FILE, CLIENT_KEY_FILE, SUBMIT_TIMEOUT, Session, genesis_of};

#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct Gateway {
    #[command(subcommand)]
    command: Option<GatewayCommand>,
    /// The directory for the idempotency keys and gateway.toml. It is created if necessary.
    #[arg(long, required = true)]
    dir: Option<PathBuf>,
    /// The address to listen on. Port 0 chooses a free port.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7300", value_parser = read_address)]
    listen: SocketAddr,
    /// The file that lists the callers and their keys [default: gateway.toml in --dir].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Serve HTTPS with this certificate chain in PEM. It and its key are read again when they change.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_certificate: Option<PathBuf>,
    /// The certificate's private key in PEM.
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<PathBuf>,
    /// With --tls-certificate, accept TLS 1.2 in addition to TLS 1.3.
    #[arg(long)]
    allow_tls12: bool,
    /// Listen on an address other than loopback without TLS, for example behind a proxy that terminates it.
    #[arg(long, conflicts_with = "tls_certificate")]
    allow_plain_http: bool,
    /// How long an idle connection is kept, from 1s to 2h. Set it above the idle time of a load balancer.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = read_duration)]
    idle_timeout: Duration,
    /// Also serve /metrics on this TCP address, without TLS or a token.
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// Append a JSON line for every request to this file, or to /dev/stdout. SIGHUP reopens the file. While it cannot
    /// be written, requests are refused.
    #[arg(long, value_name = "FILE")]
    access_log: Option<PathBuf>,
    /// How long an idempotency key is kept.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = read_retention)]
    retention: Duration,
    /// Also keep idempotency keys in this namespace of the ledger, so that several gateways apply a write only once.
    #[arg(long, value_name = "NAME", value_parser = |name: &str| Namespace::new(name))]
    idempotency_namespace: Option<Namespace>,
    /// The largest request body and private value, from 1024 to 4194304 bytes.
    #[arg(long, value_name = "N", default_value_t = 1 << 20)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1 << 10..=1 << 22))]
    max_body_bytes: usize,
    /// The most connections, of which one address gets half, and the most writes in progress.
    #[arg(long, value_name = "N", default_value_t = 4096, value_parser = value_parser!(u16).range(2..))]
    max_connections: u16,
    /// On a development network, the key file or agent:KEY that the generated token signs with [default: client.key].
    #[arg(long, value_name = "FILE", value_parser = path_parser(), env = "QUIPU_KEY", hide_env_values = true)]
    key: Option<PathBuf>,
    /// Serve private values from this vault: an existing directory, or s3://BUCKET/PREFIX.
    #[arg(long, value_name = "VAULT", requires = "identity_file")]
    vault: Option<String>,
    /// The organisation's age key file, from `quipu private init`.
    #[arg(long = "identity", value_name = "FILE", requires = "vault")]
    identity_file: Option<PathBuf>,
    #[command(flatten)]
    s3: S3Args,
}

#[derive(Debug, Subcommand)]
enum GatewayCommand {
    /// Create, list and revoke the static tokens of a gateway.
    #[command(subcommand)]
    Token(token::TokenCommand),
}

#[derive(Serialize)]
struct Started {
    url: String,
    token_file: Option<String>,
}

/// Prefers IPv4 if a name has several addresses.
fn read_address(text: &str) -> Result<SocketAddr, String> {
    let addresses =
        text.to_socket_addrs().map_err(|error| format!("{error}; write HOST:PORT, such as 127.0.0.1:7300"))?;
    addresses.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| "the host has no address".to_owned())
}

fn read_retention(text: &str) -> Result<Duration, &'static str> {
    let retention = read_duration(text).ok().filter(|it| it.as_secs() > 0);
    retention.ok_or("write a time of at least 1s, such as 90min, 24h or 7d")
}

impl Gateway {
    pub(crate) fn run(self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if let Some(GatewayCommand::Token(command)) = self.command {
            return command.run(output);
        }
        quipu_node::server::Shutdown::cover_start().map_err(StartError::Signals)?;
        let proxy = Proxy::new(self.allow_tls12, self.idle_timeout)
            .ok_or_else(|| CliError::usage("--idle-timeout must be whole seconds, from 1s to 2h"))?;
        let genesis = genesis_of(global)?;
        let development_key = self.development_key(global, &genesis);
        let dir = self.dir.ok_or_else(|| CliError::usage("--dir is required"))?;
        owner::check(&dir, "idempotency")?;
        let token_file = development_key.as_ref().map(|_| dir.join("token").display().to_string());
        let config = self.config.map_or_else(|| ConfigFile::in_dir(&dir), ConfigFile::at);
        let tls = self.tls_certificate.zip(self.tls_key);
        let vault = self.vault.map(|place| self.s3.vault(&place)).transpose()?;
        let private = match vault.clone().zip(self.identity_file) {
            // With a mistyped path, erasures would succeed and delete nothing.
            Some((vault, _)) if vault.is_absent() => {
                return Err(CliError::usage("--vault is not a directory").hint("correct the path, or create it"));
            }
            Some((vault, file)) => Some(PrivateValues::new(vault, file).map_err(CliError::usage)?),
            None => None,
        };
        let settings = Settings {
            dir,
            network: genesis.network_id(),
            node_urls: node_urls(global, &genesis),
            connect: connector(global, genesis)?,
            development_key,
            listen: self.listen,
            tls: tls.map(|(certificate, key)| Tls { certificate, key }),
            allow_plain_http: self.allow_plain_http,
            retention: self.retention,
            max_body_bytes: self.max_body_bytes,
            max_connections: self.max_connections,
        };
        start_logging(output);
        unoptimised::warn_of_service(output);
        let runtime = runtime().map_err(|error| CliError::general("system", error))?;
        // This is a task, so that a stalled S3 server does not delay the other routes.
        runtime.spawn(async move {
            if let Some(vault) = vault
                && vault.exists().await.is_ok_and(|exists| !exists)
            {
                output.warn_at_once();
                output.warn("the vault has no objects, so a put creates a new one; check --vault");
            }
        });
        let result = runtime.block_on(async {
            let server = Server::start_with(settings, config, private).await?;
            if let Some(path) = &self.access_log {
                let opened = server.open_access_log(path);
                opened.map_err(|error| CliError::usage(format!("--access-log {}: {error}", path.display())))?;
            }
            if let Some(namespace) = self.idempotency_namespace {
                server.keep_markers_in(namespace).await.map_err(CliError::usage)?;
            }
            let _metrics = serve_metrics(self.metrics, server.metrics())?;
            let started = Started { url: server.url(), token_file };
            output.data(&to_json(&started), format!("listening on {}", started.url))?;
            if let Some(file) = started.token_file {
                output.note(format_args!("the token for this development network is in {file}"));
            }
            server.behind(proxy).run().await;
            Ok(())
        });
        // An ssh-agent or a DNS lookup may hang.
        runtime.shutdown_timeout(Duration::from_millis(100));
        result
    }

    /// The key of the generated token. `None` unless `--network` is a directory that `network up` has created.
    fn development_key(&self, global: &GlobalArgs, genesis: &Genesis) -> Option<String> {
        let [client, administrator] = [CLIENT_KEY_FILE, ADMINISTRATOR_KEY_FILE]
            .map(|file| Some(global.network.as_ref()?.join(file)).filter(|path| path.is_file()));
        let is_development = genesis.name() == DEVELOPMENT_NAME || genesis.name().starts_with("shard");
        let default = administrator.and(client).filter(|_| is_development)?;
        let given = self.key.as_ref().filter(|path| !path.as_os_str().is_empty());
        Some(given.unwrap_or(&default).display().to_string())
    }
}

/// Opens keys as `--key` does. With `--connect-key`, all share its connections, of which a node admits only 64.
fn connector(global: &GlobalArgs, genesis: Genesis) -> Result<Connect, CliError> {
    outlive_refusals();
    let global = global.clone();
    let timeout = global.timeout.unwrap_or(SUBMIT_TIMEOUT);
    let connect =
        move |global: &GlobalArgs, key| Session::connect(genesis.clone(), key, global.contacts(), global.timeout);
    let shared = connect_key(&global)?.map(|key| connect(&global, key)).transpose()?;
    let shared = shared.map(|session| (session.ledgers(&global, timeout), session));
    let open = move |key: &str| -> Result<Box<dyn Planner>, CliError> {
        let key = load_signer(&global, key.as_ref())?;
        let ledgers = match &shared {
            Some((linked, session)) => {
                session.clone().signing_with(key).ledgers(&global, timeout).sharing_connections_with(linked)
            }
            None => connect(&global, key)?.ledgers(&global, timeout),
        };
        let read_timeout = global.read_timeout();
        Ok(Box::new(
            MemberPlanner::new(ledgers, read_timeout).with_weaker_freezes(crate::session::allows_weaker_freeze()),
        ))
    };
    let text = |error: CliError| match error.hint.as_str() {
        "" => error.message,
        hint => format!("{}; {hint}", error.message),
    };
    Ok(Arc::new(move |key| open(key).map_err(text)))
}

/// The URLs of the nodes' HTTP APIs if `--network` is a development network.
fn node_urls(global: &GlobalArgs, genesis: &Genesis) -> Vec<String> {
    let mut dirs = global.network.as_deref().map(shard_dirs).unwrap_or_default();
    dirs.extend(global.network.clone());
    http_urls(&dirs).remove(&genesis.network_id()).unwrap_or_default()
}

/// The usual runtime, unless that has one worker. The single-threaded scheduler is then faster: it runs tasks in the order
/// in which they were woken, so the transactions of a batch are all queued before the connection sends them.
/// It does not allow `block_in_place`, so the planner must not use `Signer::in_turn`.
fn runtime() -> std::io::Result<Runtime> {
    let usual = quipu_client::transport::runtime()?;
    match usual.metrics().num_workers() {
        1 => Builder::new_current_thread().enable_all().build(),
        _ => Ok(usual),
    }
}

/// The log has no filter, so that no setting can drop the record of a signature.
fn start_logging(output: Output) {
    let builder = tracing_subscriber::fmt().log_internal_errors(false).with_writer(|| LogWriter).with_ansi(false);
    if output.is_json() {
        builder.json().init();
    } else {
        builder.init();
    }
}

impl From<StartError> for CliError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::NeedsTls(_) => Self::usage(error)
                .hint("give --tls-certificate and --tls-key, or --allow-plain-http if the network protects the tokens"),
            StartError::Config(_) | StartError::Reads(..) | StartError::Key(_) | StartError::Tls(_) => {
                Self::usage(error)
            }
            StartError::Listen(..) => Self::general("listen", error).hint("choose another address with --listen"),
            StartError::Store(_) => Self::general("store", error),
            StartError::Signals(_) => Self::general("system", error),
        }
    }
}
