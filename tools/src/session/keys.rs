//! Arguments that name a member's or administrator's key: a key file, or `agent:KEY` for a key in the ssh-agent.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quipu_client::SshAgent;
use quipu_crypto::key::PublicKey;
use quipu_crypto::key_file::{self, KeyFileError};
use quipu_crypto::signer::KeySigner;

use super::passphrase::load_secret_key;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;

/// What precedes the public key in an argument that names a key in the agent.
pub(crate) const AGENT_PREFIX: &str = "agent:";

/// How often a command that runs until it is stopped checks whether the user has declined a prompt.
const DECLINE_POLL: Duration = Duration::from_millis(250);

/// The agent of all the command's keys, so that a declined prompt is the last one, whichever client or shard asked.
static AGENT: OnceLock<SshAgent> = OnceLock::new();
static OUTLIVES_REFUSALS: AtomicBool = AtomicBool::new(false);

/// A key from a file or in the agent. Signing may block, so a spawned task signs through a `Writer`.
pub(crate) type SharedKey = Arc<dyn KeySigner>;

/// Loads a key file, or finds `agent:KEY` in the agent.
pub(crate) fn load_signer(global: &GlobalArgs, argument: &Path) -> Result<SharedKey, CliError> {
    Ok(match agent_public_key(argument) {
        Some(key) => {
            let key = key?;
            Arc::new(agent(global)?.key(key)?)
        }
        None => Arc::new(load_secret_key(argument)?),
    })
}

/// Loads the key of `--connect-key`, if it is given.
pub(crate) fn connect_key(global: &GlobalArgs) -> Result<Option<SharedKey>, CliError> {
    global.connect_key.as_ref().map(|key| load_signer(global, key)).transpose()
}

/// The user's agent. `--timeout` can shorten the wait for it.
pub(crate) fn agent(global: &GlobalArgs) -> Result<SshAgent, CliError> {
    let limit = SshAgent::DEFAULT_TIMEOUT;
    let mut agent = SshAgent::from_env()?;
    if !OUTLIVES_REFUSALS.load(Ordering::Relaxed) {
        agent = AGENT.get_or_init(|| agent.with_final_refusal()).clone();
    }
    Ok(agent.with_timeout(global.timeout.unwrap_or(limit).min(limit)))
}

/// For a server that signs for many callers: with the keys that it loads later, a declined prompt fails one request.
pub(crate) fn outlive_refusals() {
    OUTLIVES_REFUSALS.store(true, Ordering::Relaxed);
}

/// Runs `work`, which retries for ever and can stop anywhere, and fails once the user has declined a prompt.
pub(crate) async fn until_declined<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let Some(agent) = AGENT.get() else { return work.await };
    let declined = async {
        loop {
            match agent.final_refusal() {
                Some(error) => return Err(error.into()),
                None => tokio::time::sleep(DECLINE_POLL).await,
            }
        }
    };
    tokio::select! {
        result = work => result,
        result = declined => result,
    }
}

/// Shows what `key` is about to sign if it is in the agent, whose own prompt cannot show that.
pub(crate) fn announce(key: &SharedKey, output: Output, describe: impl FnOnce() -> String) {
    if key.as_secret_key().is_none() {
        output.note(format_args!("asking the ssh-agent to sign with {}:\n{}", key.public(), describe()));
    }
}

/// Fails if `argument` names a key in the agent, which `user` cannot work with.
pub(crate) fn refuse_agent(argument: &Path, user: &str) -> Result<(), CliError> {
    match agent_public_key(argument) {
        Some(_) => Err(CliError::usage(format!("{user} cannot use a key in an ssh-agent"))
            .hint("pass the key file of a member instead")),
        None => Ok(()),
    }
}

/// The KEY of `agent:KEY`, without asking the agent. `None` for any other argument, and for an existing file.
pub(crate) fn agent_public_key(argument: &Path) -> Option<Result<PublicKey, CliError>> {
    let text = argument.to_str()?.strip_prefix(AGENT_PREFIX).filter(|_| !argument.is_file())?;
    let hint = "after agent: write 64 hex digits, as `quipu key agent` lists them, or the path of a public key file";
    // A shell does not expand the tilde in `agent:~/key.pub`.
    let expanded = text.strip_prefix("~/").zip(std::env::var("HOME").ok());
    let expanded = expanded.map(|(path, home)| format!("{home}/{path}"));
    Some(match read_public(expanded.as_deref().unwrap_or(text)) {
        Ok(Some(key)) => Ok(key),
        Err(error) if !text.is_empty() => Err(CliError::from(error).hint(hint)),
        _ => Err(CliError::usage("agent: is not followed by a public key").hint(hint)),
    })
}

/// Reads an argument that names a public key: 64 hex digits, OpenSSH's line, a public or secret key file, or
/// `agent:KEY`.
pub(crate) fn public_key(text: &str) -> Result<PublicKey, CliError> {
    agent_public_key(Path::new(text)).unwrap_or_else(|| match read_public(text)? {
        Some(key) => Ok(key),
        None => Ok(load_secret_key(Path::new(text))?.public()),
    })
}

/// Parses 64 hex digits or OpenSSH's line.
pub(crate) fn parse_public(text: &str) -> Option<PublicKey> {
    PublicKey::from_openssh(text).or_else(|| text.to_ascii_lowercase().parse().ok())
}

/// Parses a public key, or reads it from the file of that name. `None` if the file has a secret key.
fn read_public(text: &str) -> Result<Option<PublicKey>, KeyFileError> {
    let is_openssh = ["ssh-", "ecdsa-", "sk-"].iter().any(|prefix| text.starts_with(prefix)) && text.contains(" AAAA");
    match parse_public(text) {
        None if is_openssh => Err(KeyFileError::OpenSshPublicKey { path: text.into() }),
        None => key_file::read_public(Path::new(text)),
        key => Ok(key),
    }
}
