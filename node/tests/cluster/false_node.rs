//! Fixture: a server that has a node's key, and answers clients with a closure. The tests of `quipu-tools` include this
//! file by its path.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use quipu_client::protocol::{ExtendedRequestBody, RequestBody, ResponseBody};
use quipu_crypto::key::PublicKey;
use quipu_crypto::key_file;
use quipu_genesis::ceremony;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::config::{GENESIS_FILE, KEY_FILE};
use quipu_node::network::{ConnectionDirectory, Network, NetworkSettings, RequestHandler};
use quipu_node::protocol::responder::Responder;
use tokio::sync::{mpsc, watch};

pub(crate) enum Request {
    Submit(SignedTransaction),
    Call(RequestBody),
    Extended(ExtendedRequestBody),
}

/// Listens with the key of the node in `dir`, at `address` or else at the node's address in the genesis. It admits the
/// members in the genesis and `guests`. It needs a tokio runtime.
pub(crate) fn start(dir: &Path, address: Option<&str>, guests: &[PublicKey], handler: impl RequestHandler) -> Network {
    let genesis = ceremony::read_complete(&dir.join(GENESIS_FILE)).unwrap();
    let key = key_file::read(&dir.join(KEY_FILE), None).unwrap();
    let node = genesis.membership().node_by_key(&key.public()).unwrap();
    let members = genesis.membership().members.iter().map(|member| member.key);
    let peers = Vec::new();
    let members = members.chain(guests.iter().copied()).collect();
    let (_, directory) = watch::channel(Arc::new(ConnectionDirectory { peers, members }));
    let address = address.unwrap_or(&node.address).parse().unwrap();
    let settings = NetworkSettings::new(address, node.slot, genesis.network_id());
    Network::start(settings, &key, directory, mpsc::channel(1).0, Arc::new(handler)).unwrap()
}

/// Answers every request with a closure.
pub(crate) struct Respond<F>(pub(crate) F);

type Response = Pin<Box<dyn Future<Output = ResponseBody> + Send>>;

impl<F, R> RequestHandler for Respond<F>
where
    F: Fn(Request) -> R + Send + Sync + 'static,
    R: Future<Output = ResponseBody> + Send + 'static,
{
    fn submit(&self, _: PublicKey, transaction: Vec<u8>, reply: Responder) {
        let response = self.0(Request::Submit(SignedTransaction::decode(transaction).unwrap()));
        tokio::spawn(async move { reply.respond(response.await) });
    }

    fn call(&self, _: PublicKey, request: RequestBody) -> Response {
        Box::pin(self.0(Request::Call(request)))
    }

    fn call_extended(&self, _: PublicKey, request: ExtendedRequestBody) -> Response {
        Box::pin(self.0(Request::Extended(request)))
    }
}
