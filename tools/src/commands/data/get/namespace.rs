//! Explains a read that found nothing because its namespace does not exist.

use quipu_client::{ReadError, ReadOptions};
use quipu_crypto::id::Height;
use quipu_ledger::governance::Level;
use quipu_ledger::policy::Policy;
use quipu_ledger::system::system_namespace;

use crate::args::ReadArgs;
use crate::error::CliError;
use crate::session::Session;

/// The hint names at most this many namespaces.
const MAX_LISTED: usize = 10;

impl ReadArgs {
    /// Fails with exit code 4 if the namespace is not in the current membership and has no keys at height `at` (or
    /// now). A removed namespace that still has keys passes, and so does any namespace if no node responds.
    ///
    /// Call this inside [`Session::run`], after a read has found nothing.
    pub(crate) async fn require_namespace(&self, session: &Session, at: Option<Height>) -> Result<(), CliError> {
        let timeout = session.read_timeout();
        // The scan below reads another key, for which the access log would name this member.
        if self.is_known(session).await.unwrap_or(true) {
            return Ok(());
        }
        // This comes before the membership, which can be large.
        let mut first_key = ReadOptions::default();
        first_key.at = at;
        first_key.limit = 1;
        first_key.consistency = self.consistency.into();
        let keys = session.client.scan(&self.namespace, b"", &first_key, timeout).await;
        if !keys.is_ok_and(|keys| keys.items.is_empty()) {
            return Ok(());
        }
        let Some(membership) = session.membership(self.consistency.into(), timeout).await else {
            return Ok(());
        };
        let existing = &membership.namespaces;
        if existing.iter().any(|rights| rights.name == self.namespace) {
            return Ok(());
        }
        let names: Vec<&str> = existing.iter().take(MAX_LISTED).map(|it| it.name.as_str()).collect();
        let hint = match existing.len() {
            0 => "this network has no namespaces".to_owned(),
            1..=MAX_LISTED => format!("pass one of these with --namespace: {}", names.join(", ")),
            count => format!("pass one of the {count} with --namespace: {}, ...", names.join(", ")),
        };
        let message = format!("there is no namespace '{}' in this network", self.namespace);
        Err(CliError::not_found(message).hint(hint))
    }

    /// Whether the membership lists the namespace, or the protocol has created it. This reads no key.
    async fn is_known(&self, session: &Session) -> Result<bool, ReadError> {
        let timeout = session.read_timeout();
        let namespace = &self.namespace;
        if session.client.lists_namespace(namespace, self.consistency.into(), timeout).await? == Some(true) {
            return Ok(true);
        }
        Ok(match Policy::base_of(namespace) {
            Some(base) => {
                let policy = session.client.governance(timeout).await?.policy(&base);
                policy.and_then(|policy| policy.companion(&base)).as_ref() == Some(namespace)
            }
            None => {
                *namespace == system_namespace() && session.client.governance(timeout).await?.level >= Level::POLICIES
            }
        })
    }
}
