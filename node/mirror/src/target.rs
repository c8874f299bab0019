//! The user's choice of a database: an SQLite file, or a PostgreSQL URL with its schema and password.
//!
//! No error here quotes any part of the argument, because a malformed URL can have a password anywhere. The driver's own
//! parser does, and it knows neither `verify-full` nor `sslrootcert`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fmt};

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode};
use zeroize::Zeroizing;

use crate::error::MirrorError;

const MAX_TARGET_BYTES: usize = 4096;
const MAX_PASSWORD_FILE_BYTES: u64 = 4096;
/// PostgreSQL silently cuts a longer name.
const MAX_SCHEMA_BYTES: usize = 63;
const PARAMETERS: [&str; 10] = [
    "host",
    "port",
    "user",
    "dbname",
    "sslmode",
    "sslrootcert",
    "channel_binding",
    "connect_timeout",
    "application_name",
    "options",
];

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
    pub(crate) config: Config,
    pub(crate) schema: String,
    /// `None` means the system's.
    pub(crate) root_certificates: Option<PathBuf>,
    /// Covers name resolution, TLS and the login, unlike the driver's option of that name.
    pub(crate) connect_timeout: Duration,
    /// The file from which each connection reads its password, so that the password can be rotated.
    password_file: Option<PathBuf>,
    url: String,
}

impl Target {
    /// Parses a `postgres://` URL or the path of an SQLite file. `schema` is only for PostgreSQL, and `quipu` by default.
    ///
    /// # Errors
    /// [`MirrorError::Usage`], also if the text has a password or looks like another kind of connection string.
    pub fn parse(text: &OsStr, schema: Option<&str>) -> Result<Self, MirrorError> {
        ensure(
            (1..=MAX_TARGET_BYTES).contains(&text.len()),
            "the database's URL or path must have 1 to 4,096 bytes",
        )?;
        if let Some(("postgres" | "postgresql", rest)) = text.to_str().and_then(|text| text.split_once("://")) {
            let server = Server::new(&url_parameters(rest)?, schema.unwrap_or("quipu"))?;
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
    fn new(parameters: &BTreeMap<&str, String>, schema: &str) -> Result<Self, MirrorError> {
        ensure(
            (1..=MAX_SCHEMA_BYTES).contains(&schema.len()) && !schema.starts_with("pg_") && !schema.contains('\0'),
            "--schema must have 1 to 63 bytes, and must not start with pg_",
        )?;
        let get = |name: &str| {
            parameters
                .get(name)
                .map(String::as_str)
                .filter(|value| !value.is_empty())
        };
        let number = |name, default| {
            let number = get(name).map_or(Ok(default), |text| text.parse().map(NonZeroU16::get));
            number.map_err(|_| usage(&format!("the URL's {name} must be a number from 1 to 65535")))
        };
        let host = get("host").filter(|host| !host.contains(','));
        let host = host.ok_or_else(|| usage("the URL needs one host, or ?host=DIRECTORY for a Unix socket"))?;
        let (port, mut config) = (number("port", 5432)?, Config::new());
        config
            .host(host)
            .port(port)
            .ssl_mode(ssl_mode(host, get("sslmode"), get("sslrootcert").is_some())?);
        config.application_name(get("application_name").unwrap_or("quipu mirror"));
        config.channel_binding(match get("channel_binding") {
            None | Some("prefer") => ChannelBinding::Prefer,
            Some("require") => ChannelBinding::Require,
            Some("disable") => ChannelBinding::Disable,
            Some(_) => return Err(usage("channel_binding must be require, prefer or disable")),
        });
        get("user").map(|user| config.user(user));
        get("dbname").map(|name| config.dbname(name));
        get("options").map(|options| config.options(options));
        let user = get("user").map(|user| format!("{user}@")).unwrap_or_default();
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.replace('/', "%2F")
        };
        Ok(Self {
            config,
            schema: schema.to_owned(),
            root_certificates: get("sslrootcert").filter(|path| *path != "system").map(PathBuf::from),
            connect_timeout: Duration::from_secs(number("connect_timeout", 10)?.into()),
            password_file: None,
            url: format!("postgres://{user}{host}:{port}/{}", get("dbname").unwrap_or_default()),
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

/// Splits what follows `postgres://` into [`PARAMETERS`]. Those in the query replace the other parts.
fn url_parameters(url: &str) -> Result<BTreeMap<&str, String>, MirrorError> {
    // An unescaped password can contain any delimiter, so this comes before the URL is split.
    let decoded = percent_decode_str(url).decode_utf8_lossy().to_lowercase();
    let has_password = |(user, _): (&str, _)| user.contains(':') || user.to_lowercase().contains("%3a");
    ensure(
        !url.rsplit_once('@').is_some_and(has_password) && !decoded.contains("password="),
        "the URL must not contain a password, because other users can see it in the process list; set PGPASSWORD or \
         pass --password-file, and write an `@` after the host as %40",
    )?;
    let (rest, query) = url.split_once('?').unwrap_or((url, ""));
    let (rest, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (user, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (host, port) = address
        .rsplit_once(':')
        .filter(|_| !address.ends_with(']'))
        .unwrap_or((address, ""));
    let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    ensure(
        ipv6.is_some() || !host.contains([':', '[', ']']),
        "the URL needs one host, as in postgres://USER@HOST:PORT/DB",
    )?;
    let parts = [
        ("user", user),
        ("host", ipv6.unwrap_or(host)),
        ("port", port),
        ("dbname", database),
    ];
    let query = query
        .split_terminator('&')
        .map(|pair| pair.split_once('=').unwrap_or_default());
    let unknown = format!(
        "the URL's parameters must be NAME=VALUE, with these names: {}",
        PARAMETERS.join(", ")
    );
    let decode = |(name, value)| {
        ensure(PARAMETERS.contains(&name), &unknown)?;
        let value = percent_decode_str(value)
            .decode_utf8()
            .ok()
            .filter(|value| !value.contains(char::is_control));
        let value = value.ok_or_else(|| usage("the URL must be UTF-8 without control characters"))?;
        Ok((name, value.into_owned()))
    };
    parts.into_iter().chain(query).map(decode).collect()
}

/// Either plain text, or TLS with a verified certificate and host name.
fn ssl_mode(host: &str, mode: Option<&str>, has_roots: bool) -> Result<SslMode, MirrorError> {
    let is_socket = host.starts_with('/');
    let is_loopback = host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match mode {
        Some("disable") => Ok(SslMode::Disable),
        None if is_socket || is_loopback && !has_roots => Ok(SslMode::Disable),
        None | Some("verify-full" | "verify-ca" | "require") => {
            ensure(!is_socket, "a Unix socket has no TLS; leave sslmode out").map(|()| SslMode::Require)
        }
        Some(_) => Err(usage(
            "sslmode must be verify-full or disable; the mirror never falls back to plain text",
        )),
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
    Err(MirrorError::Refused(format!(
        "cannot read the file of {option}: {cause}"
    )))
}

fn usage(message: &str) -> MirrorError {
    MirrorError::Usage(message.to_owned())
}

fn ensure(condition: bool, message: &str) -> Result<(), MirrorError> {
    condition.then_some(()).ok_or_else(|| usage(message))
}
