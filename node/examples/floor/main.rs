//! Measures a lower bound for the latency of one client's put on three nodes that consist only of QUIC, RocksDB and
//! Ed25519. It adds one cost after another, up to the real ledger, and alternates between them in short rounds so that
//! drift in the machine's speed affects all alike.
//!
//! Each node is a single-threaded process. There is no Raft engine, mempool, watermark or certificate, and followers
//! execute nothing. Run it with `cargo xtask bench floor`. It stores its data under `TMPDIR`.
#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing
)]

#[path = "../../../ledger/tests/it/fixture/mod.rs"]
#[expect(unexpected_cfgs, reason = "the ledger's features are not known here")]
mod fixture;
mod ledger;

use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, OwnedFd};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, io};

use quinn::{ClientConfig, Endpoint, EndpointConfig, RecvStream, SendStream, ServerConfig, TokioRuntime};
use quipu_client::transport::tls::{SERVER_NAME, TlsIdentity};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::{Signature, SignedHash, verify_batch};
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use rocksdb::{DB, WriteBatch, WriteOptions};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::timeout;

use self::ledger::Ledger;

/// The allocator that a node uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ALPN: &[u8] = b"floor";
/// The size of a log record: about that of a put with a 200-byte value.
const RECORD_BYTES: usize = 400;
/// A node exits if no connection arrives within this time.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);
const ROUNDS: usize = 20;
const PUTS_PER_ROUND: usize = 110;
/// The first puts of a round are not counted, because work left over from the previous round slows them down.
const WARM_UP: usize = 10;

/// The work that a put includes. Each variant adds to the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
enum Cost {
    /// Messages to the leader, to the followers, and back from one of them.
    Messages,
    /// A synced write at the leader, concurrent with those at the followers.
    Log,
    /// The leader verifies the sender's signature and signs the block. Followers verify both signatures.
    Signatures,
    /// The id and the key are looked up. Value, history, result and id are written, bypassing the write-ahead log.
    State,
    /// The same work done by the real ledger, with its chain of blocks, state digest, journal and all records.
    Ledger,
}

#[derive(Serialize, Deserialize)]
struct Put {
    cost: Cost,
    number: u64,
    id: Hash,
    /// The sender's signature and the leader's.
    signatures: [Signature; 2],
    /// The transaction or its block. Empty in a response.
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
}

/// A node or the client. `keys` are those of the sender and the leader.
struct Party {
    endpoint: Endpoint,
    store: DB,
    ledger: Ledger,
    keys: [SecretKey; 2],
}

impl Party {
    /// Runs `work` on a single-threaded runtime.
    fn run(socket: UdpSocket, work: impl AsyncFnOnce(&mut Self)) {
        let keys = [1, 2].map(|seed| SecretKey::from_seed([seed; 32]));
        let identity = TlsIdentity::new(&keys[1]).unwrap();
        let server = ServerConfig::with_crypto(Arc::new(identity.server(&[ALPN]).unwrap()));
        let client = ClientConfig::new(Arc::new(identity.client(keys[1].public(), ALPN).unwrap().0));
        let dir = tempfile::tempdir().unwrap();
        let store = DB::open_default(&dir).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(async {
            let settings = EndpointConfig::default();
            let mut endpoint = Endpoint::new(settings, Some(server), socket, Arc::new(TokioRuntime)).unwrap();
            endpoint.set_default_client_config(client);
            let mut party = Self {
                endpoint,
                store,
                ledger: Ledger::new(),
                keys,
            };
            work(&mut party).await;
            party.endpoint.close(0_u32.into(), b"");
            party.endpoint.wait_idle().await;
        });
    }

    async fn dial(&self, to: SocketAddr) -> (SendStream, RecvStream) {
        let connection = self.endpoint.connect(to, SERVER_NAME).unwrap().await.unwrap();
        connection.open_bi().await.unwrap()
    }

    async fn accept(&self) -> (SendStream, RecvStream) {
        let caller = timeout(ACCEPT_TIMEOUT, self.endpoint.accept()).await.unwrap();
        let connection = caller.unwrap().await.unwrap();
        connection.accept_bi().await.unwrap()
    }

    async fn lead(&mut self, addresses: Vec<SocketAddr>) {
        let (acknowledge, mut acknowledged) = watch::channel(0);
        let mut followers = Vec::new();
        for address in addresses {
            let ((follower, mut answers), acknowledge) = (self.dial(address).await, acknowledge.clone());
            followers.push(follower);
            tokio::spawn(async move {
                while let Some(put) = receive(&mut answers).await {
                    acknowledge.send_modify(|last| *last = put.number.max(*last));
                }
            });
        }
        let (mut client, mut puts) = self.accept().await;
        while let Some(mut put) = receive(&mut puts).await {
            let block = (put.cost == Cost::Ledger).then(|| self.ledger.propose(&put.bytes));
            if let Some(block) = &block {
                put.bytes = block.encode();
            } else if put.cost >= Cost::Signatures {
                assert!(verify_batch(&self.claims(&put)[..1]));
                put.signatures[1] = self.keys[1].sign(&put.id);
            }
            send(&mut followers, &put).await;
            self.log(&put, block.as_ref());
            acknowledged.wait_for(|last| *last >= put.number).await.unwrap();
            self.execute(&put, block.as_ref());
            put.bytes.clear();
            send([&mut client], &put).await;
        }
    }

    async fn follow(&mut self) {
        let (mut leader, mut puts) = self.accept().await;
        while let Some(mut put) = receive(&mut puts).await {
            let block = (put.cost == Cost::Ledger).then(|| self.ledger.validate(&put.bytes));
            assert!(block.is_some() || put.cost < Cost::Signatures || verify_batch(&self.claims(&put)));
            self.log(&put, block.as_ref());
            put.bytes.clear();
            send([&mut leader], &put).await;
        }
    }

    async fn measure(&self, leader: SocketAddr) {
        let costs = [Cost::Messages, Cost::Log, Cost::Signatures, Cost::State, Cost::Ledger];
        let rounds = costs.repeat(ROUNDS).into_iter().flat_map(|cost| [cost; PUTS_PER_ROUND]);
        let puts: Vec<Put> = rounds.zip(1..).map(|(cost, number)| self.sign(cost, number)).collect();
        let mut times = costs.map(|_| Vec::<Duration>::new());
        let (mut leader, mut answers) = self.dial(leader).await;
        for (index, put) in puts.into_iter().enumerate() {
            let started = Instant::now();
            send([&mut leader], &put).await;
            assert_eq!(receive(&mut answers).await.unwrap().number, put.number);
            if index % PUTS_PER_ROUND >= WARM_UP {
                times[put.cost as usize].push(started.elapsed());
            }
        }
        for (cost, mut times) in costs.into_iter().zip(times) {
            times.sort_unstable();
            let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100].as_micros());
            println!("p50 {p50:5} us  p99 {p99:5} us  with {cost:?}");
        }
    }

    fn sign(&self, cost: Cost, number: u64) -> Put {
        let id = Hash::of(Context::Transaction, &[&number.to_be_bytes()]);
        let signatures = [self.keys[0].sign(&id), Signature::EMPTY];
        Put {
            cost,
            number,
            id,
            signatures,
            bytes: self.ledger.transaction(number),
        }
    }

    fn claims(&self, put: &Put) -> [SignedHash; 2] {
        [0, 1].map(|signer| SignedHash {
            key: self.keys[signer].public(),
            hash: put.id,
            signature: put.signatures[signer],
        })
    }

    fn log(&self, put: &Put, block: Option<&Block>) {
        if let Some(block) = block {
            self.ledger.log(block);
        } else if put.cost >= Cost::Log {
            let mut how = WriteOptions::default();
            how.set_sync(true);
            self.store
                .put_opt(put.number.to_be_bytes(), [0; RECORD_BYTES], &how)
                .unwrap();
        }
    }

    fn execute(&mut self, put: &Put, block: Option<&Block>) {
        if let Some(block) = block {
            self.ledger.execute(block);
        } else if put.cost >= Cost::State {
            let key = |kind: &str| [kind.as_bytes(), put.id.as_bytes()].concat();
            assert_eq!(self.store.multi_get(["id", "value"].map(key)), [Ok(None), Ok(None)]);
            let mut batch = WriteBatch::default();
            batch.put(key("value"), [0; 200]);
            for kind in ["history", "result", "id"] {
                batch.put(key(kind), put.number.to_be_bytes());
            }
            self.store.write_without_wal(batch).unwrap();
        }
    }
}

async fn send(streams: impl IntoIterator<Item = &mut SendStream>, put: &Put) {
    let put = codec::encode(put);
    let message = [&u16::try_from(put.len()).unwrap().to_be_bytes(), put.as_slice()].concat();
    for stream in streams {
        // If the peer has gone, the receiving side notices.
        let _gone = stream.write_all(&message).await;
    }
    // Let QUIC send the packets before this thread blocks on the disk.
    yield_now().await;
}

async fn receive(stream: &mut RecvStream) -> Option<Put> {
    let mut message = vec![0; stream.read_u16().await.ok()?.into()];
    stream.read_exact(&mut message).await.ok()?;
    Some(postcard::from_bytes(&message).unwrap())
}

/// Starts this program as a node, with its socket as standard input. It exits when its connection closes.
fn start(followers: &[SocketAddr]) -> (Child, SocketAddr) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let mut command = Command::new(env::current_exe().unwrap());
    command.arg("node").args(followers.iter().map(ToString::to_string));
    (command.stdin(OwnedFd::from(socket)).spawn().unwrap(), address)
}

/// Runs a node: the leader if it has followers, and otherwise a follower.
fn serve(followers: Vec<SocketAddr>) {
    let socket = io::stdin().as_fd().try_clone_to_owned().unwrap().into();
    if followers.is_empty() {
        Party::run(socket, Party::follow);
    } else {
        Party::run(socket, async |party| party.lead(followers).await);
    }
}

fn main() {
    let mut arguments = env::args().skip(1);
    if arguments.next().as_deref() == Some("node") {
        return serve(arguments.map(|address| address.parse().unwrap()).collect());
    }
    let (followers, follow_at): (Vec<_>, Vec<_>) = (0..2).map(|_| start(&[])).unzip();
    let (leader, leads_at) = start(&follow_at);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    Party::run(socket, async |party| party.measure(leads_at).await);
    for mut node in followers.into_iter().chain([leader]) {
        assert!(node.wait().unwrap().success());
    }
}
