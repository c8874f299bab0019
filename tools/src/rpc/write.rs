//! The writer that signs for a session, and its errors in the user's terms.

use std::time::Duration;

use quipu_client::protocol::{ChangeRejection, Rejection, ResponseBody, Unavailable};
use quipu_client::{Note, SendError, WriteError, Writer};
use quipu_ledger::codec::DecodeError;
use quipu_ledger::display::escape_inline;
use quipu_ledger::membership::Membership;
use quipu_ledger::transaction::SignedTransaction;

use crate::error::{CliError, ExitKind};
use crate::output::{Output, describe};
use crate::rpc::chain_time;
use crate::rpc::levels::nodes_not_ready_error;
use crate::session::{Session, unexpected_response};

impl Session {
    /// A writer with the session's key. Its transactions expire after `lifetime`, or else after half of the network's
    /// maximum, so that the sender finds out reasonably soon that a lost one will never be executed.
    pub(crate) fn writer(&self, lifetime: Option<Duration>, timeout: Duration, output: Output) -> Writer {
        let writer = (self.client).writer_with(self.key.clone(), self.genesis.network_id(), timeout);
        let writer = writer.signing_in_turn().with_notes(move |note| {
            if let Note::ChainAhead(time) = note {
                chain_time::warn_if_far_ahead(time, output);
            }
        });
        let half_of_maximum = Duration::from_millis(self.genesis.membership().parameters.max_lifetime_ms / 2);
        match lifetime {
            Some(lifetime) => writer.with_lifetime(lifetime),
            None => writer.with_longest_lifetime(half_of_maximum),
        }
    }
}

/// Most of the network's maximum lifetime. The remaining tenth allows for a clock that is ahead of the nodes' clocks.
pub(crate) const fn long_lifetime(membership: &Membership) -> Duration {
    let max_lifetime_ms = membership.parameters.max_lifetime_ms;
    Duration::from_millis(max_lifetime_ms.saturating_sub(max_lifetime_ms / 10))
}

impl From<SendError> for CliError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Claims(error) => error.into(),
            SendError::Invalid(error @ DecodeError::TooLong { .. }) => {
                Self::usage(format!("the transaction has {error}"))
                    .hint("split it, or keep large values elsewhere and store their hash with `tx put --hash-file`")
            }
            SendError::Invalid(error) => error.into(),
            SendError::Unsent(WriteError::Request(error)) => error.into(),
            SendError::Unsent(WriteError::Rules(error)) => error.into(),
            SendError::Unsent(WriteError::Signer(error)) => error.into(),
            SendError::Rejected(signed, Rejection::Busy { .. }) => refused_error(&signed, Unavailable::Busy),
            SendError::Rejected(signed, rejection) => {
                Self { message: describe::rejection(&rejection, &signed.body().operations), ..rejection.into() }
            }
            SendError::Unavailable(signed, cause) => refused_error(&signed, cause),
            SendError::Unresolved(signed, None) => unresolved_error(&signed),
            SendError::Unresolved(signed, Some(cause)) => Self {
                message: format!("transaction {} may or may not be executed: {cause}", signed.id()),
                ..unresolved_error(&signed)
            },
            SendError::Unexpected(signed, response) => match *response {
                ResponseBody::Executed(_) => Self {
                    message: format!(
                        "a node reported the outcome of another transaction than {}, which may or may not be executed",
                        signed.id()
                    ),
                    ..unresolved_error(&signed)
                },
                // The leader holds back an upgrade that some nodes are not ready for.
                ResponseBody::Refused(ChangeRejection::Invalid(reason)) => {
                    nodes_not_ready_error(escape_inline(reason.as_bytes()))
                }
                ResponseBody::Refused(refusal) => refusal.into(),
                other => unexpected_response(&other),
            },
            error => Self::general("system", error),
        }
    }
}

/// The rejection in `error`, if it is final. A busy node's is not.
pub(crate) fn final_rejection(error: SendError) -> Result<Rejection, CliError> {
    match error {
        SendError::Rejected(_, rejection) if !matches!(rejection, Rejection::Busy { .. }) => Ok(rejection),
        error => Err(error.into()),
    }
}

/// The hint names the transaction, because a dishonest node can pass on one that it claims to have refused.
fn refused_error(transaction: &SignedTransaction, cause: Unavailable) -> CliError {
    let id = transaction.id();
    let expires_at = transaction.body().expires_at;
    CliError::from(cause).hint(format!(
        "try again later; if you do not trust the nodes, first check with: quipu tx show {id} --expires-at {expires_at}"
    ))
}

pub(crate) fn unresolved_error(transaction: &SignedTransaction) -> CliError {
    let id = transaction.id();
    let text = format!("timed out waiting for transaction {id}: it may or may not be executed");
    CliError::new(ExitKind::Unavailable, "unresolved", text)
        .hint(format!("check later with: quipu tx show {id} --expires-at {}", transaction.body().expires_at))
}

/// A writer for tests that only sign.
#[cfg(test)]
pub(crate) fn offline_writer(key: &quipu_crypto::key::SecretKey) -> Writer {
    let nowhere = quipu_client::Endpoint {
        slot: quipu_crypto::id::Slot::ZERO,
        name: String::new(),
        address: "127.0.0.1:0".to_owned(),
        key: key.public(),
    };
    let client = quipu_client::Client::new(vec![nowhere], key, Default::default()).unwrap();
    client.writer(key, Default::default(), Duration::ZERO)
}
