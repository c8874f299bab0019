//! Prints how long a single client's put takes at three nodes that are nothing but QUIC, RocksDB and Ed25519: one cost
//! after the other, in short turns, so that all meet the same machine.
//!
//! Each node is one thread that hands nothing over. There is no engine, chain, digest, journal or certificate: what a
//! real put takes longer, those take. `cargo run --release -p quipu-node --example floor`; it stores under `TMPDIR`.
#![allow(
    clippy::print_stdout,
    clippy::unwrap_used,
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing
)]

#[expect(dead_code, reason = "nobody is told apart here")]
#[path = "../src/network/identity.rs"]
mod identity;

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use quinn::{ClientConfig, Endpoint, EndpointConfig, RecvStream, SendStream, ServerConfig, TokioRuntime};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::{Signature, SignedHash, verify_batch};
use quipu_ledger::codec;
use rocksdb::{DB, WriteBatch, WriteOptions};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::yield_now;

use self::identity::{Identity, SERVER_NAME};

const ALPN: &[u8] = b"floor";
/// Bytes of a message: about those of a put with 200 bytes of value.
const MESSAGE: usize = 400;
const TURNS: usize = 20;
const PUTS_IN_A_TURN: usize = 100;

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
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Put {
    cost: Cost,
    number: u64,
    id: Hash,
    /// Of the sender, and of the leader.
    signatures: [Signature; 2],
}

/// A socket, a store, and the keys of sender and leader.
struct Party {
    endpoint: Endpoint,
    store: DB,
    keys: [SecretKey; 2],
}

impl Party {
    /// Does `work` on the calling thread, and on no other.
    fn run(socket: UdpSocket, work: impl AsyncFnOnce(&Self)) {
        let keys = [1, 2].map(|seed| SecretKey::from_seed([seed; 32]));
        let identity = Identity::new(&keys[1]).unwrap();
        let server = ServerConfig::with_crypto(Arc::new(identity.server(&[ALPN]).unwrap()));
        let client = ClientConfig::new(Arc::new(identity.client(keys[1].public(), ALPN).unwrap()));
        let dir = tempfile::tempdir().unwrap();
        let store = DB::open_default(&dir).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(async {
            let settings = EndpointConfig::default();
            let mut endpoint = Endpoint::new(settings, Some(server), socket, Arc::new(TokioRuntime)).unwrap();
            endpoint.set_default_client_config(client);
            let party = Self { endpoint, store, keys };
            work(&party).await;
            party.endpoint.close(0_u32.into(), b"");
            party.endpoint.wait_idle().await;
        });
    }

    async fn dial(&self, to: SocketAddr) -> (SendStream, RecvStream) {
        let connection = self.endpoint.connect(to, SERVER_NAME).unwrap().await.unwrap();
        connection.open_bi().await.unwrap()
    }

    async fn accept(&self) -> (SendStream, RecvStream) {
        let connection = self.endpoint.accept().await.unwrap().await.unwrap();
        connection.accept_bi().await.unwrap()
    }

    async fn lead(&self, addresses: [SocketAddr; 2]) {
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
            if put.cost >= Cost::Signatures {
                assert!(verify_batch(&self.claims(&put)[..1]));
                put.signatures[1] = self.keys[1].sign(&put.id);
            }
            send(&mut followers, &put).await;
            self.log(&put);
            acknowledged.wait_for(|last| *last >= put.number).await.unwrap();
            self.execute(&put);
            send([&mut client], &put).await;
        }
    }

    async fn follow(&self) {
        let (mut leader, mut puts) = self.accept().await;
        while let Some(put) = receive(&mut puts).await {
            assert!(put.cost < Cost::Signatures || verify_batch(&self.claims(&put)));
            self.log(&put);
            send([&mut leader], &put).await;
            self.execute(&put);
        }
    }

    async fn measure(&self, leader: SocketAddr) {
        let costs = [Cost::Messages, Cost::Log, Cost::Signatures, Cost::State];
        let turns = costs.repeat(TURNS).into_iter().flat_map(|cost| [cost; PUTS_IN_A_TURN]);
        let puts: Vec<Put> = turns.zip(1..).map(|(cost, number)| self.sign(cost, number)).collect();
        let mut times = costs.map(|_| Vec::<Duration>::new());
        let (mut leader, mut answers) = self.dial(leader).await;
        for put in puts {
            let begun = Instant::now();
            send([&mut leader], &put).await;
            assert_eq!(receive(&mut answers).await.unwrap().number, put.number);
            times[put.cost as usize].push(begun.elapsed());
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
        }
    }

    fn claims(&self, put: &Put) -> [SignedHash; 2] {
        [0, 1].map(|signer| SignedHash {
            key: self.keys[signer].public(),
            hash: put.id,
            signature: put.signatures[signer],
        })
    }

    fn log(&self, put: &Put) {
        if put.cost >= Cost::Log {
            let mut how = WriteOptions::default();
            how.set_sync(true);
            self.store
                .put_opt(put.number.to_be_bytes(), [0; MESSAGE], &how)
                .unwrap();
        }
    }

    fn execute(&self, put: &Put) {
        if put.cost >= Cost::State {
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
    let mut message = codec::encode(put);
    message.resize(MESSAGE, 0);
    for stream in streams {
        // Who has left ends the other direction, too.
        let _gone = stream.write_all(&message).await;
    }
    // The packets leave before this thread waits for the disk.
    yield_now().await;
}

async fn receive(stream: &mut RecvStream) -> Option<Put> {
    let mut message = [0; MESSAGE];
    stream.read_exact(&mut message).await.ok()?;
    Some(postcard::from_bytes(&message).unwrap())
}

fn main() {
    let [client, leader, followers @ ..] = [(); 4].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let leads_at = leader.local_addr().unwrap();
    let follow_at = followers.each_ref().map(|socket| socket.local_addr().unwrap());
    thread::scope(|scope| {
        for socket in followers {
            scope.spawn(|| Party::run(socket, Party::follow));
        }
        scope.spawn(|| Party::run(leader, async |party| party.lead(follow_at).await));
        Party::run(client, async |party| party.measure(leads_at).await);
    });
}
