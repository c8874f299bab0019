//! A session's second connection, which carries catch-up traffic so that it cannot starve log replication.
//!
//! The node that dialled the session also dials this connection, and redials it if it breaks. Its streams identify the
//! session by a tag exported from the first connection's TLS keys, which only the two peers know. The bulk connection
//! never outlives its session. If it breaks, its frames in flight are lost, but the session continues.

use std::sync::Arc;
use std::time::Duration;

use quinn::{RecvStream, SendStream};
use quipu_client::protocol::CloseCode;
use quipu_client::transport::close::close;
use quipu_client::transport::connect::jittered;
use quipu_client::transport::frame::{FrameReader, framed};
use quipu_crypto::id::Slot;
use tokio::time::{sleep, timeout};

use super::PeerAddress;
use super::context::NetworkContext;
use super::dial::connect;
use super::peers::{PeerSession, SessionTag};
use super::session::{CloseWith, accept, close_code_for, open_stream, preamble};
use crate::protocol::peer::BULK_ALPN;

/// Pause before a broken bulk connection is dialled again.
const REDIAL_DELAY: Duration = Duration::from_millis(500);

/// A bulk connection with its streams open.
#[derive(Debug)]
pub(crate) struct BulkConnection {
    pub(crate) connection: quinn::Connection,
    pub(crate) stream: SendStream,
    pub(crate) reader: FrameReader<RecvStream>,
}

/// Maintains the bulk connection on the dialling side, until the session ends.
pub(crate) async fn maintain(
    context: Arc<NetworkContext>,
    session: Arc<PeerSession>,
    address: PeerAddress,
) -> CloseWith {
    loop {
        if let Ok(connection) = connect(&context, &address, &[BULK_ALPN]).await {
            match timeout(context.settings.handshake_timeout, handshake_outgoing(&context, &session, &connection)).await
            {
                Ok(Ok(bulk)) => {
                    session.bulk_connections.send(bulk).await.ok()?;
                    connection.closed().await;
                }
                Ok(Err(close_with)) => close(&connection, close_with.unwrap_or(CloseCode::Protocol)),
                Err(_) => close(&connection, CloseCode::Protocol),
            }
        }
        sleep(jittered(REDIAL_DELAY)).await;
    }
}

/// The dialling side's handshake: sends the session tag, and checks that the peer echoes it.
async fn handshake_outgoing(
    context: &NetworkContext,
    session: &PeerSession,
    connection: &quinn::Connection,
) -> Result<BulkConnection, CloseWith> {
    let stream = send_tag(context, session.slot, &session.tag, connection).await?;
    let (reader, tag) = receive_tag(context, session.slot, connection).await?;
    if tag != session.tag {
        return Err(Some(CloseCode::Protocol));
    }
    Ok(BulkConnection { connection: connection.clone(), stream, reader })
}

/// The accepting side's handshake: finds the session by its tag, and attaches the connection to it.
pub(crate) async fn handshake_incoming(context: &NetworkContext, slot: Slot, connection: &quinn::Connection) {
    // A fenced peer has no session, so no tag would match.
    let attach = async {
        let (reader, tag) = receive_tag(context, slot, connection).await?;
        let session = context.peers.find(slot, &tag).ok_or(Some(CloseCode::Replaced))?;
        let stream = send_tag(context, slot, &tag, connection).await?;
        let bulk = BulkConnection { connection: connection.clone(), stream, reader };
        session.bulk_connections.send(bulk).await.map_err(|_| Some(CloseCode::Replaced))
    };
    let code = match timeout(context.settings.handshake_timeout, attach).await {
        Ok(Ok(())) => return,
        Ok(Err(close_with)) => close_with.unwrap_or(CloseCode::Protocol),
        Err(_) => CloseCode::Protocol,
    };
    close(connection, code);
}

async fn send_tag(
    context: &NetworkContext,
    to: Slot,
    tag: &SessionTag,
    connection: &quinn::Connection,
) -> Result<SendStream, CloseWith> {
    let mut first = framed(&preamble(context, to)).to_vec();
    first.extend_from_slice(&framed(tag));
    open_stream(connection, &first.into()).await.ok_or(None)
}

async fn receive_tag(
    context: &NetworkContext,
    from: Slot,
    connection: &quinn::Connection,
) -> Result<(FrameReader<RecvStream>, SessionTag), CloseWith> {
    let stream = connection.accept_uni().await.map_err(|_| None)?;
    let mut reader = accept(context, from, stream).await?;
    match reader.next_value::<SessionTag>().await {
        Ok(Some(tag)) => Ok((reader, tag)),
        Ok(None) => Err(Some(CloseCode::Protocol)),
        Err(error) => Err(close_code_for(&error)),
    }
}
