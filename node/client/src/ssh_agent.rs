//! A [`KeySigner`] whose key is in an ssh-agent (feature `ssh-agent`).
//!
//! It speaks two exchanges of the agent protocol (draft-ietf-sshm-ssh-agent): list identities, and sign. Each opens its
//! own connection, so a restarted agent needs no special handling. All calls block.
//!
//! A client retries its connections, and each handshake may be a prompt. So handshakes reach the agent one at a time,
//! and none for ten seconds after one was declined or left unanswered.

use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quipu_crypto::hash::Hash;
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::Signature;
use quipu_crypto::signer::{KeySigner, SignerError, SignerErrorKind, check_handshake, verified};
use quipu_ledger::display::escape_inline;
use socket2::{Domain, SockAddr, Socket, Type};

/// The maximum size of a message in either direction. OpenSSH has the same limit.
const MAX_MESSAGE_BYTES: usize = 256 * 1024;
const KEY_TYPE: &[u8] = b"ssh-ed25519";
/// How long the agent is left alone after a request was declined or timed out.
const PAUSE: Duration = Duration::from_secs(10);

const FAILURE: u8 = 5;
const REQUEST_IDENTITIES: u8 = 11;
const IDENTITIES_ANSWER: u8 = 12;
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;

/// The address of an ssh-agent. Its methods block, so async code calls them through `spawn_blocking`.
#[derive(Clone, Debug)]
pub struct SshAgent {
    socket: PathBuf,
    timeout: Duration,
    is_refusal_final: bool,
    /// The last request that was declined or timed out. The lock is held while the agent is asked.
    failure: Arc<Mutex<Option<(Instant, SignerError)>>>,
}

/// A key that an agent lists. Its texts come from the agent, so escape them before printing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AgentIdentity {
    /// The public key, if it is a plain Ed25519 key or the certificate of one. Quipu can use no other.
    pub key: Option<PublicKey>,
    /// SSH's name of the key type, such as `ssh-ed25519`.
    pub key_type: String,
    /// The comment with which the key was added.
    pub comment: String,
    /// The encoded key or certificate, by which a request names it.
    blob: Vec<u8>,
}

impl SshAgent {
    /// The default time limit of one exchange. It lets a person confirm a signature.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

    /// The agent that listens on this Unix socket.
    pub fn at(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into(), timeout: Self::DEFAULT_TIMEOUT, is_refusal_final: false, failure: Arc::default() }
    }

    /// The agent that `SSH_AUTH_SOCK` names.
    ///
    /// # Errors
    /// [`SignerErrorKind::Unreachable`] if the variable is unset or empty.
    pub fn from_env() -> Result<Self, SignerError> {
        let socket = std::env::var_os("SSH_AUTH_SOCK").filter(|path| !path.is_empty());
        let detail = "there is no ssh-agent, because SSH_AUTH_SOCK is not set";
        socket.map(Self::at).ok_or_else(|| SignerError::new(SignerErrorKind::Unreachable, detail))
    }

    /// Sets the time limit of one exchange, from connecting to the last byte of the response.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Makes a declined request the last one: all keys from this value and its clones then fail without asking. The
    /// refusal of an agent that is locked or has dropped the key is not final.
    #[must_use]
    pub fn with_final_refusal(mut self) -> Self {
        self.is_refusal_final = true;
        self
    }

    /// The error of the declined request, if there was one and it is [final](Self::with_final_refusal). It does not block.
    #[must_use]
    pub fn final_refusal(&self) -> Option<SignerError> {
        let (_, error) = self.failure.try_lock().ok()?.clone()?;
        self.is_final(&error).then_some(error)
    }

    fn is_final(&self, error: &SignerError) -> bool {
        self.is_refusal_final && error.kind() == SignerErrorKind::Refused
    }

    /// Lists the agent's keys. A locked agent lists none.
    ///
    /// # Errors
    /// If the agent is unreachable, refuses, stays silent or sends a malformed response.
    pub fn identities(&self) -> Result<Vec<AgentIdentity>, SignerError> {
        self.call(&[REQUEST_IDENTITIES], parse_identities)
    }

    /// Returns the signer for one of the agent's keys, which the agent may hold only with its certificate.
    ///
    /// # Errors
    /// Like [`Self::identities`], and [`SignerErrorKind::UnknownKey`] if the agent does not list the key.
    pub fn key(&self, public: PublicKey) -> Result<AgentKey, SignerError> {
        let is_certified = self.find(public)? != plain_blob(public);
        let mut agent = self.clone();
        if !self.is_refusal_final {
            agent.failure = Arc::default();
        }
        Ok(AgentKey { agent, public, is_certified })
    }

    /// The encoding under which the agent lists `public`. A plain key is shorter than a certificate, and is preferred.
    fn find(&self, public: PublicKey) -> Result<Vec<u8>, SignerError> {
        let listed = self.identities()?.into_iter().filter(|listed| listed.key == Some(public));
        listed.map(|listed| listed.blob).min_by_key(Vec::len).ok_or_else(|| {
            // The digits may be a seed that the user has mistaken for the public key.
            let what = format!("does not list the key {:.8}...", public.to_string());
            self.error(SignerErrorKind::UnknownKey, &what)
        })
    }

    fn call<T>(&self, request: &[u8], parse: fn(&[u8]) -> Option<T>) -> Result<T, SignerError> {
        use SignerErrorKind::{Other, Refused, TimedOut, Unreachable};
        let failed = |kind, what: &str, error: io::Error| match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                self.error(TimedOut, &format!("timed out after {:?}", self.timeout))
            }
            _ => self.error(kind, &format!("{what}: {error}")),
        };
        let exchange = Exchange::connect(self).map_err(|error| failed(Unreachable, "accepts no connection", error))?;
        let response = exchange.run(request).map_err(|error| failed(Other, "gave no valid response", error))?;
        if response == [FAILURE] {
            return Err(self.error(Refused, "denied the request"));
        }
        parse(&response).ok_or_else(|| self.error(Other, "sent a malformed response"))
    }

    fn error(&self, kind: SignerErrorKind, what: &str) -> SignerError {
        let socket = escape_inline(self.socket.as_os_str().as_encoded_bytes());
        SignerError::new(kind, format!("the ssh-agent at {socket} {what}"))
    }
}

/// An Ed25519 key in an ssh-agent. Every signature is verified before it is returned.
#[derive(Clone, Debug)]
pub struct AgentKey {
    agent: SshAgent,
    public: PublicKey,
    /// Whether the agent has only a certificate. That is looked up for each signature, because it may be renewed.
    is_certified: bool,
}

impl AgentKey {
    /// Finds the key in the agent that `SSH_AUTH_SOCK` names. It blocks.
    ///
    /// # Errors
    /// Those of [`SshAgent::from_env`] and [`SshAgent::key`].
    pub fn from_env(public: PublicKey) -> Result<Self, SignerError> {
        SshAgent::from_env()?.key(public)
    }

    fn sign(&self, message: &[u8]) -> Result<Signature, SignerError> {
        let key = if self.is_certified { self.agent.find(self.public)? } else { plain_blob(self.public) };
        let flags = vec![0; 4];
        let request = [vec![SIGN_REQUEST], string(&key), string(message), flags].concat();
        verified(&self.public, message, self.agent.call(&request, parse_signature)?)
    }

    /// Waits for the answers to earlier requests, and signs unless one of them forbids asking again.
    fn sign_in_turn(&self, message: &[u8]) -> Result<Signature, SignerError> {
        let mut failure = self.agent.failure.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((time, error)) = &*failure
            && (self.agent.is_final(error) || time.elapsed() < PAUSE)
        {
            return Err(error.clone());
        }
        self.sign(message).inspect_err(|error| {
            // The protocol gives no reason for a refusal. An agent that does not list the key has shown no prompt.
            let is_declined = error.kind() == SignerErrorKind::Refused && self.agent.find(self.public).is_ok();
            if is_declined || error.kind() == SignerErrorKind::TimedOut {
                *failure = Some((Instant::now(), error.clone()));
            }
        })
    }
}

impl KeySigner for AgentKey {
    fn public(&self) -> PublicKey {
        self.public
    }

    fn sign_hash(&self, hash: &Hash) -> Result<Signature, SignerError> {
        if self.agent.is_refusal_final {
            return self.sign_in_turn(hash.as_bytes());
        }
        self.sign(hash.as_bytes())
    }

    fn sign_handshake(&self, message: &[u8]) -> Result<Signature, SignerError> {
        check_handshake(message)?;
        self.sign_in_turn(message)
    }
}

/// A connection whose reads share one deadline, so that an agent cannot extend it by sending single bytes.
struct Exchange {
    socket: Socket,
    started: Instant,
    timeout: Duration,
}

impl Exchange {
    fn connect(agent: &SshAgent) -> io::Result<Self> {
        let exchange = Self {
            socket: Socket::new(Domain::UNIX, Type::STREAM, None)?,
            started: Instant::now(),
            timeout: agent.timeout,
        };
        // This also limits `connect`, which blocks while the agent's backlog is full.
        exchange.socket.set_write_timeout(Some(exchange.remaining()?))?;
        exchange.socket.connect(&SockAddr::unix(&agent.socket)?)?;
        Ok(exchange)
    }

    fn remaining(&self) -> io::Result<Duration> {
        let remaining = self.timeout.saturating_sub(self.started.elapsed());
        // A socket timeout that rounds to zero would mean no limit.
        if remaining.as_micros() == 0 {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(remaining)
    }

    fn run(mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        let limited = |length| match length {
            0..=MAX_MESSAGE_BYTES => Ok(length),
            _ => Err(io::Error::other(format!("a message of {length} bytes exceeds the limit of {MAX_MESSAGE_BYTES}"))),
        };
        limited(request.len())?;
        self.socket.write_all(&string(request))?;
        let mut length = [0; 4];
        self.read_exact(&mut length)?;
        let mut response = vec![0; limited(u32::from_be_bytes(length) as usize)?];
        self.read_exact(&mut response)?;
        Ok(response)
    }
}

impl io::Read for Exchange {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.set_read_timeout(Some(self.remaining()?))?;
        match self.socket.read(buffer)? {
            0 => Err(io::Error::other("it closed the connection")),
            count => Ok(count),
        }
    }
}

/// Encodes SSH's `string`: a 32-bit length and the bytes (RFC 4251, section 5).
fn string(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(), bytes].concat()
}

fn plain_blob(public: PublicKey) -> Vec<u8> {
    [string(KEY_TYPE), string(public.as_bytes())].concat()
}

fn take_length(input: &mut &[u8]) -> Option<usize> {
    Some(u32::from_be_bytes(input.split_off(..4)?.try_into().ok()?) as usize)
}

fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_length(input)?;
    input.split_off(..length)
}

/// Decodes an Ed25519 signature (RFC 8709, section 6).
fn parse_ed25519(mut blob: &[u8]) -> Option<[u8; 64]> {
    let key_type = take_string(&mut blob)?;
    let bytes = take_string(&mut blob)?;
    bytes.try_into().ok().filter(|_| key_type == KEY_TYPE && blob.is_empty())
}

fn parse_identities(response: &[u8]) -> Option<Vec<AgentIdentity>> {
    let mut rest = response.strip_prefix(&[IDENTITIES_ANSWER])?;
    let mut identities = Vec::new();
    for _ in 0..take_length(&mut rest)? {
        let mut blob = take_string(&mut rest)?;
        let comment = take_string(&mut rest)?;
        identities.push(AgentIdentity {
            key: PublicKey::from_ssh_blob(blob),
            blob: blob.to_vec(),
            key_type: String::from_utf8_lossy(take_string(&mut blob)?).into_owned(),
            comment: String::from_utf8_lossy(comment).into_owned(),
        });
    }
    rest.is_empty().then_some(identities)
}

fn parse_signature(response: &[u8]) -> Option<Signature> {
    let mut rest = response.strip_prefix(&[SIGN_RESPONSE])?;
    let signature = parse_ed25519(take_string(&mut rest)?)?;
    rest.is_empty().then_some(Signature::from_bytes(signature))
}

#[cfg(test)]
mod tests;
