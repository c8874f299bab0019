//! `watch`: prints each block as it is executed.
//!
//! No block is skipped or repeated, even across node failures, partitions and leader changes.

use std::time::{Duration, Instant};

use clap::Args;
use quipu_client::protocol::RequestBody;
use quipu_crypto::id::Height;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::rpc::block::BlockWithOutcomes;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::rpc::shards::note_one_shard;
use crate::session::Session;

/// Default time to keep retrying while no node responds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of one request. A node responds to `Await` within 5 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of the search for a node that follows the chain.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Stream blocks as they are executed.
#[derive(Args, Debug)]
pub(crate) struct Watch {
    /// Start at this block (default: the next new block).
    #[arg(long, value_name = "HEIGHT")]
    from: Option<Height>,
    /// Exit after this many blocks (default: no limit).
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Exit when there are no more blocks to show, instead of waiting for new ones.
    #[arg(long)]
    once: bool,
    /// In text output, add a line for each transaction below its block. JSON output always has every transaction.
    #[arg(long)]
    transactions: bool,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl Watch {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        let retry_timeout = global.timeout.unwrap_or(RETRY_TIMEOUT);
        session.run(async {
            note_one_shard(&session, global, output, "this stream").await;
            self.follow(&session, retry_timeout, output).await
        })
    }

    async fn follow(&self, session: &Session, retry_timeout: Duration, output: Output) -> Result<(), CliError> {
        let (mut shown, mut fetcher) = (0, OriginFetcher::new(session, retry_timeout));
        // A node that is cut off from the majority would report a wrong end of the chain.
        let check_timeout = CHECK_TIMEOUT.min(retry_timeout);
        let (mut is_current, mut has_warned) = (session.client.find_current_node(check_timeout).await, false);
        let mut next = match self.from {
            Some(height) => height,
            None => fetch_block(session, None, retry_timeout).await?.1.next(),
        };
        while self.limit.is_none_or(|limit| shown < limit) {
            let (block, last) = fetch_block(session, Some(next), retry_timeout).await?;
            if !is_current && !has_warned {
                output.note("warning: no node confirms that it has the newest block; see `quipu network status`");
            }
            has_warned = !is_current;
            if let Some(executed) = block {
                let origins = fetcher.of_block(&executed).await?;
                if output.is_json() {
                    output.line(executed.detailed_json(&origins))
                } else if self.transactions {
                    output.line(executed.line(&[]) + &executed.transaction_lines(&origins))
                } else {
                    output.line(executed.line(&origins))
                }?;
                shown = shown.saturating_add(1);
                next = next.next();
            } else if self.once && last < next {
                return Ok(());
            } else {
                is_current =
                    wait_for_block(session, next).await || session.client.find_current_node(check_timeout).await;
            }
        }
        Ok(())
    }
}

/// Fetches a block and the last executed height, retrying for up to `retry_timeout` while the network is unavailable.
async fn fetch_block(
    session: &Session,
    height: Option<Height>,
    retry_timeout: Duration,
) -> Result<(Option<BlockWithOutcomes>, Height), CliError> {
    let started = Instant::now();
    loop {
        match session
            .call(RequestBody::Block { height }, REQUEST_TIMEOUT.min(retry_timeout))
            .await
        {
            Ok(response) => return crate::rpc::block::decode_block_response(response),
            Err(failure) if failure.exit == ExitKind::Unavailable && started.elapsed() < retry_timeout => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// Waits for one long poll, and returns whether the node has executed `next`.
async fn wait_for_block(session: &Session, next: Height) -> bool {
    let after = next.previous().unwrap_or_default();
    let response = session.call(RequestBody::Await { after }, REQUEST_TIMEOUT).await;
    // Pause to avoid a busy loop if a lagging node responds immediately or the request fails. The caller retries.
    let is_lagging = response
        .and_then(crate::rpc::block::decode_block_response)
        .map_or(true, |(_, last)| last < next);
    if is_lagging {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    !is_lagging
}
