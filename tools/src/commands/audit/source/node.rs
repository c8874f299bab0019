//! A running node as a source. It uses only requests that every released node answers for any member.

use quipu_client::protocol::Unavailable;
use quipu_client::{ReadError, Reader};
use quipu_crypto::id::Height;
use tokio::runtime::Runtime;

use super::{ChainSource, Origin, SourceBlock, not_whole};
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::chain_end::{self, ChainEnd, FetchError};
use crate::session::runtime;

/// The connection to a node, and the end of its chain when it was opened.
pub(super) struct NodeSource {
    runtime: Runtime,
    node: Reader,
    end: ChainEnd,
}

impl ChainSource {
    /// The source ends at the [`ChainEnd`].
    pub(super) fn of_node(name: String, node: Reader, output: Output) -> Result<Self, CliError> {
        let end = ChainEnd { height: Height::ZERO, certificate: None };
        let mut source = NodeSource { runtime: runtime()?, node, end };
        source.end = source.runtime.block_on(ChainEnd::find(&source.node, output)).map_err(fetch_error)?;
        let last = source.runtime.block_on(chain_end::fetch(&source.node, source.end.height)).map_err(fetch_error)?;
        Ok(Self {
            name,
            network: last.block().header().network,
            last: last.block().id(),
            reader: Origin::Node(Box::new(source)),
        })
    }
}

impl NodeSource {
    pub(super) fn blocks(&self, from: Height) -> impl Iterator<Item = Result<SourceBlock, CliError>> {
        let mut blocks = self.node.blocks(from..=self.end.height);
        (from.get()..).map(Height).map_while(move |height| {
            let fetched = self.runtime.block_on(blocks.next())?;
            let fetched = fetched.map_err(|error| fetch_error(FetchError { error, height: Some(height) }));
            Some(fetched.map(|recorded| SourceBlock { recorded, certificate: self.end.certificate_of(height) }))
        })
    }
}

impl Drop for NodeSource {
    fn drop(&mut self) {
        self.runtime.block_on(self.node.client().close());
    }
}

fn fetch_error(FetchError { error, height }: FetchError) -> CliError {
    match (error, height) {
        (ReadError::Unavailable(Unavailable::NotKnownHere { .. }), Some(height)) => not_whole(height),
        (ReadError::NotExecuted { .. }, Some(height)) => {
            let text = format!("the node does not serve block {height}, but reports that it has executed it");
            CliError::general("protocol", text).hint("use another node")
        }
        (error, _) => error.into(),
    }
}
