//! The limits on a witness's connections and memory.

use std::sync::Arc;

use quinn::{Connection, Endpoint};
use quipu_client::protocol::CloseCode;
use quipu_client::transport::tls::SERVER_NAME;
use quipu_client::witness::protocol::ALPN;
use quipu_testkit::{wait_for, wait_until};

use super::chain::Chain;
use super::process::{FEEDERS, RUNTIME, STRANGER, Witness, identity};

/// Opens `count` connections from `127.0.0.HOST`, each of which sends `bytes` and leaves its stream open.
fn open(witness: &Witness, caller: u8, host: u8, count: usize, bytes: &[u8]) -> Vec<(Connection, quinn::SendStream)> {
    let _context = RUNTIME.enter();
    let mut transport = quinn::TransportConfig::default();
    transport.keep_alive_interval(Some(std::time::Duration::from_secs(5)));
    let mut config = quinn::ClientConfig::new(Arc::new(identity(caller).client(witness.key(), ALPN).unwrap().0));
    config.transport_config(transport.into());
    let endpoint = Endpoint::client(([127, 0, 0, host], 0).into()).unwrap();
    let connect = async || {
        let connecting = endpoint.connect_with(config.clone(), witness.address, SERVER_NAME);
        let connection = connecting.unwrap().await.unwrap();
        let (mut stream, _) = connection.open_bi().await.unwrap();
        stream.write_all(bytes).await.unwrap();
        (connection, stream)
    };
    (0..count).map(|_| RUNTIME.block_on(connect())).collect()
}

fn closed(connections: &[(Connection, quinn::SendStream)], code: CloseCode) -> usize {
    let reasons = connections.iter().filter_map(|(open, _)| open.close_reason());
    reasons.filter(|reason| CloseCode::from_error(reason) == Some(code)).count()
}

#[test]
fn stalled_callers_displace_only_each_other() {
    let witness = Witness::new();
    let chain = Chain::new();
    let half_a_frame = [0, 0, 0, 9, 2];
    let malformed = open(&witness, STRANGER, 1, 1, &[0, 0, 0, 1, 9]);
    wait_until("a malformed request is refused", || closed(&malformed, CloseCode::Protocol) == 1);

    let feeders = open(&witness, FEEDERS[0], 1, 10, &half_a_frame);
    let elsewhere = open(&witness, STRANGER, 2, 1, &half_a_frame);
    let crowd = open(&witness, STRANGER, 1, 300, &half_a_frame);
    wait_for("the excess is evicted", || {
        let evicted = [&feeders, &elsewhere, &crowd].map(|connections| closed(connections, CloseCode::Full));
        (evicted == [10 - 8, 0, 301 - 256]).then_some(()).ok_or(evicted)
    });
    assert!(witness.metric("connections") >= 264.0);
    assert_eq!(witness.feed(&chain), Ok(2));
    assert!(witness.cosigns(&chain, 2));
}

mod full_tier {
    use std::time::Instant;

    use super::*;

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn memory_does_not_grow_with_the_chain() {
        let mut witness = Witness::new();
        let chain = Chain::new().grow(300_000);
        let peak_kib = |witness: &Witness| {
            let process = procfs::process::Process::new(witness.process().id().try_into().unwrap());
            process.unwrap().status().unwrap().vmhwm.unwrap()
        };
        let [early, _, late] = [0, 100_000, 200_000].map(|from| {
            let start = Instant::now();
            for last in (from + 2000..=from + 100_000).step_by(2000) {
                assert_eq!(witness.extend(chain.batch(last - 1999..=last)), Ok(last));
            }
            println!("100,000 blocks in {:?}, peak {} KiB", start.elapsed(), peak_kib(&witness));
            peak_kib(&witness)
        });
        witness.restart();
        assert!(witness.cosigns(&chain, 150_000));
        // The further headers take 62,500 KiB on disk.
        assert!(late.max(peak_kib(&witness)) < early + 16_000);
    }
}
