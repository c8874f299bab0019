//! Range scans: pages at one height, and nodes that speak only `quipu-client/1`.

use std::future::ready;

use quipu_client::protocol::{CLIENT_ALPN, Entry, ExtendedRequestBody, MAX_REQUEST_BYTES, Request, Response};
use quipu_client::transport::frame::{FrameReader, framed};
use quipu_client::transport::quic;
use quipu_client::transport::tls::TlsIdentity;
use quipu_client::{ReadError, ReadOptions};
use quipu_ledger::codec;
use quipu_ledger::operation::Namespace;
use quipu_ledger::range::KeyRange;

use super::*;

/// Serves the keys 3, 2 and 1, one on each page. Its height grows with each call, and each value is the height read.
struct Growing(AtomicU64);

impl RequestHandler for Growing {
    fn submit(&self, _: PublicKey, _: Vec<u8>, _: Responder) {}

    fn call(&self, _: PublicKey, _: RequestBody) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        Box::pin(ready(ResponseBody::Pending))
    }

    fn call_extended(
        &self,
        _: PublicKey,
        call: ExtendedRequestBody,
    ) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        let ExtendedRequestBody::ScanRange { after, at, .. } = call else { panic!("unexpected call {call:?}") };
        let height = at.unwrap_or(Height(self.0.fetch_add(1, Ordering::Relaxed)));
        let key = vec![after.map_or(3, |after| after[0] - 1)];
        let next = (key != [1]).then(|| key.clone().into());
        let value = height.to_string().into_bytes();
        let version = Version::default();
        let entries = vec![Entry { key, value, version }];
        Box::pin(ready(ResponseBody::Entries { entries, next, height }))
    }
}

/// Starts a node that offers only the first version of the protocol, accepts one connection, and answers every
/// request with an empty page. It stops at a request that the first version does not have.
fn start_old_node(slot: u32) -> Endpoint {
    let tls = TlsIdentity::new(&key(slot)).unwrap().server(&[CLIENT_ALPN]).unwrap();
    let config = quinn::ServerConfig::with_crypto(Arc::new(tls));
    let socket = quic::socket(loopback()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let runtime = Arc::new(quinn::TokioRuntime);
    let server = quinn::Endpoint::new(quic::endpoint(&key(slot)), Some(config), socket, runtime).unwrap();
    tokio::spawn(async move {
        let connection = server.accept().await.unwrap().await.unwrap();
        let (mut sending, receiving) = connection.accept_bi().await.unwrap();
        let mut frames = FrameReader::new(receiving, MAX_REQUEST_BYTES);
        while let Ok(Some(frame)) = frames.next().await {
            let Request { number, .. } = codec::decode(&frame, MAX_REQUEST_BYTES).unwrap();
            let answer = ResponseBody::Entries { entries: Vec::new(), next: None, height: Height(1) };
            sending.write_all(&framed(&Response { number, answer })).await.unwrap();
        }
    });
    Endpoint { slot: Slot(slot), name: "old".to_owned(), address, key: key(slot).public() }
}

fn reversed() -> KeyRange {
    let mut range = KeyRange::new(Namespace::new("test").unwrap(), "");
    range.reverse = true;
    range
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reverse_scan_skips_an_old_node_and_stays_at_one_height() {
    let new = node(2, Arc::new(Growing(AtomicU64::new(5))));
    let client = client_of(vec![start_old_node(1), endpoint(&new)]);
    client.call_node(Slot(1), RequestBody::Status, LONG).await.unwrap();
    let listing = client.scan_range(&reversed(), &ReadOptions::default(), LONG).await.unwrap();
    let entries: Vec<_> = listing.items.iter().map(|it| (it.key[0], it.value[0])).collect();
    assert_eq!(entries, [(3, b'5'), (2, b'5'), (1, b'5')]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_nodes_alone_give_an_error_and_keep_their_connection() {
    let client = client_of(vec![start_old_node(1)]);
    let range = reversed();
    let options = ReadOptions::default();
    let error = client.scan_range(&range, &options, LONG).await.unwrap_err();
    assert!(matches!(error, ReadError::Client(ClientError::Protocol { .. })), "{error}");
    assert!(error.to_string().contains("older release"), "{error}");
    let plain = client.scan(&range.namespace, b"", &options, LONG).await.unwrap();
    assert_eq!(plain.height, Height(1));
}
