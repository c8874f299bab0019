//! Three calls of etcd's gRPC API, on one HTTP/2 connection.
//!
//! The field numbers are those of <https://github.com/etcd-io/etcd/blob/main/api/etcdserverpb/rpc.proto>. The messages
//! are so simple that encoding them here saves a code generator and its compiler.

use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use bytes::{Buf, BufMut, Bytes};
use h2::client::SendRequest;
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use tokio::net::TcpStream;

/// A gRPC message starts with a compression flag and a 32-bit length.
const FRAME_HEADER_BYTES: usize = 5;
/// The receive window, which is large enough that flow control never delays a response.
const WINDOW_BYTES: u32 = 1 << 24;
/// Protobuf's wire types for integers, and for bytes, strings and messages.
const VARINT: u8 = 0;
const DELIMITED: u8 = 2;

/// A connection to one member. Clones share the connection.
#[derive(Clone)]
pub(crate) struct EtcdClient {
    address: SocketAddr,
    connection: SendRequest<Bytes>,
    put_uri: Uri,
    range_uri: Uri,
}

impl EtcdClient {
    pub(crate) async fn connect(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(WINDOW_BYTES);
        let (connection, driver) = builder.handshake(stream).await?;
        tokio::spawn(driver);
        Ok(Self { address, connection, put_uri: uri(address, "KV/Put")?, range_uri: uri(address, "KV/Range")? })
    }

    /// Whether this member is the leader.
    pub(crate) async fn is_leader(&self) -> anyhow::Result<bool> {
        let status = self.call(uri(self.address, "Maintenance/Status")?, &[]).await?;
        let member_id = field(field(status.clone(), 1)?.1, 2)?.0;
        Ok(field(status, 4)?.0 == member_id)
    }

    pub(crate) async fn put(&self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        let mut request = Vec::with_capacity(key.len().saturating_add(value.len()).saturating_add(16));
        put_bytes(&mut request, 1, key);
        put_bytes(&mut request, 2, value);
        self.call(self.put_uri.clone(), &request).await.map(drop)
    }

    /// Reads a key that must exist. Reads are linearizable by default.
    pub(crate) async fn read(&self, key: &[u8]) -> anyhow::Result<()> {
        let mut request = Vec::with_capacity(key.len().saturating_add(8));
        put_bytes(&mut request, 1, key);
        let response = self.call(self.range_uri.clone(), &request).await?;
        ensure!(field(response, 4)?.0 == 1, "etcd lacks a key that it has acknowledged");
        Ok(())
    }

    /// Counts all keys, with a linearizable read.
    pub(crate) async fn count_keys(&self) -> anyhow::Result<u64> {
        // A zero byte as both `key` and `range_end` selects all keys. Field 9 is `count_only`.
        let mut request = Vec::new();
        put_bytes(&mut request, 1, &[0]);
        put_bytes(&mut request, 2, &[0]);
        request.extend([9 << 3 | VARINT, 1]);
        let response = self.call(self.range_uri.clone(), &request).await?;
        Ok(field(response, 4)?.0)
    }

    /// Makes a unary call, and returns the message of its response.
    async fn call(&self, uri: Uri, message: &[u8]) -> anyhow::Result<Bytes> {
        let mut frame = Vec::with_capacity(message.len().saturating_add(FRAME_HEADER_BYTES));
        frame.put_u8(0);
        frame.put_u32(message.len().try_into()?);
        frame.put_slice(message);
        let request = Request::builder().method(Method::POST).uri(uri);
        let request = request.header(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        let request = request.header(http::header::TE, HeaderValue::from_static("trailers"));
        let mut connection = self.connection.clone().ready().await?;
        let (response, mut stream) = connection.send_request(request.body(())?, false)?;
        stream.send_data(frame.into(), true)?;

        let (head, mut body) = response.await?.into_parts();
        let mut received = Vec::new();
        while let Some(data) = body.data().await.transpose()? {
            body.flow_control().release_capacity(data.len())?;
            received.put(data);
        }
        // A call that fails at once has its status in the headers, and no trailers.
        check_status(&body.trailers().await?.unwrap_or(head.headers))?;
        ensure!(received.len() >= FRAME_HEADER_BYTES, "etcd's response has no message");
        Ok(Bytes::from(received).slice(FRAME_HEADER_BYTES..))
    }
}

fn uri(address: SocketAddr, method: &str) -> anyhow::Result<Uri> {
    Ok(format!("http://{address}/etcdserverpb.{method}").parse()?)
}

fn check_status(headers: &HeaderMap) -> anyhow::Result<()> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let status = text("grpc-status").context("etcd's response has no gRPC status")?;
    ensure!(
        status == "0",
        "etcd responded with the gRPC status {status}: {}",
        text("grpc-message").unwrap_or_default()
    );
    Ok(())
}

/// Appends a field of bytes. `number` must be below 16.
fn put_bytes(message: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    message.push(number << 3 | DELIMITED);
    let mut length = bytes.len();
    while length >= 0x80 {
        message.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    message.push(length.to_le_bytes()[0]);
    message.put_slice(bytes);
}

/// Returns the field `number` as an integer and as bytes. Protobuf omits a field that is zero or empty.
fn field(mut message: Bytes, number: u64) -> anyhow::Result<(u64, Bytes)> {
    while message.has_remaining() {
        let tag = varint(&mut message)?;
        let integer = varint(&mut message)?;
        let length = match u8::try_from(tag & 7)? {
            VARINT => 0,
            DELIMITED => usize::try_from(integer)?,
            other => bail!("etcd's response has the unexpected wire type {other}"),
        };
        ensure!(length <= message.len(), "etcd's response is truncated");
        let bytes = message.split_to(length);
        if tag >> 3 == number {
            return Ok((integer, bytes));
        }
    }
    Ok((0, Bytes::new()))
}

fn varint(message: &mut Bytes) -> anyhow::Result<u64> {
    let mut integer = 0;
    for shift in (0..64).step_by(7) {
        let byte = message.try_get_u8().context("etcd's response is truncated")?;
        integer |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(integer);
        }
    }
    bail!("etcd's response has an integer of more than 64 bits")
}
