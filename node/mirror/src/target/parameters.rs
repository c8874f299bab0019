//! libpq's connection parameters, from a URL and from the `PG*` variables.

use std::collections::BTreeMap;
use std::ffi::OsString;

use percent_encoding::percent_decode_str;

use super::{MAX_TARGET_BYTES, ensure, usage};
use crate::error::MirrorError;

/// Each parameter, and the variable that applies if the URL lacks it.
const PARAMETERS: [(&str, &str); 11] = [
    ("host", "PGHOST"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("dbname", "PGDATABASE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("application_name", "PGAPPNAME"),
    ("options", "PGOPTIONS"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
];

/// The other variables that choose the server or protect the connection, with the values that the mirror satisfies.
const UNSUPPORTED: [(&str, &[&str]); 14] = [
    ("PGSERVICE", &[]),
    ("PGHOSTADDR", &[]),
    ("PGSSLCERT", &[]),
    ("PGSSLKEY", &[]),
    ("PGSSLCRL", &[]),
    ("PGSSLCRLDIR", &[]),
    ("PGREQUIREPEER", &[]),
    ("PGREQUIREAUTH", &[]),
    ("PGREQUIRESSL", &["0"]),
    ("PGSSLCERTMODE", &["disable", "allow"]),
    ("PGGSSENCMODE", &["disable", "prefer"]),
    ("PGSSLNEGOTIATION", &["postgres"]),
    ("PGSSLMINPROTOCOLVERSION", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("PGSSLMAXPROTOCOLVERSION", &["TLSv1.3"]),
];

/// The parameters that have a value. With several hosts, `host` and `port` are lists with commas.
pub(super) struct Parameters<'a> {
    url: BTreeMap<&'a str, String>,
    /// By parameter: the name and the value of its variable.
    variables: BTreeMap<&'a str, (&'a str, String)>,
}

impl<'a> Parameters<'a> {
    /// `url` is what follows `postgres://`.
    pub(super) fn new(url: &'a str, environment: &dyn Fn(&str) -> Option<OsString>) -> Result<Self, MirrorError> {
        let mut url = url_parameters(url)?;
        let mut variables = BTreeMap::new();
        url.retain(|_, value| !value.is_empty());
        let read = |variable| environment(variable).filter(|value| !value.is_empty());
        for (variable, satisfied) in UNSUPPORTED {
            let is_harmless = read(variable).is_none_or(|value| satisfied.iter().any(|known| value == *known));
            ensure(is_harmless, &format!("the mirror does not support {variable}; unset that variable"))?;
        }
        for (name, variable) in PARAMETERS.into_iter().filter(|(name, _)| !url.contains_key(name)) {
            let Some(value) = read(variable) else { continue };
            let is_valid = |text: &String| text.len() <= MAX_TARGET_BYTES && !text.contains(char::is_control);
            let invalid = || usage(&format!("{variable} must be one line of UTF-8, with at most 4,096 bytes"));
            variables.insert(name, (variable, value.into_string().ok().filter(is_valid).ok_or_else(invalid)?));
        }
        Ok(Self { url, variables })
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        Some(self.url.get(name).or_else(|| Some(&self.variables.get(name)?.1))?)
    }

    pub(super) fn is_in_url(&self, name: &str) -> bool {
        self.url.contains_key(name)
    }

    /// An error that says where the parameter was set.
    pub(super) fn invalid(&self, name: &str, expected: &str) -> MirrorError {
        usage(&match self.variables.get(name) {
            Some((variable, _)) => format!("{variable} must be {expected}"),
            None => format!("the URL's {name} must be {expected}"),
        })
    }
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
    let (hosts, ports): (Vec<_>, Vec<_>) = address.split(',').map(host_and_port).collect::<Result<_, _>>()?;
    let hosts = hosts.join(",");
    let ports = ports.join(",");
    let names = PARAMETERS.map(|(name, _)| name);
    let parts = [("user", user), ("host", &hosts), ("port", &ports), ("dbname", database)];
    let query = query.split_terminator('&').map(|pair| pair.split_once('=').unwrap_or_default());
    let unknown = format!("the URL's parameters must be NAME=VALUE, with these names: {}", names.join(", "));
    let decode = |(name, value)| {
        ensure(names.contains(&name), &unknown)?;
        let value = percent_decode_str(value).decode_utf8().ok().filter(|value| !value.contains(char::is_control));
        let value = value.ok_or_else(|| usage("the URL must be UTF-8 without control characters"))?;
        Ok((name, value.into_owned()))
    };
    parts.into_iter().chain(query).map(decode).collect()
}

fn host_and_port(address: &str) -> Result<(&str, &str), MirrorError> {
    let (host, port) = address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, ""));
    let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    ensure(
        ipv6.is_some() || !host.contains([':', '[', ']']),
        "the URL needs at least one host, as in postgres://USER@HOST:PORT,HOST:PORT/DB",
    )?;
    Ok((ipv6.unwrap_or(host), port))
}
