//! Fixture: a server with the key of a real node, which passes requests on to that node as a closure decides.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_genesis::NodeFile;
use tokio::runtime::{Handle, Runtime};

use crate::false_node::{self, Request, Respond};
use crate::load::connect;
use crate::run::daemon;
use crate::run::folder::Folder;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a request to the real node.
pub(crate) type Forward<'a> = &'a dyn Fn(Request) -> ResponseBody;

pub(crate) struct Proxy {
    /// The value of `--contact` that leads to the proxy instead of the node.
    pub(crate) contact: String,
    _server: quipu_node::network::Network,
    _runtime: Runtime,
}

impl Proxy {
    /// Stands in for the node in the subfolder `node`, and asks it with the member's key in the file `key`. `respond`
    /// may block.
    pub(crate) fn start(
        folder: &Folder,
        node: &str,
        key: &str,
        respond: impl Fn(Request, Forward<'_>) -> ResponseBody + Send + Sync + 'static,
    ) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let _context = runtime.enter();
        let public = NodeFile::read(&folder.path(node).join("node.pub.toml")).unwrap();
        let slot = folder.genesis("").membership().node_by_key(&public.key).unwrap().slot;
        let (client, _) = connect(&folder.path("genesis.toml"), &folder.path(key));
        let forward = move |request| {
            let response = Handle::current().block_on(async {
                match request {
                    Request::Call(request) => client.call_node(slot, request, TIMEOUT).await,
                    Request::Extended(request) => client.call_extended(request, Some(slot), TIMEOUT).await,
                    Request::Submit(signed) => {
                        let transaction = signed.bytes().to_vec();
                        client.call_node(slot, RequestBody::Submit { transaction }, TIMEOUT).await
                    }
                }
            });
            response.unwrap()
        };
        let respond = Arc::new(move |request| respond(request, &forward));
        let handler = Respond(move |request| {
            let respond = Arc::clone(&respond);
            async move { tokio::task::spawn_blocking(move || respond(request)).await.unwrap() }
        });
        let address = daemon::free_address();
        // `doctor` connects with the node's own key.
        let server = false_node::start(&folder.path(node), Some(&address), &[public.key], handler);
        Self { contact: format!("{}@{address}", public.key), _server: server, _runtime: runtime }
    }
}
