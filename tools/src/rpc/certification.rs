//! Code shared by receipts and state proofs, which both rest on a block certified by a quorum: requesting them, the
//! verification options, output and errors.

use std::time::{Duration, Instant};

use clap::Args;
use quipu_client::Reader;
use quipu_client::linked::{Backoff, Ledger};
use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, TimeMs, TransactionId};
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;
use quipu_ledger::proof::StateProofError;
use quipu_ledger::receipt::{ReceiptError, Signer, VerifiedCertification, VerifyPolicy};
use quipu_node::clock;
use serde_json::{Value, json};

use crate::error::{CliError, ExitKind};
use crate::output::format::{read_block_ref, read_duration, time_text, with_fields};
use crate::rpc::recoveries;
use crate::session::offline::WRONG_GENESIS_HINT;
use crate::session::{Session, unexpected_response};

/// Delay between requests for a fresh block, each of which can add a block to the chain.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout of a request for a fresh block.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// Requirements that a proof file must meet.
#[derive(Args, Debug)]
pub(crate) struct VerifyPolicyArgs {
    /// A block that you know from a trusted source to be in the chain (default: trust only the genesis). Nodes that
    /// left the network before this block then cannot forge a proof.
    #[arg(long, value_name = "HEIGHT:HASH", value_parser = read_block_ref)]
    trust: Option<(Height, Hash)>,
    /// Reject the proof if its certified block is older than this, by this machine's clock (default: no limit).
    #[arg(long, value_name = "TIME", value_parser = read_duration)]
    max_age: Option<Duration>,
}

impl VerifyPolicyArgs {
    pub(crate) fn policy(&self) -> VerifyPolicy {
        verify_policy(self.trust, self.max_age)
    }
}

/// Builds the verification policy from the values of `--trust` and `--max-age`.
pub(crate) fn verify_policy(trust: Option<(Height, Hash)>, max_age: Option<Duration>) -> VerifyPolicy {
    VerifyPolicy { trust, not_before: max_age.map(ago) }
}

/// The wall-clock time `age` ago.
fn ago(age: Duration) -> TimeMs {
    let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    TimeMs(clock::wall().get().saturating_sub(age))
}

/// Repeats `request` until a quorum has certified the block that the proof needs, or `timeout` elapses. `subject` names
/// the subject in the error message.
pub(crate) async fn request_certified(
    session: &Session,
    request: RequestBody,
    timeout: Duration,
    subject: &str,
) -> Result<ResponseBody, CliError> {
    let mut backoff = Backoff::new(timeout);
    let mut needs_state = match request {
        RequestBody::ProveState { at, .. } => Some(at.unwrap_or_default()),
        _ => None,
    };
    let mut fixed_height = None;
    loop {
        // The last attempt needs time too, or its error would blame the connection.
        let reader = session.client.reader(backoff.remaining().max(timeout.min(REFRESH_TIMEOUT)));
        match reader.call(request.clone()).await? {
            ResponseBody::NotCertified if backoff.wait().await => {
                let reader = session.client.reader(backoff.remaining());
                if let Some(proof) = prove_at_fixed_height(&reader, &request, &mut fixed_height).await {
                    return Ok(proof);
                }
                if let Some(height) = needs_state.take() {
                    extend_idle_chain(session, height, backoff.remaining().div_f32(4.0).min(REFRESH_TIMEOUT)).await;
                }
            }
            ResponseBody::NotCertified => {
                let text = format!("{subject} is committed, but a quorum has not certified its result yet");
                return Err(CliError::new(ExitKind::Unavailable, "not_certified", text).hint(
                    "try again, or increase --timeout; `quipu network status` shows each node's certified \
                         height",
                ));
            }
            response => return Ok(response),
        }
    }
}

/// If `request` is for a proof of the latest state, asks once for the state at `height`, which the first call reads.
///
/// While writes continue, the latest state is never certified. A node of release 0.5 does not wait for a certificate, and
/// later ones wait only briefly. The fixed height cannot replace the original request, because the last empty block of an
/// idle chain may never be certified.
async fn prove_at_fixed_height(
    reader: &Reader,
    request: &RequestBody,
    height: &mut Option<Height>,
) -> Option<ResponseBody> {
    let mut request = request.clone();
    let RequestBody::ProveState { at: at @ None, consistency, .. } = &mut request else { return None };
    if height.is_none() {
        *height = Some(reader.height(*consistency).await.ok()?);
    }
    *at = *height;
    reader.call(request).await.ok().filter(|response| matches!(response, ResponseBody::StateProof { .. }))
}

/// Requests the receipt of the transaction `id`, or the proof for `MEMBERSHIP_PROOF`, like [`request_certified`].
/// `absent` gives the error if the transaction is in no block up to a height. Without it, the transaction must exist.
pub(crate) async fn request_receipt(
    session: &Session,
    id: TransactionId,
    newest: bool,
    since: Option<Height>,
    timeout: Duration,
    subject: &str,
    absent: Option<&dyn Fn(Height) -> CliError>,
) -> Result<Vec<u8>, CliError> {
    match request_certified(session, RequestBody::Prove { id, newest, since }, timeout, subject).await? {
        ResponseBody::Proof { receipt } => Ok(receipt.into_vec()),
        ResponseBody::NotFound { height } if let Some(absent) = absent => Err(absent(height)),
        other => Err(unexpected_response(&other)),
    }
}

/// Requests an empty block unless a header commits to the state at `height`, and to one after the genesis. An idle network
/// would otherwise never produce the block that the state proof needs, such as a new one or one that has been restarted.
async fn extend_idle_chain(session: &Session, height: Height, timeout: Duration) {
    if let Ok(newest) = session.client.reader(timeout).last_block().await
        && let header = newest.block().header()
        && (header.executed.height == Height::ZERO || header.same_state_to() < height)
    {
        request_fresh_block(session, header.time.plus(1), timeout).await;
    }
}

/// Asks the leader for a block dated `time` or later. The caller's next request shows whether there is one.
pub(super) async fn request_fresh_block(session: &Session, time: TimeMs, timeout: Duration) {
    // The lookup makes the leader add a block, to decide whether a transaction that expires at `time` can still be
    // executed.
    let reader = session.client.reader(timeout);
    let _best_effort = reader.lookup(TransactionId(Hash::ZERO), Some(time)).await;
}

/// Like [`request_fresh_block`], but for a recent block, because a sole voter dates its block with the requested time.
pub(crate) async fn request_recent_block(session: &Session, time: TimeMs, timeout: Duration) {
    let recently = ago(Duration::from_millis(MAX_TIME_AHEAD_MS));
    request_fresh_block(session, time.max(recently), timeout.min(REFRESH_TIMEOUT)).await;
    tokio::time::sleep(REFRESH_INTERVAL).await;
}

/// The result of verifying a receipt or a proof that a node has sent.
pub(crate) type ProofResult<T> = Result<T, StateProofError>;

/// Calls `fetch` with the remaining time until its result meets `max_age`. Each time the result is too old, this asks
/// the network for a fresh block. Returns the last result if no fresh block arrives within `timeout`.
pub(crate) async fn fetch_fresh<T>(
    session: &Session,
    max_age: Option<Duration>,
    timeout: Duration,
    fetch: impl AsyncFn(Duration) -> Result<ProofResult<T>, CliError>,
) -> Result<ProofResult<T>, CliError> {
    let started = Instant::now();
    let remaining = || timeout.saturating_sub(started.elapsed());
    // No block can be zero seconds old by the time it is verified.
    let can_refresh = max_age.is_some_and(|age| !age.is_zero());
    // A sole voter timestamps the block with the requested time, so request a recent one.
    let recently = ago(Duration::from_millis(MAX_TIME_AHEAD_MS));
    let mut verdict = fetch(timeout).await?;
    while can_refresh && remaining() > REFRESH_INTERVAL {
        match verdict {
            Err(StateProofError::Certification(ReceiptError::TooOld { not_before, .. })) => {
                request_fresh_block(session, not_before.max(recently), remaining().min(REFRESH_TIMEOUT)).await;
            }
            // The proof is from `prove_at_fixed_height`, and one of its keys has changed since then.
            Err(StateProofError::Past(_)) => {}
            _ => break,
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
        verdict = match fetch(remaining()).await {
            Err(_) if remaining() <= REFRESH_INTERVAL => break,
            fetched => fetched?,
        };
    }
    Ok(verdict)
}

/// The error for a failed verification. `kind` is `receipt` or `proof`, and `source` names the file or node it came
/// from.
pub(crate) fn verification_error(source: &str, kind: &str, error: &StateProofError) -> CliError {
    let (code, message) = if error.is_invalid() {
        (format!("false_{kind}"), format!("{source}: the {kind} is invalid: {error}"))
    } else {
        let message = format!("{source}: the {kind} is insufficient: {}", describe_error(error));
        ("not_proven".to_owned(), message)
    };
    let hint = match error {
        StateProofError::Certification(ReceiptError::NotShown { certified, .. }) => format!(
            "get it again with the same --trust, or compare its block {certified} with `quipu block show \
                 {certified}` on a node that you trust"
        ),
        StateProofError::Certification(ReceiptError::TooOld { .. }) => format!(
            "get the {kind} with --max-age, which asks an idle network for a fresh block; if that fails, \
                 allow a greater age, and check this machine's clock and `quipu network status`"
        ),
        StateProofError::Past(_) => "get it again without --at, or verify it without --max-age".to_owned(),
        StateProofError::Certification(ReceiptError::NeedsTrust(_)) => format!(
            "if you know that block from a trusted source, pass it with --trust; otherwise get the {kind} \
                 again without --trust"
        ),
        StateProofError::Certification(ReceiptError::WrongNetwork) => WRONG_GENESIS_HINT.to_owned(),
        _ => "do not rely on it; ask the nodes of another organisation".to_owned(),
    };
    CliError::new(ExitKind::Verification, code, message).hint(hint)
}

/// Formats the error, with timestamps as dates.
fn describe_error(error: &StateProofError) -> String {
    match error {
        StateProofError::Certification(ReceiptError::TooOld { time, not_before }) => {
            format!("its certified block is dated {}, which is before {}", time_text(*time), time_text(*not_before))
        }
        other => other.to_string(),
    }
}

/// The line that says against which genesis a receipt or a proof of `shard` verifies. It starts with a line break.
pub(crate) fn shard_line(shard: &Ledger) -> String {
    let name = &shard.name;
    let network = shard.network();
    format!("\nshard         {name}; verify against its genesis, of network {network}")
}

/// The same as fields of a JSON object, if there is a shard.
pub(crate) fn with_shard_network(object: Value, shard: Option<&Ledger>) -> Value {
    let Some(shard) = shard else { return object };
    let network = json!(shard.network().to_string());
    with_fields(object, [("shard", json!(shard.name)), ("network", network)])
}

/// The certification fields in the JSON output of a verified receipt or proof.
pub(crate) fn json_fields(certified: &VerifiedCertification) -> [(&'static str, Value); 5] {
    let signer = |signer: &Signer| json!({"node": signer.node, "organisation": signer.organisation});
    let block = with_fields(block_json(certified.block), [("time", json!(time_text(certified.time)))]);
    [
        ("executed_by", json!(time_text(certified.executed_by))),
        ("certified", block),
        ("signers", certified.signers.iter().map(signer).collect()),
        ("membership", block_json(certified.in_force)),
        ("recoveries", recoveries::to_json(&certified.recoveries)),
    ]
}

fn block_json(block: BlockId) -> Value {
    json!({"height": block.height.to_string(), "hash": block.hash.to_string()})
}

/// The certification lines in the text output of a verified receipt or proof. Each starts with a line break.
pub(crate) fn text_lines(certified: &VerifiedCertification) -> String {
    let VerifiedCertification { block, in_force, time, .. } = certified;
    let text = format!(
        "\nexecuted      by {} at the latest\ncertified     {} {}, {}\nvoters        {} {} (the block that lists them)",
        time_text(certified.executed_by),
        block.height,
        block.hash,
        time_text(*time),
        in_force.height,
        in_force.hash,
    );
    text + &recoveries::lines(&certified.recoveries)
}
