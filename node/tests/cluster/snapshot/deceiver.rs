//! A Byzantine sync peer. It has an honest node's key and address and responds like that node, but serves invalid
//! snapshot data.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use quipu_client::protocol::{CloseCode, RequestBody, ResponseBody, SyncResponse, Unavailable};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::id::Height;
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::key_file;
use quipu_node::config::KEY_FILE;
use quipu_node::network::{ConnectionDirectory, Network, NetworkSettings, RequestHandler};
use quipu_node::protocol::responder::Responder;
use tokio::sync::{mpsc, watch};

use super::WAIT;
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
}

/// A running Byzantine sync peer.
pub(crate) struct Deceiver {
    network: Network,
}

struct Liar {
    /// To the honest nodes.
    client: Client,
    key: SecretKey,
    lie: Lie,
}

impl Deceiver {
    /// Takes the place of the first node, which is stopped.
    pub(crate) fn begin(network: &Processes, lie: Lie) -> Self {
        let key = key_file::read(&network.dir(0).join(KEY_FILE), None).unwrap();
        let membership = network.genesis.membership();
        let honest = membership.nodes.iter().skip(1).map(Endpoint::from).collect();
        let client = Client::new(honest, &key, ClientSettings::default()).unwrap();
        let own = &membership.nodes[0];
        // This includes new nodes, which are not in the genesis.
        let nodes = (1..network.count()).map(|node| network.dir(node).join(KEY_FILE));
        let nodes = nodes.map(|path| key_file::read(&path, None).unwrap().public());
        let directory = ConnectionDirectory {
            peers: Vec::new(),
            members: nodes.chain([network.client_key.public()]).collect(),
        };
        let settings = NetworkSettings::new(own.address.parse().unwrap(), own.slot, network.genesis.network_id());
        let (events, _) = mpsc::channel(1);
        let (_, directory) = watch::channel(Arc::new(directory));
        let liar = Liar {
            client,
            key: key.clone(),
            lie,
        };
        let network = Network::start(settings, &key, directory, events, Arc::new(liar)).unwrap();
        Self { network }
    }

    pub(crate) async fn end(self) {
        self.network.close(CloseCode::Stopping).await;
    }
}

impl RequestHandler for Liar {
    fn submit(&self, _: PublicKey, _: Vec<u8>, reply: Responder) {
        reply.respond(ResponseBody::Unavailable(Unavailable::Busy));
    }

    fn call(&self, _: PublicKey, call: RequestBody) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        Box::pin(async move {
            let honest = self.client.call(call, WAIT).await;
            honest.map_or(ResponseBody::Unavailable(Unavailable::Busy), |answer| {
                self.change(answer)
            })
        })
    }
}

impl Liar {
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
            (_, honest) => honest,
        }
    }
}
