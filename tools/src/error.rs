//! The error type of the command line: an exit code, a machine-readable code, a message and a hint.
//!
//! Exit codes and `code` values are stable, and messages are not. Each error carries its exit code, so subcommands
//! never choose a number. A closed output pipe is not treated as a failure.

use std::borrow::Cow;
use std::fmt::Display;
use std::io;

use quipu_client::ClientError;
use quipu_client::change_request::RequestFileError;
use quipu_client::protocol::{ChangeRejection, CloseCode, Rejection, Unavailable};
use quipu_client::rules::RuleRefusal;
use quipu_crypto::key_file::KeyFileError;
use quipu_crypto::signer::{SignerError, SignerErrorKind};
use quipu_genesis::ReadError;
use quipu_genesis::ceremony::SignError;
use quipu_genesis::file::FileError;
pub(crate) use quipu_genesis::text::write_time as time_text;
use quipu_ledger::codec::DecodeError;
use quipu_ledger::display::escape_inline;
use quipu_ledger::policy::Detail;
use quipu_ledger::rule_list::Refusal;
use quipu_ledger::transaction::SigningError;
use quipu_node::clock;
use quipu_node::config::owner::OtherOwner;
use quipu_node::passphrase::PassphraseFileError;

/// Clock skew up to which the network's time is not reported as being ahead.
const CLOCK_SKEW_TOLERANCE_MS: u64 = 60_000;

/// The hint for an operating system error while reading or writing a store.
pub(crate) const ENVIRONMENT_HINT: &str = "this is a problem of the system, not of the data; check the limit on \
                                           open files (`ulimit -n`), free memory and disk space, file permissions and \
                                           the disk, then try again";

/// The hint for a chain above this program's protocol level.
pub(crate) const UPGRADE_HINT: &str = "install a later version of Quipu; this is no sign of damage";

pub(crate) const BLOCKED_UDP_HINT: &str =
    "if UDP is blocked, or only a proxy leads out, each node needs a working --tcp-route (see docs/tunnels.md)";
/// The hint for a response that this program does not understand.
pub(crate) const PROTOCOL_HINT: &str =
    "the node uses a different protocol version; use the quipu binary from the node's release";

/// The hint for a key that the nodes do not accept. They tell its holder nothing about the chain, not even the reason.
const UNKNOWN_KEY_HINT: &str = "choose a member's current key with --key or QUIPU_KEY, or have an administrator enrol \
                                one; with such a key, `quipu request list` shows whether this one was revoked or \
                                replaced, when and by whom";

/// The category of an error, which determines the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitKind {
    /// The output pipe was closed. The process exits successfully and prints nothing.
    Quiet,
    /// Any error without a more specific category.
    Failure,
    /// The command line is invalid.
    Usage,
    /// Data failed verification.
    Verification,
    /// The requested item does not exist.
    NotFound,
    /// No node could serve the request in time.
    Unavailable,
    /// The ledger rejected a transaction or request, or a transaction failed during execution.
    Rejected,
    /// The chain has a protocol level that this program does not implement.
    UpgradeNeeded,
}

/// How hints name the option for the sender's key file.
pub(crate) const KEY_OPTION: &str = "--key or QUIPU_KEY";

/// The error with which a subcommand ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CliError {
    pub(crate) exit: ExitKind,
    /// A stable identifier for programs.
    pub(crate) code: Cow<'static, str>,
    /// What went wrong, and where.
    pub(crate) message: String,
    /// What to do next. Empty if the message already says it.
    pub(crate) hint: String,
    /// The precise cause, if a policy or the rules of governance refused.
    pub(crate) detail: Option<Detail>,
    /// The application rule that refused.
    pub(crate) rule: Option<Box<RuleRefusal>>,
}

impl CliError {
    pub(crate) fn new(exit: ExitKind, code: impl Into<Cow<'static, str>>, message: impl Display) -> Self {
        Self { exit, code: code.into(), message: message.to_string(), hint: String::new(), detail: None, rule: None }
    }

    pub(crate) fn general(code: &'static str, message: impl Display) -> Self {
        Self::new(ExitKind::Failure, code, message)
    }

    pub(crate) fn usage(message: impl Display) -> Self {
        Self::new(ExitKind::Usage, "usage", message)
    }

    pub(crate) fn not_found(message: impl Display) -> Self {
        Self::new(ExitKind::NotFound, "not_found", message)
    }

    pub(crate) fn verification(code: &'static str, message: impl Display) -> Self {
        Self::new(ExitKind::Verification, code, message)
    }

    /// The error for something that is not sent, because the ledger would refuse it with `detail`.
    pub(crate) fn refused(detail: Detail, message: impl Display) -> Self {
        Self::new(ExitKind::Rejected, detail.reason(0).code(), message).detail(Some(detail))
    }

    /// An I/O error on a file. `action` is the verb in "cannot ... it", such as "read".
    pub(crate) fn file(path: &std::path::Path, action: &str, error: &io::Error) -> Self {
        let code = if error.kind() == io::ErrorKind::NotFound { "no_such_file" } else { "file" };
        let name = escape_inline(path.to_string_lossy().as_bytes());
        Self::general(code, format!("{name}: cannot {action} it: {error}"))
    }

    /// The error for a chain above this program's protocol level, which says nothing about its validity.
    pub(crate) fn upgrade_needed(message: impl Display) -> Self {
        Self::new(ExitKind::UpgradeNeeded, "upgrade_needed", message).hint(UPGRADE_HINT)
    }

    /// An operating system error that prevented reading a store, as opposed to corruption.
    pub(crate) fn environment(message: impl Display) -> Self {
        Self::general("environment", message).hint(ENVIRONMENT_HINT)
    }

    /// Whether the ssh-agent has failed, which says nothing about the network.
    pub(crate) fn is_from_agent(&self) -> bool {
        self.code == "no_agent" || self.code.starts_with("agent_")
    }

    /// Replaces the message, and keeps the codes and the hint.
    #[must_use]
    pub(crate) fn with_message(mut self, message: impl Display) -> Self {
        self.message = message.to_string();
        self
    }

    /// Puts `context` and a colon before the message.
    #[must_use]
    pub(crate) fn context(mut self, context: impl Display) -> Self {
        self.message = format!("{context}: {}", self.message);
        self
    }

    /// Appends to the hint.
    #[must_use]
    pub(crate) fn add_hint(self, advice: impl Display) -> Self {
        let hint = format!("{}; {advice}", self.hint);
        self.hint(hint.trim_start_matches("; "))
    }

    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Display) -> Self {
        self.hint = hint.to_string();
        self
    }

    #[must_use]
    pub(crate) const fn detail(mut self, detail: Option<Detail>) -> Self {
        self.detail = detail;
        self
    }

    #[must_use]
    pub(crate) fn rule(mut self, rule: Option<&RuleRefusal>) -> Self {
        self.rule = rule.cloned().map(Box::new);
        self
    }
}

impl From<&Refusal> for CliError {
    fn from(refusal: &Refusal) -> Self {
        let rule = RuleRefusal::from(refusal);
        let error = refusal.error.as_ref().map(|error| format!(" (error: {})", escape_inline(error.as_bytes())));
        Self::refused(refusal.detail, format!("{rule}{}", error.unwrap_or_default())).rule(Some(&rule))
    }
}

impl From<OtherOwner> for CliError {
    fn from(error: OtherOwner) -> Self {
        Self::general("other_owner", error)
    }
}

impl From<io::Error> for CliError {
    fn from(error: io::Error) -> Self {
        Self::general("io", format!("I/O error: {error}"))
    }
}

impl From<PassphraseFileError> for CliError {
    fn from(error: PassphraseFileError) -> Self {
        Self::general("passphrase", error)
    }
}

impl From<KeyFileError> for CliError {
    fn from(error: KeyFileError) -> Self {
        let failure = Self::general("key_file", &error);
        match error {
            KeyFileError::PassphraseNeeded { .. } => failure.hint("set QUIPU_PASSPHRASE, or run this on a terminal"),
            KeyFileError::Missing { .. } => failure.hint("create a key with `quipu key generate FILE`"),
            _ => failure,
        }
    }
}

impl From<ReadError> for CliError {
    fn from(error: ReadError) -> Self {
        Self::general("genesis", error)
    }
}

impl From<FileError> for CliError {
    fn from(error: FileError) -> Self {
        Self::general("file", error)
    }
}

impl From<RequestFileError> for CliError {
    fn from(error: RequestFileError) -> Self {
        match error {
            RequestFileError::File { path, action, source } => Self::file(&path, action, &source),
            RequestFileError::NoRequest { .. } if error.needs_upgrade() => Self::upgrade_needed(error),
            RequestFileError::NoRequest { .. } => Self::general("not_a_request", error)
                .hint("commands that need approval write such files with --sign, `quipu-node recover` with --request"),
        }
    }
}

impl From<SignError> for CliError {
    fn from(error: SignError) -> Self {
        match error {
            SignError::Signer(error) => error.into(),
            _ => Self::general("not_signed", error),
        }
    }
}

impl From<SignerError> for CliError {
    fn from(error: SignerError) -> Self {
        let (code, hint) = match error.kind() {
            SignerErrorKind::Unreachable => (
                "no_agent",
                "start an agent with `eval $(ssh-agent)`, which sets SSH_AUTH_SOCK, and add the key with `ssh-add`",
            ),
            SignerErrorKind::UnknownKey => (
                "agent_key_missing",
                "add the key with `ssh-add FILE`, or run `ssh-add -X` if the agent is locked; see `quipu key agent`",
            ),
            SignerErrorKind::Refused => (
                "agent_refused",
                "confirm the agent's prompt; it also refuses if it is locked, has dropped the key, or allows the \
                 key only for SSH logins",
            ),
            SignerErrorKind::TimedOut => (
                "agent_timeout",
                "check that the agent responds; if its key needs a touch or a confirmation, connect with another \
                 member's key through --connect-key FILE",
            ),
            SignerErrorKind::BadSignature => (
                "agent_bad_signature",
                "the signature was discarded; use an ssh-agent that signs arbitrary bytes with plain Ed25519",
            ),
            _ => ("agent_protocol", "check that SSH_AUTH_SOCK is the socket of a working ssh-agent"),
        };
        Self::general(code, error).hint(hint)
    }
}

impl From<SigningError> for CliError {
    fn from(error: SigningError) -> Self {
        match error {
            SigningError::Invalid(error) => error.into(),
            SigningError::Signer(error) => error.into(),
        }
    }
}

impl From<DecodeError> for CliError {
    fn from(error: DecodeError) -> Self {
        Self::usage(error)
    }
}

impl From<quipu_crypto::key::KeyError> for CliError {
    fn from(error: quipu_crypto::key::KeyError) -> Self {
        Self::general("key", error)
    }
}

impl From<quipu_crypto::random::RandomError> for CliError {
    fn from(error: quipu_crypto::random::RandomError) -> Self {
        Self::general("random", error)
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        match error {
            ClientError::Refused { code, key, .. } => match code {
                CloseCode::Stranger => {
                    let text = format!(
                        "{message}; the key used was {key}, which has been revoked or replaced, or was never a member's. \
                         A hosted member's key is refused too"
                    );
                    Self::new(ExitKind::Rejected, "stranger", text).hint(UNKNOWN_KEY_HINT)
                }
                CloseCode::Protocol => Self::general("protocol", message).hint(PROTOCOL_HINT),
                CloseCode::Stopping | CloseCode::Replaced | CloseCode::Full => {
                    Self::new(ExitKind::Unavailable, "refused", message).hint("try again in a moment")
                }
            },
            ClientError::Unreachable { .. } => Self::new(ExitKind::Unavailable, "unreachable", message).hint(format!(
                "check that the nodes are running (`quipu network status`), or increase --timeout; if they \
                     have moved or were replaced, specify one with --contact KEY@HOST:PORT; {BLOCKED_UDP_HINT}"
            )),
            ClientError::Unresolved { .. } => Self::new(ExitKind::Unavailable, "unresolved", message),
            ClientError::Protocol { .. } => Self::general("protocol", message).hint(PROTOCOL_HINT),
            ClientError::Setup(_) => match error.signer_error() {
                Some(cause) => Self::from(cause).with_message(message),
                None => Self::general("client", message),
            },
        }
    }
}

/// Formats a rejection, with timestamps as dates.
pub(crate) fn rejection_text(rejection: &Rejection) -> String {
    match rejection {
        Rejection::Expired { expires_at, now } => {
            format!("the transaction expired at {}; the network's time is {}", time_text(*expires_at), time_text(*now))
        }
        Rejection::ExpiryTooFar { expires_at, latest } => format!(
            "the transaction expires at {}, but the latest expiry that the network currently allows is {}",
            time_text(*expires_at),
            time_text(*latest)
        ),
        other => other.to_string(),
    }
}

impl From<Rejection> for CliError {
    fn from(rejection: Rejection) -> Self {
        let hint = match &rejection {
            Rejection::Expired { now, .. } if now.since(clock::wall()) > CLOCK_SKEW_TOLERANCE_MS => {
                "the network's time is ahead of this machine's: its genesis is dated in the future, or this clock is \
                 behind; compare with `quipu genesis show`, or sign again with a longer --expires-in"
            }
            Rejection::TooLarge { .. } => {
                "split the transaction, or store large values elsewhere and record their hash with `tx put \
                     --hash-file`"
            }
            Rejection::WrongNetwork { .. } => "choose the network that it was signed for with --network",
            Rejection::Expired { .. } => "it was not executed; create and sign a new transaction",
            Rejection::ExpiryTooFar { .. } => "sign it again with a shorter --expires-in",
            Rejection::UnknownMember => UNKNOWN_KEY_HINT,
            Rejection::NotPermitted { .. } => {
                "`quipu namespace list` shows who may write in each namespace; choose another with --namespace, or \
                 another sender with --key or QUIPU_KEY"
            }
            Rejection::Busy { .. } => "try again at a lower rate",
            Rejection::Malformed(_) | Rejection::BadSignature => "sign it again with this version of quipu",
        };
        Self::new(ExitKind::Rejected, rejection.code(), rejection_text(&rejection)).hint(hint)
    }
}

impl From<ChangeRejection> for CliError {
    fn from(rejection: ChangeRejection) -> Self {
        let code = rejection.code();
        let failure = rejection.to_string();
        let hint = match rejection {
            ChangeRejection::NoQuorum { .. } => "start the unreachable nodes first, or replace them one at a time",
            ChangeRejection::Behind { .. } => {
                "`quipu network status` shows how far it is; if it is down or stays behind, `quipu doctor` on its \
                 directory says why"
            }
            ChangeRejection::Invalid(_) => {
                "check the current membership with `quipu node list` and `quipu member list`, then request the \
                 change again"
            }
            _ => "",
        };
        Self::new(ExitKind::Rejected, code, failure).hint(hint)
    }
}

impl From<Unavailable> for CliError {
    fn from(unavailable: Unavailable) -> Self {
        let (exit, code) = match &unavailable {
            Unavailable::NoLeader => (ExitKind::Unavailable, "no_leader"),
            Unavailable::Stopping => (ExitKind::Unavailable, "stopping"),
            Unavailable::Busy => (ExitKind::Unavailable, "busy"),
            Unavailable::DiskFull { .. } => (ExitKind::Unavailable, "disk_full"),
            Unavailable::Store(_) => (ExitKind::Unavailable, "store"),
            Unavailable::Invalid(_) => (ExitKind::Failure, "invalid"),
            Unavailable::NotLeader => (ExitKind::Unavailable, "not_leader"),
            Unavailable::NotAMember => (ExitKind::Unavailable, "not_a_member"),
            Unavailable::NotAllowed => (ExitKind::Rejected, "not_allowed"),
            Unavailable::NotANode => (ExitKind::Rejected, "not_a_node"),
            Unavailable::NotKnownHere { .. } => (ExitKind::Unavailable, "not_known_here"),
            Unavailable::NotAdministrator { .. } => (ExitKind::Rejected, "not_administrator"),
        };
        let failure = Self::new(exit, code, &unavailable);
        match unavailable {
            Unavailable::NoLeader => failure.hint(
                "a majority of the voters (with BFT, two thirds) must be running; see `quipu network status`, or \
                 read one node's state with --consistency local",
            ),
            Unavailable::NotKnownHere { .. } => failure.hint(
                "the responding nodes have pruned the older blocks, or are still downloading them; `quipu network status` \
                 shows such downloads, and an archive may have the blocks",
            ),
            Unavailable::NotAMember => {
                failure.hint("if the nodes of the genesis have been removed, name a current one with --contact")
            }
            Unavailable::NotAdministrator { .. } => {
                failure.hint("pass that administrator's key file with --administrator")
            }
            _ => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::TimeMs;

    use super::*;

    #[test]
    fn times_are_told_as_dates_and_a_network_ahead_is_noticed() {
        let expires_at = TimeMs(1_700_000_000_000);
        let expired_at = |now| CliError::from(Rejection::Expired { expires_at, now });
        let past = expired_at(TimeMs(1_700_000_001_000));
        assert!(
            past.message.contains("2023-11-14T22:13:20") && !past.message.contains("1700000000"),
            "{}",
            past.message
        );
        assert!(!past.hint.contains("ahead"), "{}", past.hint);
        let future = expired_at(TimeMs(9_000_000_000_000));
        assert!(future.hint.contains("dated in the future"), "{}", future.hint);
        let far = rejection_text(&Rejection::ExpiryTooFar { expires_at, latest: expires_at });
        assert_eq!(far.matches("2023-11-14T22:13:20").count(), 2, "{far}");
    }

    #[test]
    fn a_stranger_is_told_its_key_once() {
        let key = quipu_crypto::key::PublicKey::from_bytes([7; 32]);
        let failure = CliError::from(ClientError::Refused { node: "node1".to_owned(), code: CloseCode::Stranger, key });
        let told = format!("{} {}", failure.message, failure.hint);
        assert_eq!(told.matches(&key.to_string()).count(), 1, "{told}");
        assert_eq!(told.matches("QUIPU_KEY").count(), 1, "{told}");
    }
}
