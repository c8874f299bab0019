//! The connection of a node that a forced recovery has removed. It gets the proof of the membership, and nothing else.

use std::net::SocketAddr;
use std::time::Duration;

use quinn::Connection;
use quipu_client::protocol::{AnyRequestBody, CloseCode, MEMBERSHIP_PROOF, RequestBody, ResponseBody, Unavailable};
use quipu_client::transport::close::close;
use quipu_client::transport::frame::{FrameBatch, FrameReader};
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use tokio::time::timeout;

use super::client_connection::encode;
use super::context::NetworkContext;
use super::read_log;

/// A request for a membership proof has less than 100 bytes.
const MAX_REQUEST_BYTES: usize = 256;
/// How long the connection may last.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request for the status waits for the request that it accompanies.
const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Answers one request of a node that the block at `recovery` has removed. At any other, it closes the connection as it
/// does for an unknown key. `from` is the address of the handshake.
pub(super) async fn run(
    context: &NetworkContext,
    caller: PublicKey,
    from: SocketAddr,
    recovery: Height,
    connection: Connection,
) {
    tokio::select! {
        _ = timeout(TIMEOUT, answer(context, caller, from, recovery, &connection)) => {}
        _ = context.closed() => {}
    }
    close(&connection, CloseCode::Stranger);
}

async fn answer(
    context: &NetworkContext,
    caller: PublicKey,
    from: SocketAddr,
    recovery: Height,
    connection: &Connection,
) -> Option<()> {
    let (mut send, receive) = connection.accept_bi().await.ok()?;
    let mut reader = FrameReader::new(receive, MAX_REQUEST_BYTES);
    let mut read = async || match AnyRequestBody::decode_request(&reader.next().await.ok()??).ok()? {
        (number, AnyRequestBody::Base(request)) => Some((number, request)),
        (_, AnyRequestBody::Extended(_)) => None,
    };
    let mut batch = FrameBatch::default();
    let (mut number, mut request) = read().await?;
    // A client sends this along with its first request, to check the node's network. It does without the answer.
    if request == RequestBody::Status {
        batch.push(&encode(number, ResponseBody::Unavailable(Unavailable::NotAllowed)));
        (number, request) = timeout(NEXT_REQUEST_TIMEOUT, read()).await.ok()??;
    }
    let RequestBody::Prove { id: MEMBERSHIP_PROOF, since, .. } = request else { return None };
    tracing::warn!(key = %caller, %from,
        "a node that a forced recovery has removed is running; sending it the proof of the recovery");
    let logged =
        context.read_log.as_ref().and_then(|log| log.begin(caller, from, &AnyRequestBody::Base(request.clone())));
    let respond = async {
        // A proof has the header at which it starts, so a later start would show any header of the recovered chain.
        if since >= Some(recovery) { ResponseBody::NotCertified } else { context.handler.call(caller, request).await }
    };
    let response = match logged {
        Some(read) => read_log::serve(read, respond).await,
        None => respond.await,
    };
    batch.push(&encode(number, response));
    batch.write(&mut send).await.ok()?;
    // Closing now would discard the response.
    read().await.map(drop)
}
