//! `quipu gateway token`: creates, lists and revokes the static tokens in a gateway's configuration file.

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use quipu_crypto::key_file;
use quipu_gateway::{Access, ConfigError, ConfigFile, Grant};
use serde::Serialize;

use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::to_json;
use crate::output::table::table;
use crate::session::keys::{AGENT_PREFIX, agent_public_key};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token, and print it once.
    ///
    /// Only its SHA-256 is stored. A running gateway accepts it at once.
    Add {
        /// The caller's name in the log. A later token with this name takes over its idempotency keys.
        name: String,
        #[command(flatten)]
        location: Location,
        /// The member's key file, or agent:KEY, that signs for the caller. With --member, it only connects.
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// The caller is this member, and signs with its own key. The gateway relays its transactions.
        #[arg(long, value_name = "NAME", conflicts_with = "private")]
        member: Option<String>,
        /// The namespaces that the caller may use, separated by commas, or '*' for all.
        #[arg(long, value_name = "NAME", required_unless_present = "own", value_delimiter = ',')]
        namespace: Vec<String>,
        /// The namespaces in which the caller may use only its member's own keys and accounts, separated by commas.
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        own: Vec<String>,
        /// What the caller may do. Write access includes reading.
        #[arg(long, value_parser = PossibleValuesParser::new(["read", "write"]).map(|text| read_access(&text)))]
        access: Access,
        /// What the caller may do with private values. Write access includes reading and erasing [default: nothing].
        #[arg(long, value_name = "ACCESS")]
        #[arg(value_parser = PossibleValuesParser::new(["read", "write"]).map(|text| read_access(&text)))]
        private: Option<Access>,
        /// The caller's rate limit, or 0 for none [default: 100000].
        #[arg(long, value_name = "N")]
        requests_per_second: Option<u32>,
        /// The most bytes of write requests that the caller may send in a day [default: no limit].
        #[arg(long, value_name = "N")]
        bytes_per_day: Option<NonZeroU64>,
    },
    /// List the tokens' names and permissions.
    List(Location),
    /// Revoke a token.
    ///
    /// A running gateway refuses it from the next request on, and ends its event streams.
    Revoke {
        /// The token's name.
        name: String,
        #[command(flatten)]
        location: Location,
    },
}

#[derive(Args, Debug)]
#[group(required = true)]
pub(crate) struct Location {
    /// The gateway's directory.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The gateway's configuration file [default: gateway.toml in --dir].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

#[derive(Serialize)]
struct TokenView<'a> {
    name: &'a str,
    #[serde(flatten)]
    grant: Option<&'a Grant>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
}

#[derive(Serialize)]
struct ListView<'a> {
    tokens: Vec<TokenView<'a>>,
}

fn read_access(text: &str) -> Access {
    if text == "write" { Access::Write } else { Access::Read }
}

impl Location {
    fn file(self) -> ConfigFile {
        self.config.map_or_else(|| ConfigFile::in_dir(&self.dir.unwrap_or_default()), ConfigFile::at)
    }
}

impl TokenCommand {
    pub(crate) fn run(self, output: Output) -> Result<(), CliError> {
        match self {
            Self::Add {
                name,
                location,
                key,
                member,
                namespace,
                own,
                access,
                private,
                requests_per_second,
                bytes_per_day,
            } => {
                let file = location.file();
                let mut grant = Grant::new(key_setting(&key, &file)?, namespace, access);
                grant.private = private;
                grant.requests_per_second = requests_per_second;
                grant.member = member;
                grant.own = own;
                grant.bytes_per_day = bytes_per_day;
                let token = file.add_token(&name, grant.clone())?;
                if grant.member.is_some() || grant.bytes_per_day.is_some() || !grant.own.is_empty() {
                    output.warn(
                        "a gateway of release 0.5 or earlier cannot read this file any more, and so ignores later \
                         revocations; upgrade it first",
                    );
                }
                let effect = format!("added {name} to {}", file.path().display());
                output.note(format_args!("{effect}; save the token, which cannot be shown again"));
                output.done(
                    &to_json(TokenView { name: &name, grant: Some(&grant), token: Some(&token) }),
                    &token,
                    effect,
                )
            }
            Self::List(location) => list(&location.file().tokens()?, output),
            Self::Revoke { name, location } => {
                location.file().revoke_token(&name)?;
                let effect = format!("revoked {name}");
                output.done(&to_json(TokenView { name: &name, grant: None, token: None }), &effect, &effect)
            }
        }
    }
}

fn list(entries: &[(String, Grant)], output: Output) -> Result<(), CliError> {
    let mut text = table(&["NAME", "ACCESS", "NAMESPACES", "KEY"]);
    let mut tokens = Vec::new();
    for (name, grant) in entries {
        let key = grant.key.escape_debug().to_string();
        let key = grant.member.as_ref().map_or(key.clone(), |name| format!("{key}, hosting {}", name.escape_debug()));
        let private = grant.private.map(|access| format!(",private:{access}"));
        let access = format!("{}{}", grant.access, private.unwrap_or_default());
        let own = grant.own.iter().map(|namespace| format!("own:{namespace}"));
        let namespaces = Vec::from_iter(grant.namespaces.iter().cloned().chain(own)).join(",");
        text.add_row([name, &access, &namespaces, &key]);
        tokens.push(TokenView { name, grant: Some(grant), token: None });
    }
    output.data(&to_json(ListView { tokens }), text.trim_fmt())
}

/// Checks `--key`, and spells it so that the gateway finds the key from any working directory.
fn key_setting(argument: &Path, file: &ConfigFile) -> Result<String, CliError> {
    if let Some(key) = agent_public_key(argument) {
        return Ok(format!("{AGENT_PREFIX}{}", key?));
    }
    if argument.exists() && !argument.is_file() {
        return Err(CliError::usage("--key is not a regular file")
            .hint("the gateway opens this path later, so a pipe does not work; give a key file, or agent:KEY"));
    }
    if !key_file::is_encrypted(argument)? {
        key_file::read(argument, None)?;
    }
    let path = std::path::absolute(argument)?;
    // A relative path stays valid if the folder is moved.
    let relative = file.path().parent().and_then(|folder| path.strip_prefix(folder).ok());
    let text = relative.unwrap_or(&path).to_str().map(str::to_owned);
    text.ok_or_else(|| CliError::usage("the path of --key is not valid UTF-8"))
}

impl From<ConfigError> for CliError {
    fn from(error: ConfigError) -> Self {
        match error {
            ConfigError::Io(..) => Self::general("io", error),
            ConfigError::UnknownToken(_) => Self::new(ExitKind::NotFound, "not_found", error),
            _ => Self::usage(error),
        }
    }
}
