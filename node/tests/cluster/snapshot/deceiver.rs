//! A Byzantine sync peer. It has an honest node's key and address and responds like that node, but serves invalid
//! snapshot data.

use quipu_client::protocol::{ExtendedRequestBody, RequestBody, ResponseBody, SyncResponse, Unavailable};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::id::Height;
use quipu_crypto::key::SecretKey;
use quipu_ledger::proof::StateProof;
use quipu_node::network::Network;

use super::WAIT;
use crate::false_node::{self, Request, Respond};
use crate::processes::Processes;

/// What it lies about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lie {
    /// Changes a value in a chunk.
    Chunk,
    /// Signs a manifest that leaves a chunk out.
    Manifest,
    /// Changes a header.
    Headers,
    /// Signs a manifest of a height that the chain never reaches.
    Height,
    /// Promises an image, and has none of its chunks.
    Promise,
    /// Says that it is far ahead of all others.
    Ahead,
    /// Poses as a busy node of release 0.1, which proves only an earlier state. It may remove the proof's signatures.
    Release { is_signed: bool },
}

/// Takes the place of the first node, which is stopped.
pub(crate) fn start(network: &Processes, lie: Lie) -> Network {
    let key = network.node_key(0);
    let honest = network.genesis.membership().nodes.iter().skip(1).map(Endpoint::from);
    let client = Client::new(honest.collect(), &key, ClientSettings::default()).unwrap();
    // This includes new nodes, which are not in the genesis.
    let nodes = Vec::from_iter((1..network.count()).map(|node| network.node_key(node).public()));
    let liar = Liar { client, key, lie };
    let respond = Respond(move |request| liar.clone().respond(request));
    false_node::start(&network.dir(0), None, &nodes, respond)
}

#[derive(Clone)]
struct Liar {
    /// To the honest nodes.
    client: Client,
    key: SecretKey,
    lie: Lie,
}

impl Liar {
    async fn respond(self, request: Request) -> ResponseBody {
        let busy = ResponseBody::Unavailable(Unavailable::Busy);
        let call = match request {
            Request::Call(call) => call,
            Request::Extended(ExtendedRequestBody::Supply { request, .. }) => RequestBody::Supply(request),
            _ => return busy,
        };
        if let (Lie::Release { .. }, RequestBody::ProveState { at: None, .. }) = (self.lie, &call) {
            return ResponseBody::NotCertified;
        }
        let honest = self.client.call(call, WAIT).await;
        honest.map_or(busy, |answer| self.change(answer))
    }

    fn change(&self, honest: ResponseBody) -> ResponseBody {
        match (self.lie, honest) {
            (Lie::Chunk, ResponseBody::Supply(SyncResponse::Chunk(Some(mut bytes)))) => {
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                ResponseBody::Supply(SyncResponse::Chunk(Some(bytes)))
            }
            // Its own signature: it has the key.
            (lie, ResponseBody::Supply(SyncResponse::Image(signed))) => {
                let mut manifest = signed.manifest;
                match lie {
                    Lie::Manifest => drop(manifest.chunks.pop()),
                    Lie::Height => manifest.height = Height(u64::MAX),
                    _ => {}
                }
                ResponseBody::Supply(SyncResponse::Image(Box::new(manifest.sign(&self.key))))
            }
            (Lie::Headers, ResponseBody::Supply(SyncResponse::Headers(Some(mut run)))) => {
                run.links[5].header[50] ^= 1;
                ResponseBody::Supply(SyncResponse::Headers(Some(run)))
            }
            (Lie::Promise, ResponseBody::Supply(SyncResponse::Chunk(_))) => {
                ResponseBody::Supply(SyncResponse::Chunk(None))
            }
            (Lie::Ahead, ResponseBody::Status(mut status)) => {
                status.executed.height = Height(u64::MAX);
                ResponseBody::Status(status)
            }
            (Lie::Release { is_signed: false }, ResponseBody::StateProof { proof }) => {
                let mut proof = StateProof::decode(&proof).unwrap();
                proof.certification.certified.certificate.signatures.clear();
                ResponseBody::StateProof { proof: proof.encode().into() }
            }
            (Lie::Release { .. }, ResponseBody::Proof { .. }) => ResponseBody::NotFound { height: Height::ZERO },
            (_, honest) => honest,
        }
    }
}
