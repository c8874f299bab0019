//! `watch`: prints each block as it is executed, or only the transactions of one key.
//!
//! No block is skipped or repeated, even across node failures, partitions and leader changes. If the chain is
//! restored to an earlier block, the command fails.

use std::time::Duration;

use clap::Args;
use quipu_client::linked::Backoff;
use quipu_client::protocol::{Consistency, TransactionStatus, Unavailable};
use quipu_client::{Client, ReadError, Reader};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};
use quipu_crypto::key::PublicKey;
use quipu_ledger::operation::Version;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::step::Step;
use quipu_ledger::transaction::TransactionBody;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::read_time;
use crate::rpc::block::{block_line, detailed_json, transaction_line, transaction_lines};
use crate::rpc::origin::TransactionOrigin;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::rpc::shards::warn_of_one_shard;
use crate::session::Session;
use crate::session::keys::{public_key, until_declined};

/// Default time to keep retrying while no node responds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of one request. A node responds to `Await` within 5 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A request gets this long even near the end of the timeout, or its error would blame the connection.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a node has not had the next block.
const LAG_PAUSE: Duration = Duration::from_millis(100);
/// Timeout of the search for a node that follows the chain.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Stream blocks as they are executed.
#[derive(Args, Debug)]
pub(crate) struct Watch {
    /// Start at this block (default: the next new block, or block 1 with --signer and --once).
    #[arg(long, value_name = "HEIGHT")]
    from: Option<Height>,
    /// Start at this time: a date, which starts at midnight UTC, or a time such as 2030-01-31T17:00:00+01:00.
    #[arg(long, value_name = "TIME", value_parser = read_time, conflicts_with = "from")]
    since: Option<TimeMs>,
    /// Instead of blocks, print one line for each transaction that this key sent, including failed ones, and for each
    /// step of an intent that names it as a signer. KEY is 64 hex digits or a key file, and may have been revoked.
    #[arg(long, value_name = "KEY", conflicts_with = "transactions")]
    signer: Option<String>,
    /// Exit after this many blocks (default: no limit).
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Exit after the block that is the newest when the command starts, instead of waiting for new ones.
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
        let signer = self.signer.as_deref().map(public_key).transpose().map_err(|error| {
            error
                .hint("--signer takes a key and not a name; `quipu member list` and `quipu request list` show the keys")
        })?;
        let session = Session::open(global, &self.identity)?;
        let retry_timeout = global.timeout.unwrap_or(RETRY_TIMEOUT);
        if !self.once {
            output.warn_at_once();
        }
        session.run(async {
            // The reads up to the first height share one timeout.
            let start = Backoff::new(retry_timeout);
            warn_of_one_shard(&session, global, output, "this stream").await;
            until_declined(self.follow(&session, signer, &start, retry_timeout, output)).await
        })
    }

    async fn follow(
        &self,
        session: &Session,
        signer: Option<PublicKey>,
        start: &Backoff,
        retry_timeout: Duration,
        output: Output,
    ) -> Result<(), CliError> {
        let reader = session.client.reader(REQUEST_TIMEOUT.min(retry_timeout));
        let left_of_start = || start.remaining().max(LAST_REQUEST_TIMEOUT).min(retry_timeout);
        let mut fetcher = OriginFetcher::new(session, retry_timeout);
        // A node that is cut off from the majority would report a wrong end of the chain.
        let check_timeout = CHECK_TIMEOUT.min(retry_timeout);
        let mut is_current = session.client.find_current_node(check_timeout.min(left_of_start())).await;
        let last_at_start = last_height(&session.client, left_of_start()).await?;
        let mut has_warned = false;
        let mut has_printed = false;
        if let Some(from) = self.from {
            let refusal = |text| CliError::usage(text).hint("give a time with --since");
            quipu_client::At::check_start(from, last_at_start).map_err(refusal)?;
        }
        let mut next = match self.since {
            Some(time) => first_height_since(&reader, time).await?,
            None if signer.is_some() && self.once => self.from.unwrap_or(Height::ZERO.next()),
            None => self.from.unwrap_or(last_at_start.next()),
        };
        let first = next;
        // The hash of the block before `next`, once it is known.
        let mut parent: Option<Hash> = None;
        // With --once, this limits the wait for a node that has the next block.
        let mut progress = Backoff::new(retry_timeout);
        let ends = [self.limit.map(|limit| next.plus(limit)), self.once.then_some(last_at_start.next())];
        let end = ends.into_iter().flatten().min();
        loop {
            if !is_current && !has_warned {
                output.warn("no node confirms that it has the newest block; see `quipu network status`");
            }
            has_warned = !is_current;
            if end.is_some_and(|end| next >= end) {
                break;
            }
            let last = if self.once { last_at_start } else { last_height(&session.client, retry_timeout).await? };
            if last < next {
                parent = check_parent(&session.client.reader(check_timeout), last, next, parent).await?;
                is_current =
                    wait_for_block(&reader, next).await || session.client.find_current_node(check_timeout).await;
                continue;
            }
            let last = end.and_then(Height::previous).map_or(last, |wanted| wanted.min(last));
            let mut blocks = reader.blocks(next..=last);
            loop {
                // The stream has already asked for the block, so its time counts as the first attempt.
                let backoff = Backoff::new(retry_timeout);
                let Some(fetched) = blocks.next().await else { break };
                if let Err(ReadError::Unavailable(Unavailable::NotKnownHere { from })) = &fetched {
                    output.warn(format_args!(
                        "no responding node has block {next}; waiting for one until the timeout. If they have pruned \
                         it, start with --from {from}"
                    ));
                }
                let recorded = match retry(backoff, fetched, async || reader.block(next).await).await {
                    // After a failover, the responding node may lag.
                    Err(ReadError::NotExecuted { executed, .. }) if self.once => {
                        if !progress.wait().await {
                            return Err(lagging_nodes(executed, last_at_start));
                        }
                        session.client.find_current_node(check_timeout).await;
                        break;
                    }
                    Err(ReadError::NotExecuted { .. }) => break tokio::time::sleep(LAG_PAUSE).await,
                    fetched => fetched?,
                };
                if parent.is_some_and(|parent| parent != recorded.block().header().previous) {
                    return Err(chain_replaced(&format!("block {next} follows another block")));
                }
                // --since can be later than the chain's time.
                if self.since.is_none_or(|since| recorded.block().header().time >= since) {
                    has_printed |= match signer {
                        Some(key) => print_signed(&recorded, key, &mut fetcher, output).await?,
                        None => self.print_block(&recorded, &mut fetcher, output).await.map(|()| true)?,
                    };
                }
                parent = Some(recorded.block().hash());
                next = next.next();
                progress = Backoff::new(retry_timeout);
            }
        }
        if let Some(key) = signer.filter(|_| !has_printed) {
            match next.previous().filter(|last| *last >= first) {
                Some(last) => {
                    output.note(format_args!("blocks {first} to {last} have no transaction of the key {key}"));
                }
                None => output.warn(format_args!("no block was searched: the chain ends with block {last_at_start}")),
            }
        }
        Ok(())
    }

    async fn print_block(
        &self,
        recorded: &RecordedBlock,
        fetcher: &mut OriginFetcher<'_>,
        output: Output,
    ) -> Result<(), CliError> {
        let origins = fetcher.of_block(recorded.block()).await?;
        if output.is_json() {
            output.line(detailed_json(recorded, &origins))
        } else if self.transactions {
            output.line(block_line(recorded, &[]) + &transaction_lines(recorded, &origins))
        } else {
            output.line(block_line(recorded, &origins))
        }
    }
}

/// Prints the block's transactions that `key` has a part in, and returns whether there is one.
async fn print_signed(
    recorded: &RecordedBlock,
    key: PublicKey,
    fetcher: &mut OriginFetcher<'_>,
    output: Output,
) -> Result<bool, CliError> {
    let block = recorded.block();
    let mut has_printed = false;
    for (position, transaction, outcome) in recorded.transactions() {
        if has_signer(transaction.body(), key)
            && let Some(origin) = fetcher.in_block(block, position).await?
        {
            let version = Version { height: recorded.height(), position };
            let status = TransactionStatus { id: transaction.id(), version, outcome, block: block.hash() };
            if output.is_json() {
                output.line(TransactionOrigin::transaction_json(Some(&origin), &status))?;
            } else {
                output.line(transaction_line(&status, &origin))?;
            }
            has_printed = true;
        }
    }
    Ok(has_printed)
}

/// Whether `key` is the sender, or a signer of the intent that the transaction carries. Any member can send an intent,
/// so a key can act without being the sender.
fn has_signer(body: &TransactionBody, key: PublicKey) -> bool {
    let names_key = |step: Step| step.intent().is_some_and(|intent| intent.signers().contains(&key));
    body.sender == key || Step::of(&body.operations).is_some_and(names_key)
}

/// The height of the first block from `time` on, which need not exist yet.
async fn first_height_since(reader: &Reader, time: TimeMs) -> Result<Height, CliError> {
    let find = async {
        let first = reader.height_before(time).await?.next();
        // The stream would wait for a pruned block until its timeout. It deals with any other error itself.
        match reader.block_unless_pruned(first).await {
            Err(pruned @ ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => Err(pruned),
            _ => Ok::<_, ReadError>(first),
        }
    };
    match find.await {
        Err(pruned @ ReadError::Unavailable(Unavailable::NotKnownHere { from })) => {
            Err(CliError::from(pruned).add_hint(format!("instead of --since, start with --from {from}")))
        }
        first => Ok(first?),
    }
}

/// Returns the hash of the block before `next`, if that is known or can be read. Fails if the chain has lost that block.
/// `last` is the last block of some node, which may lag.
async fn check_parent(
    reader: &Reader,
    last: Height,
    next: Height,
    parent: Option<Hash>,
) -> Result<Option<Hash>, CliError> {
    if parent.is_none() && last.next() == next {
        let recorded = reader.block_unless_pruned(last).await.ok();
        return Ok(recorded.map(|recorded| recorded.block().hash()));
    }
    if parent.is_some()
        && last.next() < next
        && let Ok(end) = reader.height(Consistency::Linearizable).await
        && end.next() < next
    {
        return Err(chain_replaced(&format!("it ends at block {end}, and the next block to show is {next}")));
    }
    Ok(parent)
}

fn lagging_nodes(executed: Height, last: Height) -> CliError {
    let text = format!("the chain had {last} blocks when the command started, but the responding node has {executed}");
    CliError::new(ExitKind::Unavailable, "unavailable", text)
        .hint("see `quipu network status`, and continue with --from once a node has caught up")
}

fn chain_replaced(cause: &str) -> CliError {
    CliError::verification("unknown_cursor", format!("the chain is not the one that was being watched: {cause}"))
        .hint("it was probably restored from a backup; rebuild what you derived from its blocks, with --from")
}

/// The height of a node's last block. It retries for `timeout`.
async fn last_height(client: &Client, timeout: Duration) -> Result<Height, ReadError> {
    let deadline = Backoff::new(timeout);
    let height = async || {
        let left = deadline.remaining().clamp(LAST_REQUEST_TIMEOUT, REQUEST_TIMEOUT);
        client.reader(left.min(timeout)).height(Consistency::Local).await
    };
    retry(Backoff::new(timeout), height().await, &height).await
}

/// Repeats `read` after its `first` result while the network is unavailable, until `backoff` times out.
async fn retry<T>(
    mut backoff: Backoff,
    first: Result<T, ReadError>,
    read: impl AsyncFn() -> Result<T, ReadError>,
) -> Result<T, ReadError> {
    let mut result = first;
    loop {
        match result {
            Err(error) if CliError::from(error.clone()).exit == ExitKind::Unavailable && backoff.wait().await => {}
            result => return result,
        }
        result = read().await;
    }
}

/// Waits for one long poll, and returns whether the node has executed `next`.
async fn wait_for_block(reader: &Reader, next: Height) -> bool {
    let after = next.previous().unwrap_or_default();
    let has_block = reader.await_block(after).await.is_ok_and(|last| last >= next);
    // Pause to avoid a busy loop if a lagging node responds immediately or the request fails. The caller retries.
    if !has_block {
        tokio::time::sleep(LAG_PAUSE).await;
    }
    has_block
}
