//! The error for an instruction that the ledger has refused.

use quipu_client::Client;
use quipu_client::plan::{AssetContext, Refusal};
use quipu_ledger::policy::Detail;

use crate::error::CliError;
use crate::rpc::locks::LockHolder;
use crate::rpc::refusal::payments_hint;

/// Names the accounts and amounts concerned. If a read fails, the error has only the general cause.
pub(super) async fn refusal_error(client: &Client, context: &mut AssetContext, refusal: Refusal<'_>) -> CliError {
    let detail = refusal.detail;
    if detail == Detail::Locked {
        let holder = LockHolder(client.reader(context.timeout).blocking_intent(&[refusal.refused.to_put()]).await);
        let cause = format!(
            "an intent that is in doubt has locked an account{}, which `quipu relay --once` finishes",
            holder.suffix()
        );
        return CliError::refused(detail, cause).hint("nothing was paid, and the id can be used again");
    }
    match refusal.explain(context).await {
        Some((cause, hint)) if !hint.is_empty() => CliError::refused(detail, cause).hint(hint),
        Some((cause, _)) => CliError::refused(detail, cause).hint(payments_hint(detail)),
        None => CliError::refused(detail, detail).hint(payments_hint(detail)),
    }
}
