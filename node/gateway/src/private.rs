//! What the routes under `/v1/private` share: the vault, the check of their scope, and their errors.
//!
//! `read` serves GET, and `write::private` serves PUT and DELETE.

pub(crate) mod path_alias;
pub(crate) mod read;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use axum::http::StatusCode;
use quipu_client::ReadError;
use quipu_client::linked::LinkedError;
use quipu_client::private::{Identity, PrivateError, PrivateNamespace, Vault};
use quipu_client::protocol::Rejection;
use quipu_ledger::operation::Namespace;
use quipu_node::api::http::Params;
use quipu_node::server::{NOT_FOUND, Problem, ProblemType};
use tokio::sync::Semaphore;
use utoipa::IntoParams;

use crate::auth::Caller;
use crate::config::Access;
use crate::member::Member;
use crate::reply;
use crate::state::Gateway;

/// Each call may hold a blocking thread and a few copies of a value.
const MAX_VAULT_CALLS: usize = 16;

const NO_VAULT: ProblemType = (
    "no_vault",
    StatusCode::NOT_FOUND,
    "This gateway serves no private values",
    "ask the gateway's operator to start it with --vault and --identity",
);

/// The vault and the identity with which a gateway serves the private values of one organisation.
#[derive(Debug)]
pub struct PrivateValues {
    vault: Vault,
    identity_file: PathBuf,
    calls: Semaphore,
}

impl PrivateValues {
    /// Checks the identity file. Each request reads it again, so a rotation needs no restart.
    ///
    /// # Errors
    /// As [`Identity::load`].
    pub fn new(vault: Vault, identity_file: PathBuf) -> Result<Self, PrivateError> {
        Identity::load(&identity_file).map(|_| Self { vault, identity_file, calls: Semaphore::new(MAX_VAULT_CALLS) })
    }
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct KeyPath {
    /// A namespace that `quipu private init` has created.
    #[param(value_type = String, pattern = "^[a-z0-9._-]{1,64}$", example = "deals")]
    pub(crate) namespace: Namespace,
    /// The key in percent-encoded UTF-8, without a leading dot. Every member can see it.
    #[param(min_length = 1, max_length = 1016, example = "order-17")]
    pub(crate) key: String,
}

/// A request that has passed the scope check. It acts for the organisation of the caller's member.
pub(crate) struct PrivateRequest<'a> {
    pub(crate) path: KeyPath,
    pub(crate) member: Arc<Member>,
    pub(crate) values: PrivateNamespace,
    pub(crate) vault: Vault,
    pub(crate) identity: Identity,
    calls: &'a Semaphore,
}

impl<'a> PrivateRequest<'a> {
    pub(crate) async fn open(
        gateway: &'a Gateway,
        caller: &Caller,
        access: Access,
        params: &Params,
        received_at: Instant,
    ) -> Result<Self, Problem> {
        let namespace = params.dotted_namespace(2)?;
        caller.require_private(access, namespace.as_str())?;
        let key = String::from_utf8(params.segment(3, "key")?.to_vec());
        let key = key.map_err(|_| Problem::invalid("the key of a private value must be UTF-8"))?;
        let private = (gateway.private.as_ref()).ok_or_else(|| Problem::new(NO_VAULT, "it has no vault"))?;
        let member = gateway.member(caller, received_at).await?;
        let values = PrivateNamespace::open(member.ledgers.first().writer(), namespace.clone()).await;
        Ok(Self {
            path: KeyPath { namespace, key },
            values: values.map_err(|error| problem(&member, error))?,
            vault: private.vault.clone().with_value_limit(gateway.settings.max_body_bytes),
            identity: Identity::load(&private.identity_file).map_err(|error| problem(&member, error))?,
            calls: &private.calls,
            member,
        })
    }

    /// Runs a call of the library, as one of at most [`MAX_VAULT_CALLS`].
    pub(crate) async fn call<T>(&self, call: impl Future<Output = Result<T, PrivateError>>) -> Result<T, Problem> {
        let permit = tokio::time::timeout(self.member.ledgers.first().timeout, self.calls.acquire()).await;
        let _permit = permit.map_err(|_| reply::unavailable("too many requests are waiting for the vault"))?;
        // On an unmounted volume, an erasure would delete nothing, and a put would write to the disk beneath it.
        let vault = self.vault.clone();
        let is_absent = tokio::task::spawn_blocking(move || vault.is_absent()).await;
        if is_absent.unwrap_or(true) {
            let error = PrivateError::Vault(self.vault.to_string(), ErrorKind::NotFound.into());
            return Err(problem(&self.member, error));
        }
        Box::pin(call).await.map_err(|error| problem(&self.member, error))
    }
}

fn problem(member: &Member, error: PrivateError) -> Problem {
    let code = error.code();
    let text = error.to_string();
    let ledger = member.ledgers.first().name.clone();
    let title = "The request for a private value has failed";
    let status = match error {
        PrivateError::Invalid(_) => return Problem::invalid(text),
        PrivateError::NotAMember => return Rejection::UnknownMember.into(),
        PrivateError::NoRecipient(_) => return reply::refused(code, text),
        PrivateError::Read(ReadError::NotExecuted { .. }) => return Problem::new(NOT_FOUND, text),
        PrivateError::Read(cause) => return reply::problem(&LinkedError::Read(ledger, cause)),
        PrivateError::Write(cause) => return reply::problem(&LinkedError::Write(ledger, cause)),
        PrivateError::WrongIdentity(_) | PrivateError::NotOwner(_) | PrivateError::NotAReader(_) => {
            StatusCode::FORBIDDEN
        }
        PrivateError::NotPrivate(..) | PrivateError::NotFound(_) | PrivateError::NotInVault(_) => StatusCode::NOT_FOUND,
        PrivateError::Erased(_) => StatusCode::GONE,
        PrivateError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
        // These name local files, so only the log has their text.
        PrivateError::Identity(_) | PrivateError::Vault(..) | PrivateError::Mismatch(_) => {
            tracing::error!(code, error = text, "cannot serve a private value");
            let (status, hint) = match error {
                PrivateError::Mismatch(_) => {
                    (StatusCode::BAD_GATEWAY, "ask the gateway's operator to repair the vault")
                }
                _ => (StatusCode::SERVICE_UNAVAILABLE, "retry later; for a write, send the same Idempotency-Key"),
            };
            return Problem::new((code, status, title, hint), "the gateway's log has the cause");
        }
        _ => return reply::unavailable(text),
    };
    Problem::new((code, status, title, "see \"Private values\" in docs/gateway.md"), text)
}
