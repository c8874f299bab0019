//! One of a generated chain's two voters. The other never runs, so this one serves reads but cannot add a block.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use quipu_client::protocol::{ExtendedRequestBody, RequestBody, ResponseBody, SyncRequest, SyncResponse};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::id::Slot;
use quipu_crypto::key_file;
use quipu_fixtures::fixture;
use quipu_ledger::codec;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Node;
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::{LogChange, Store};
use quipu_testkit::{Process, wait_for};
use tokio::runtime::Runtime;

use super::workload::Workload;
use crate::released::network::Version;
use crate::run::network::Network;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The bytes that a node stores and serves, by a description of each.
pub(super) type Observations = BTreeMap<String, Vec<u8>>;

pub(super) struct IsolatedNode {
    folder: Network,
    record: Node,
    runtime: Runtime,
}

impl IsolatedNode {
    /// Creates the node's directory with `quipu import`, which also checks the commitments in all headers.
    pub(super) fn import(workload: &Workload, version: Version) -> Self {
        let folder = Network::none();
        let record = workload.chain.tip.membership().nodes[0].clone();
        folder.write("genesis.toml", &workload.chain.genesis_file);
        folder.write("generated.export", workload.export());
        version.cli(&folder, "import generated.export --genesis genesis.toml --dir imported").expect(0);
        fs::create_dir(folder.path("node")).unwrap();
        fs::rename(folder.path("imported/data"), folder.path("node/data")).unwrap();
        Store::reset_incarnation(&folder.path("node/data"), record.incarnation).unwrap();
        let incarnation = format!("format = 1\nincarnation = \"{}\"\nused = true\n", record.incarnation);
        folder.write("node/data/incarnation.toml", incarnation);
        fs::copy(folder.path("genesis.toml"), folder.path("node/genesis.toml")).unwrap();
        key_file::write(&folder.path("node/node.key"), &fixture::node_key(0), None).unwrap();
        let node = Self { folder, record, runtime: Runtime::new().unwrap() };
        node.configure("");
        node
    }

    pub(super) fn data(&self) -> PathBuf {
        self.folder.path("node/data")
    }

    /// Writes the configuration file, with these further sections.
    pub(super) fn configure(&self, sections: &str) {
        let settings = format!("listen = \"{}\"\n[history]\nsnapshot_blocks = 0\n{sections}\n", self.record.address);
        self.folder.write("node/node.toml", settings);
    }

    /// Adds the chain's new blocks to the log of the stopped node, which executes them at its next start.
    pub(super) fn append(&self, Workload { chain, .. }: &Workload) {
        let store = Store::open(&self.data()).unwrap();
        for height in usize::try_from(store.tip().height.next().get()).unwrap()..=chain.height() {
            let changes =
                [LogChange::Append(chain.blocks[height].clone()), LogChange::Certify(chain.certificate(height))];
            store.write_log(&changes, false).unwrap();
        }
        store.write_log(&[LogChange::CommitHint(store.tip().height)], true).unwrap();
    }

    /// Starts the node, and waits until it has executed the whole chain.
    pub(super) fn start(&self, workload: &Workload, version: Version) -> Process {
        let process = Process::node(Command::new(version.node_program()), &self.folder.path("node"));
        let client = self.client();
        wait_for("the node has executed the chain", || {
            process.assert_running();
            let status = client.call_node(Slot::ZERO, RequestBody::Status, Duration::from_secs(1));
            match self.runtime.block_on(status) {
                Ok(ResponseBody::Status(status)) if status.executed.height == workload.chain.tip.id().height => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        self.runtime.block_on(client.close());
        process
    }

    /// Connects as the other voter, because only a node may request a snapshot.
    fn client(&self) -> Client {
        let _context = self.runtime.enter();
        Client::new(vec![Endpoint::from(&self.record)], &fixture::node_key(1), ClientSettings::default()).unwrap()
    }

    /// Runs the node, sends it the workload's requests, stops it, and reads its store.
    pub(super) fn observe(&self, workload: &Workload, version: Version) -> Observations {
        let process = self.start(workload, version);
        let client = self.client();
        let mut seen = self.snapshot(&client);
        for request in &workload.requests {
            let response = self.runtime.block_on(client.call_node(Slot::ZERO, request.clone(), TIMEOUT)).unwrap();
            let is_refused = matches!(
                response,
                ResponseBody::Unavailable(_) | ResponseBody::NotCertified | ResponseBody::NotFound { .. }
            );
            assert!(!is_refused, "{version:?}, {request:?}: {response:?}");
            seen.insert(format!("{request:?}"), codec::encode(&response));
        }
        self.runtime.block_on(client.close());
        process.stop();

        version.cli(&self.folder, "export node --out node.export").expect(0);
        seen.insert("the export".to_owned(), self.folder.read("node.export"));
        fs::remove_file(self.folder.path("node.export")).unwrap();
        seen.extend(self.records(workload, version));
        seen
    }

    fn snapshot(&self, client: &Client) -> Observations {
        let fetch = |request: SyncRequest| {
            wait_for("the node supplies its snapshot", || {
                let body = ExtendedRequestBody::Supply { level: Level::SHARDS, request: request.clone() };
                match self.runtime.block_on(client.call_extended(body, Some(Slot::ZERO), TIMEOUT)) {
                    Ok(ResponseBody::Supply(data @ (SyncResponse::Image(_) | SyncResponse::Chunk(Some(_))))) => {
                        Ok(data)
                    }
                    other => Err(format!("{other:?}")),
                }
            })
        };
        let SyncResponse::Image(signed) = fetch(SyncRequest::Image) else {
            panic!("the response is not a manifest");
        };
        let mut seen = Observations::from([("the snapshot's manifest".to_owned(), codec::encode(&signed))]);
        for (number, &hash) in signed.manifest.chunks.iter().enumerate() {
            seen.insert(format!("chunk {number}"), codec::encode(&fetch(SyncRequest::Chunk { hash })));
        }
        seen
    }

    /// All records outside `meta`. Also checks the store's format, and its commitment at every height.
    fn records(&self, workload: &Workload, version: Version) -> Observations {
        let scratch = tempfile::tempdir().unwrap();
        let store = Store::open_read_only(&self.data(), scratch.path()).unwrap();
        let is_upgraded = store.required_level().is_some();
        assert_eq!(store.format_version().unwrap(), version.store_format() + u32::from(is_upgraded));
        for (commitment, _) in &workload.chain.results {
            assert_eq!(store.executed_at(commitment.height), Ok(Some(*commitment)), "{version:?}");
        }
        let mut seen = Observations::new();
        for family in Family::ALL.into_iter().filter(|family| *family != Family::Meta) {
            // By position, so that the order counts too.
            for (position, record) in store.records(family).unwrap().enumerate() {
                let record: [_; 2] = record.unwrap().into();
                seen.insert(format!("record {position} of {}", family.name()), record.concat());
            }
        }
        seen
    }

    pub(super) fn verify(&self) {
        self.folder.ok("verify node --genesis genesis.toml");
    }
}
