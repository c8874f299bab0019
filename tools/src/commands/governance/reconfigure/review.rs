//! What an administrator is told about a request file before signing it. This works without a network too.

use std::path::Path;
use std::time::Duration;

use quipu_client::change_request::{RequestBundle, RequestFile};
use quipu_crypto::id::NetworkId;
use quipu_crypto::key_file::redact;

use super::{PrivateImpact, RequestStatus, RequestSummary, check_names, closing_warning, edits, printable};
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::membership::FetchedMembership;
use crate::rpc::shard_set::ShardSet;
use crate::session::Session;

/// How long `show` and `sign` wait for a network, which they do not need.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The session of the shard `network`, if `session` is that of another shard.
pub(crate) async fn session_for(session: &Session, network: NetworkId, timeout: Duration) -> Result<Session, CliError> {
    if network != session.genesis.network_id()
        && let Some(shards) = ShardSet::read(session, &[], timeout).await?
        && let Some(shard) = shards.find(network)
    {
        return Ok(shard?.session.clone());
    }
    Ok(session.clone())
}

/// What a file and, if it can be read, the chain show about a request.
pub(crate) struct Review {
    pub(crate) status: RequestStatus,
    pub(crate) summary: RequestSummary,
    pub(crate) private: PrivateImpact,
}

impl Review {
    /// Also adds to `request` the reused names that `file` does not list, and warns of the effects on private values.
    pub(crate) fn of(
        request: &mut RequestFile<RequestBundle>,
        file: &Path,
        session: Result<Session, CliError>,
        output: Output,
    ) -> Self {
        let read = session.and_then(|session| session.run(Self::read(request, &session)));
        let mut review = read.unwrap_or_else(|error| Self {
            status: RequestStatus::Unchecked(redact::error(&error.message).to_string()),
            summary: RequestSummary::of_file(request),
            private: PrivateImpact::default(),
        });
        review.private = review.private.with_file(file);
        let bundle = &request.signed;
        let before = request.membership();
        review.summary.add_keys_named_in(file, bundle, before);
        let warning = review.status.warning().map(str::to_owned);
        review.summary.add_warnings(warning.or_else(|| closing_warning(bundle, before)));
        output.warn_all(review.private.warnings(bundle, before));
        review
    }

    async fn read(request: &mut RequestFile<RequestBundle>, session: &Session) -> Result<Self, CliError> {
        let timeout = session.timeout.unwrap_or(LOOKUP_TIMEOUT);
        let before = FetchedMembership::from_block(request.before().clone())?;
        let session = session_for(session, before.block.header().network, timeout).await?;
        let status = RequestStatus::read(&session, request, timeout).await?;
        let bundle = &mut request.signed;
        let mut names_warning = None;
        if let Some(change) = &bundle.change {
            let reused = check_names(&session.client, &before, &change.request.membership, timeout).await;
            names_warning = reused.as_ref().err().map(incomplete_warning);
            bundle.reused_names.extend(reused.unwrap_or_default());
            bundle.reused_names.sort_unstable();
            bundle.reused_names.dedup();
        }
        let (mut summary, private) = read_consequences(&session, bundle, &before, timeout).await;
        summary.add_warnings(names_warning);
        Ok(Self { status, summary, private })
    }
}

/// What `bundle` would do to the chain. If a read fails, the summary has what the request alone shows, and says so.
pub(crate) async fn read_consequences(
    session: &Session,
    bundle: &RequestBundle,
    before: &FetchedMembership,
    timeout: Duration,
) -> (RequestSummary, PrivateImpact) {
    let summary = async {
        if !edits::can_affect(bundle, &before.membership) {
            return RequestSummary::read(session, bundle, before, timeout).await;
        }
        // `before` comes from a file, which has no edits.
        let before = before.with_current_edits(&session.client, timeout).await?;
        RequestSummary::read(session, bundle, &before, timeout).await
    }
    .await;
    let private = PrivateImpact::read(&session.client, bundle, &before.membership, timeout).await;
    let warning = summary.as_ref().and(private.as_ref()).err().map(incomplete_warning);
    let mut summary = summary.unwrap_or_else(|_| RequestSummary::of(bundle, &before.membership, before.rule()));
    summary.add_warnings(warning);
    (summary, private.unwrap_or_default())
}

fn incomplete_warning(error: &CliError) -> String {
    let cause = redact::error(&error.message);
    printable(&format!("warnings may be missing, because a read of the chain failed: {cause}"))
}
