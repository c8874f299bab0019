//! The user's choice of a database: an SQLite file, or a PostgreSQL URL with its schema and password.
//!
//! No error here quotes any part of the argument, because a malformed URL can have a password anywhere. The driver's own
//! parser does, and it knows neither `verify-full` nor `sslrootcert`.

mod parameters;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;
use std::{env, fmt};

use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode, TargetSessionAttrs};
use zeroize::Zeroizing;

use self::parameters::Parameters;
use crate::error::MirrorError;

const MAX_TARGET_BYTES: usize = 4096;
const MAX_PASSWORD_FILE_BYTES: u64 = 4096;
/// PostgreSQL silently cuts a longer name.
const MAX_SCHEMA_BYTES: usize = 63;

/// Where the mirror's tables are. It is displayed as a path, or as a URL without parameters.
#[derive(Clone)]
pub struct Target(pub(crate) Location);

#[derive(Clone)]
pub(crate) enum Location {
    Sqlite(PathBuf),
    Postgres(Box<Server>),
}

#[derive(Clone)]
pub(crate) struct Server {
    /// What all hosts share.
    config: Config,
    pub(crate) hosts: Vec<Host>,
    pub(crate) schema: String,
    /// `None` means the system's.
    pub(crate) root_certificates: Option<PathBuf>,
    /// Whether the certificate must name the host.
    pub(crate) checks_name: bool,
    /// The limit for resolving a name, and for logging in at one of its addresses.
    pub(crate) connect_timeout: Duration,
    /// How often the mirror has given up on a statement.
    pub(crate) stalls: Arc<AtomicU32>,
    /// The file from which each connection reads its password, so that the password can be rotated.
    password_file: Option<PathBuf>,
    url: String,
}

#[derive(Clone)]
pub(crate) struct Host {
    /// A host name, an IP address, or the directory of a Unix socket.
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) ssl_mode: SslMode,
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.contains(':') {
            write!(f, "[{}]:{}", self.name, self.port)
        } else {
            write!(f, "{}:{}", self.name.replace('/', "%2F"), self.port)
        }
    }
}

impl Target {
    /// Parses a `postgres://` URL or the path of an SQLite file. `schema` is only for PostgreSQL, and `quipu` by default.
    ///
    /// # Errors
    /// [`MirrorError::Usage`], also if the text has a password or looks like another kind of connection string.
    pub fn parse(text: &OsStr, schema: Option<&str>) -> Result<Self, MirrorError> {
        Self::parse_in(text, schema, &|_| None)
    }

    /// Like [`Self::parse`], but takes what a URL lacks from libpq's variables, which `environment` looks up.
    ///
    /// # Errors
    /// [`MirrorError::Usage`], also if a variable asks for something that the mirror does not support.
    pub fn parse_in(
        text: &OsStr,
        schema: Option<&str>,
        environment: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Self, MirrorError> {
        ensure((1..=MAX_TARGET_BYTES).contains(&text.len()), "the database's URL or path must have 1 to 4,096 bytes")?;
        if let Some(("postgres" | "postgresql", rest)) = text.to_str().and_then(|text| text.split_once("://")) {
            let server = Server::new(&Parameters::new(rest, environment)?, schema.unwrap_or("quipu"))?;
            return Ok(Self(Location::Postgres(server.into())));
        }
        ensure(
            is_path(&text.to_string_lossy()),
            "the database must be postgres://USER@HOST/DB without a password, or the path of an SQLite file; start a \
             path that has `:`, `@` or `=` with ./",
        )?;
        ensure(schema.is_none(), "--schema is only for PostgreSQL")?;
        Ok(Self(Location::Sqlite(text.into())))
    }

    /// Takes the password from the first line of `file`, or else from the environment variable `PGPASSWORD`.
    ///
    /// # Errors
    /// If the file cannot be read, or is given for SQLite.
    pub fn with_password(mut self, file: Option<&Path>) -> Result<Self, MirrorError> {
        let Location::Postgres(server) = &mut self.0 else {
            return ensure(file.is_none(), "--password-file is only for PostgreSQL").map(|()| self);
        };
        if let Some(password) = env::var_os("PGPASSWORD").filter(|password| !password.is_empty()) {
            server.config.password(password.as_encoded_bytes());
        }
        server.password_file = file.map(Path::to_owned);
        server.config = server.config_with_password()?;
        // A pipe can be read only once.
        server.password_file.take_if(|path| !path.is_file());
        Ok(self)
    }

    /// The PostgreSQL schema, or `None` for SQLite.
    #[must_use]
    pub fn schema(&self) -> Option<&str> {
        match &self.0 {
            Location::Sqlite(_) => None,
            Location::Postgres(server) => Some(&server.schema),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Location::Sqlite(path) => path.display().fmt(f),
            Location::Postgres(server) => f.write_str(&server.url),
        }
    }
}

impl Server {
    fn new(parameters: &Parameters<'_>, schema: &str) -> Result<Self, MirrorError> {
        ensure(
            (1..=MAX_SCHEMA_BYTES).contains(&schema.len()) && !schema.starts_with("pg_") && !schema.contains('\0'),
            "--schema must have 1 to 63 bytes, and must not start with pg_",
        )?;
        let get = |name| parameters.get(name);
        let hosts = hosts(parameters)?;
        let mut config = Config::new();
        config.target_session_attrs(match get("target_session_attrs") {
            None | Some("any") if hosts.len() == 1 => TargetSessionAttrs::Any,
            None | Some("any" | "read-write" | "primary") => TargetSessionAttrs::ReadWrite,
            Some(_) => return Err(parameters.invalid("target_session_attrs", "read-write, primary or any")),
        });
        config.application_name(get("application_name").unwrap_or("quipu mirror"));
        config.channel_binding(match get("channel_binding") {
            None | Some("prefer") => ChannelBinding::Prefer,
            Some("require") => ChannelBinding::Require,
            Some("disable") => ChannelBinding::Disable,
            Some(_) => return Err(parameters.invalid("channel_binding", "require, prefer or disable")),
        });
        get("user").map(|user| config.user(user));
        get("dbname").map(|name| config.dbname(name));
        get("options").map(|options| config.options(options));
        let user = get("user").map(|user| format!("{user}@")).unwrap_or_default();
        let addresses = Vec::from_iter(hosts.iter().map(Host::to_string)).join(",");
        let root_certificates = get("sslrootcert").filter(|path| *path != "system").map(PathBuf::from);
        let seconds = get("connect_timeout").map_or(Ok(10), str::parse::<u16>);
        let seconds = seconds.map_err(|_| parameters.invalid("connect_timeout", "a number from 0 to 65535"))?;
        Ok(Self {
            config,
            hosts,
            schema: schema.to_owned(),
            // The system's authorities sign for anyone.
            checks_name: get("sslmode") != Some("verify-ca") || root_certificates.is_none(),
            root_certificates,
            connect_timeout: NonZeroU16::new(seconds).map_or(Duration::MAX, |it| Duration::from_secs(it.get().into())),
            stalls: Arc::default(),
            password_file: None,
            url: format!("postgres://{user}{addresses}/{}", get("dbname").unwrap_or_default()),
        })
    }

    pub(crate) fn config_with_password(&self) -> Result<Config, MirrorError> {
        let mut config = self.config.clone();
        if let Some(path) = &self.password_file {
            let bytes = read_file(path, "--password-file", MAX_PASSWORD_FILE_BYTES)?;
            config.password(bytes.split(|byte| b"\r\n".contains(byte)).next().unwrap_or_default());
        }
        Ok(config)
    }
}

/// Whether the text cannot be a mistyped URL, a `key=value` string, or one of SQLite's special names.
fn is_path(text: &str) -> bool {
    let is_explicit = ["/", "./", "../"].iter().any(|start| text.starts_with(start)) && !text.starts_with("//");
    !text.contains("://") && (is_explicit || !text.contains([':', '@', '=']))
}

fn hosts(parameters: &Parameters<'_>) -> Result<Vec<Host>, MirrorError> {
    let [names, ports] = ["host", "port"].map(|name| Vec::from_iter(parameters.get(name).unwrap_or("").split(',')));
    ensure(!names.contains(&""), "the URL or PGHOST needs at least one host, or ?host=DIRECTORY for a Unix socket")?;
    let host = |(&name, &port): (&&str, &&str)| {
        let port = if port.is_empty() { Ok(5432) } else { port.parse().map(NonZeroU16::get) };
        let port = port.ok().filter(|_| [1, names.len()].contains(&ports.len()));
        Ok(Host {
            name: name.to_owned(),
            port: port.ok_or_else(|| parameters.invalid("port", "a number from 1 to 65535, or one for each host"))?,
            ssl_mode: ssl_mode(name, parameters)?,
        })
    };
    names.iter().zip(ports.iter().cycle()).map(host).collect()
}

/// Either plain text, or TLS with a verified certificate. A variable is also meant for other programs and servers, so it
/// may name a mode that is a mistake in the URL.
fn ssl_mode(host: &str, parameters: &Parameters<'_>) -> Result<SslMode, MirrorError> {
    let is_socket = host.starts_with('/');
    let is_in_url = parameters.is_in_url("sslmode");
    let is_loopback = host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let has_roots = parameters.is_in_url("sslrootcert");
    let is_weaker = |mode| matches!((mode, has_roots), ("prefer" | "allow", _) | ("disable", true));
    let mode = parameters.get("sslmode");
    match mode.filter(|mode| is_in_url || !(is_socket || is_weaker(*mode))) {
        Some("disable") => Ok(SslMode::Disable),
        None if is_socket || is_loopback && !has_roots => Ok(SslMode::Disable),
        None | Some("verify-full" | "verify-ca" | "require") => {
            ensure(!is_socket, "a Unix socket has no TLS; leave sslmode out").map(|()| SslMode::Require)
        }
        Some(_) => Err(parameters
            .invalid("sslmode", "verify-full, verify-ca or disable; the mirror never falls back to plain text")),
    }
}

/// Reads the file that `option` names. The error leaves the path out, in case the user gave the password in its place.
pub(crate) fn read_file(path: &Path, option: &str, limit: u64) -> Result<Zeroizing<Vec<u8>>, MirrorError> {
    let mut bytes = Zeroizing::new(Vec::new());
    let cause = match File::open(path).and_then(|file| file.take(limit.saturating_add(1)).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 <= limit => return Ok(bytes),
        Ok(_) => format!("it has more than {limit} bytes"),
        Err(error) => error.to_string(),
    };
    Err(MirrorError::Refused(format!("cannot read the file of {option}: {cause}")))
}

fn usage(message: &str) -> MirrorError {
    MirrorError::Usage(message.to_owned())
}

fn ensure(condition: bool, message: &str) -> Result<(), MirrorError> {
    condition.then_some(()).ok_or_else(|| usage(message))
}
