//! Opens the source that the user has named, and finds the genesis and the key with which to reach a node.

use std::path::{Path, PathBuf};

use quipu_client::Endpoint;
use quipu_genesis::{Genesis, NodeFile};
use quipu_ledger::block::Block;
use quipu_ledger::transfer::{ExportSource, ExportSourceError};
use quipu_ledger::verify::VerifyError;
use quipu_node::config::{KEY_FILE, PUBLIC_FILE};

use super::copy::open_error;
use super::{ChainSource, SourceArgs, SourceKind, find_node};
use crate::args::GlobalArgs;
use crate::commands::audit::sharded_source::{each_node_hint, require_one_ledger};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::read_contact;
use crate::rpc::queried_node::RemoteAccess;
use crate::rpc::recorded_nodes::current_node_dirs;
use crate::session::{CLIENT_KEY_FILE, GENESIS_FILE, genesis_of, read_genesis};

/// Opens `text` as an archive, a directory, a file, `KEY@HOST:PORT` or a node's name, in that order. `genesis` is that
/// of `--genesis`.
pub(super) fn open(
    text: &str,
    args: &SourceArgs,
    genesis: Option<&Block>,
    global: &GlobalArgs,
    output: Output,
) -> Result<ChainSource, CliError> {
    let path = Path::new(text);
    let locator = Locator { args, global, output };
    match SourceKind::of(text)? {
        SourceKind::Archive => ChainSource::of_archive(args.archives(global, output).open(text)?),
        SourceKind::Directory => {
            require_one_ledger(path, each_node_hint)?;
            locator.directory(path)
        }
        SourceKind::Export => ChainSource::of_export(path, genesis, output),
        SourceKind::Node => locator.named_node(text),
    }
}

struct Locator<'a> {
    args: &'a SourceArgs,
    global: &'a GlobalArgs,
    output: Output,
}

impl Locator<'_> {
    fn directory(&self, dir: &Path) -> Result<ChainSource, CliError> {
        match ExportSource::open_executed(dir) {
            Ok(store) => Ok(ChainSource::of_store(dir, store)),
            Err(error @ ExportSourceError::Place(VerifyError::InUse { .. })) => {
                self.running_node(dir).unwrap_or_else(|| Err(open_error(error)))
            }
            Err(error @ ExportSourceError::Place(VerifyError::NoStore { .. })) => {
                let hint = "give the directory of a node, a backup, a development network or an archive";
                self.development_network(dir).unwrap_or_else(|| Err(open_error(error).hint(hint)))
            }
            Err(error) => Err(open_error(error)),
        }
    }

    /// Opens the first running node of the network in `dir`, or else the stopped one with the longest chain. Returns
    /// `None` if there is no such network.
    fn development_network(&self, dir: &Path) -> Option<Result<ChainSource, CliError>> {
        let mut best: Option<Result<ChainSource, CliError>> = None;
        for node in current_node_dirs(dir).ok()? {
            let opened = match ExportSource::open_executed(&node) {
                Ok(store) => Ok(ChainSource::of_store(&node, store)),
                Err(ExportSourceError::Place(VerifyError::InUse { .. })) => return self.running_node(&node),
                Err(ExportSourceError::Place(VerifyError::NoStore { .. })) => continue,
                Err(error) => Err(open_error(error)),
            };
            let length = |opened: &Result<ChainSource, _>| opened.as_ref().ok().map(|source| source.last.height);
            if best.as_ref().is_none_or(|best| length(best) < length(&opened)) {
                best = Some(opened);
            }
        }
        best
    }

    /// Connects to the node whose directory or data directory is `dir`. Returns `None` if no public file names it.
    fn running_node(&self, dir: &Path) -> Option<Result<ChainSource, CliError>> {
        let dir = dir.canonicalize().ok()?;
        let dir = dir.ancestors().take(3).find(|dir| dir.join(PUBLIC_FILE).is_file())?;
        let connect = || {
            let file = NodeFile::read(&dir.join(PUBLIC_FILE))?;
            let genesis = read_genesis(&dir.join(GENESIS_FILE)).ok();
            let mut nodes = genesis.iter().flat_map(|genesis| &genesis.membership().nodes);
            let endpoint = match nodes.find(|node| node.incarnation == file.incarnation) {
                Some(node) => node.into(),
                None => Endpoint {
                    name: file.name,
                    ..read_contact(&format!("{}@{}", file.key, file.address)).map_err(CliError::usage)?.endpoint()
                },
            };
            // A node accepts its own key, so its operator needs no member's key.
            let keys = [dir.with_file_name(CLIENT_KEY_FILE), dir.join(KEY_FILE)];
            self.connect(endpoint, genesis.as_ref(), keys)
        };
        Some(connect())
    }

    fn named_node(&self, text: &str) -> Result<ChainSource, CliError> {
        let beside_genesis = self.args.genesis.iter().map(|file| file.with_file_name(CLIENT_KEY_FILE));
        let in_network = self.global.network.iter().map(|dir| dir.join(CLIENT_KEY_FILE));
        let keys = beside_genesis.chain(in_network);
        let genesis = match (&self.args.genesis, &self.global.network) {
            _ if read_contact(text).is_ok() => None,
            (Some(file), _) => Some(read_genesis(file)?),
            (None, Some(_)) => Some(genesis_of(self.global)?),
            (None, None) => None,
        };
        self.connect(find_node(text, genesis.as_ref())?, genesis.as_ref(), keys)
    }

    /// Connects with `--key`, or else with the first of `default_keys` that exists.
    fn connect(
        &self,
        endpoint: Endpoint,
        genesis: Option<&Genesis>,
        default_keys: impl IntoIterator<Item = PathBuf>,
    ) -> Result<ChainSource, CliError> {
        let access = RemoteAccess::new(&self.args.identity, default_keys, self.global)?;
        let name = format!("node {}", endpoint.name);
        let node = access.reader(endpoint, genesis.map(Genesis::block).as_ref())?;
        ChainSource::of_node(name, node, self.output)
    }
}
