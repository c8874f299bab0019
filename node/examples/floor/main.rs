//! Prints how long a single client's put takes at three nodes that are nothing but QUIC, RocksDB and Ed25519: one cost
//! after the other, in short turns, so that all meet the same machine.
//!
//! Each node is a process, and does all on one thread. The last cost is the real ledger. There is no engine, pool,
//! watermark or certificate; and followers execute nothing, as if that were in nobody's way.
//! `cargo run --release -p quipu-node --example floor`; it stores under `TMPDIR`.
#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing
)]

#[expect(dead_code, reason = "nobody is told apart here")]
#[path = "../../client/src/transport/tls.rs"]
mod identity;
mod ledger;
#[path = "../../../ledger/tests/it/network/mod.rs"]
#[expect(unexpected_cfgs, reason = "the ledger's features are not known here")]
mod network;

use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, OwnedFd};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, io};

use quinn::{ClientConfig, Endpoint, EndpointConfig, RecvStream, SendStream, ServerConfig, TokioRuntime};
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

use self::identity::{SERVER_NAME, TlsIdentity};
use self::ledger::Ledger;

/// That of a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ALPN: &[u8] = b"floor";
/// Bytes of a record in the log: about those of a put with 200 bytes of value.
const RECORD: usize = 400;
/// A node that nobody calls for so long ends.
const PATIENCE: Duration = Duration::from_secs(30);
const TURNS: usize = 20;
const PUTS_IN_A_TURN: usize = 110;
/// The first puts of a turn meet what the turn before has left, and are not counted.
const WARM_UP: usize = 10;

/// What a put pays for; each has those before it as well.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
enum Cost {
    /// To the leader, to the followers, and back from one of them.
    Messages,
    /// A synced write at the leader, beside those at the followers.
    Log,
    /// The leader checks the sender's and makes the block's; followers check both.
    Signatures,
    /// The id and the key are looked for; value, history, result and id are written, without a log.
    State,
    /// All that as the ledger does it: with a chain of blocks, digest and journal of the state, and every record.
    Ledger,
}

#[derive(Serialize, Deserialize)]
struct Put {
    cost: Cost,
    number: u64,
    id: Hash,
    /// Of the sender, and of the leader.
    signatures: [Signature; 2],
    /// The transaction, or its block; nothing on the way back.
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
}

/// A socket, a bare store, a ledger, and the keys of sender and leader.
struct Party {
    endpoint: Endpoint,
    store: DB,
    ledger: Ledger,
    keys: [SecretKey; 2],
}

impl Party {
    /// Does `work` on the calling thread, and on no other.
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
        let caller = timeout(PATIENCE, self.endpoint.accept()).await.unwrap();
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
            let block = (put.cost == Cost::Ledger).then(|| self.ledger.inspect(&put.bytes));
            assert!(block.is_some() || put.cost < Cost::Signatures || verify_batch(&self.claims(&put)));
            self.log(&put, block.as_ref());
            put.bytes.clear();
            send([&mut leader], &put).await;
        }
    }

    async fn measure(&self, leader: SocketAddr) {
        let costs = [Cost::Messages, Cost::Log, Cost::Signatures, Cost::State, Cost::Ledger];
        let turns = costs.repeat(TURNS).into_iter().flat_map(|cost| [cost; PUTS_IN_A_TURN]);
        let puts: Vec<Put> = turns.zip(1..).map(|(cost, number)| self.sign(cost, number)).collect();
        let mut times = costs.map(|_| Vec::<Duration>::new());
        let (mut leader, mut answers) = self.dial(leader).await;
        for (place, put) in puts.into_iter().enumerate() {
            let begun = Instant::now();
            send([&mut leader], &put).await;
            assert_eq!(receive(&mut answers).await.unwrap().number, put.number);
            if place % PUTS_IN_A_TURN >= WARM_UP {
                times[put.cost as usize].push(begun.elapsed());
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
            self.store.put_opt(put.number.to_be_bytes(), [0; RECORD], &how).unwrap();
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
        // Who has left ends the other direction, too.
        let _gone = stream.write_all(&message).await;
    }
    // The packets leave before this thread waits for the disk.
    yield_now().await;
}

async fn receive(stream: &mut RecvStream) -> Option<Put> {
    let mut message = vec![0; stream.read_u16().await.ok()?.into()];
    stream.read_exact(&mut message).await.ok()?;
    Some(postcard::from_bytes(&message).unwrap())
}

/// Starts this program as a node, with its socket as standard input. It ends with the connection that it serves.
fn start(followers: &[SocketAddr]) -> (Child, SocketAddr) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let mut command = Command::new(env::current_exe().unwrap());
    command.arg("node").args(followers.iter().map(ToString::to_string));
    (command.stdin(OwnedFd::from(socket)).spawn().unwrap(), address)
}

/// A node leads where it has followers.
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
