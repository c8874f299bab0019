//! The encoding of the witness protocol, and the client's checks of a witness.

use std::sync::{Arc, LazyLock};

use proptest::prelude::*;
use proptest::sample::{Index, select};
use quipu_client::transport::frame::framed;
use quipu_client::witness::protocol::{ALPN, MAX_FRAME_BYTES, MAX_SHORT_FRAME_BYTES, Request, Response};
use quipu_client::witness::{WitnessCallError, WitnessConnection, WitnessHead};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId, TimeMs};
use quipu_crypto::signature::Signature;
use quipu_ledger::codec;

use super::chain::{Chain, key};
use super::process::{NETWORK, RUNTIME, STRANGER, Witness, identity};

const HASH: Hash = Hash::from_bytes([7; 32]);

static REQUESTS: LazyLock<[Vec<u8>; 3]> = LazyLock::new(|| {
    let batch = Chain::new().rotate().batch(1..=5);
    let height = Height(5);
    let hash = HASH;
    [Request::Head, Request::Extend(batch), Request::Cosign { height, hash }].map(|request| codec::encode(&request))
});

fn responses() -> [Response; 6] {
    let network = NetworkId(Hash::ZERO);
    let height = Height(5);
    let hash = HASH;
    let time = TimeMs(6);
    let signature = Signature::from_bytes([8; 64]);
    [
        Response::Head(WitnessHead { network, height, hash }),
        Response::Invalid("\x1b\n".to_owned()),
        Response::NotAllowed,
        Response::Cosigned { time, signature },
        Response::Behind { height },
        Response::Conflict { hash },
    ]
}

#[test]
fn the_wire_format_is_stable() {
    let hash = HASH.to_string();
    let [head, extend, cosign] = REQUESTS.each_ref().map(hex::encode);
    assert_eq!([&head, &extend[..4], &cosign], ["00", "0105", &format!("0205{hash}")]);
    let expected = format!("00{}05{hash} 01021b0a 02 0306{} 0405 05{hash}", Hash::ZERO, "08".repeat(64));
    assert_eq!(responses().map(|response| hex::encode(codec::encode(&response))).join(" "), expected);
}

proptest! {
    #[test]
    fn a_changed_message_is_refused_or_canonical(
        mut bytes in select([&REQUESTS[..], &responses().map(|response| codec::encode(&response))].concat()),
        at: Index,
        removed in 0..3_usize,
        inserted in prop::collection::vec(any::<u8>(), 0..3),
    ) {
        let at = at.index(bytes.len() + 1);
        bytes.splice(at..bytes.len().min(at + removed), inserted);
        if let Ok(request) = codec::decode::<Request>(&bytes, MAX_FRAME_BYTES) {
            prop_assert_eq!(&codec::encode(&request), &bytes);
        }
        if let Ok(response) = codec::decode::<Response>(&bytes, MAX_SHORT_FRAME_BYTES) {
            prop_assert_eq!(codec::encode(&response), bytes);
        }
    }

    #[test]
    fn any_reason_fits_into_a_response(part in "\\PC{1,9}", times in 0..500_usize) {
        prop_assert!(codec::encode(&Response::invalid(part.repeat(times))).len() <= MAX_SHORT_FRAME_BYTES);
    }
}

#[test]
fn no_changed_batch_is_stored_or_stops_a_witness() {
    let witness = Witness::new();
    proptest!(ProptestConfig::with_cases(quipu_testkit::by_tier(50, 2000)), |(at: Index, bit: Index)| {
        let mut bytes = REQUESTS[1].clone();
        *at.get_mut(&mut bytes) ^= 1 << bit.index(8);
        if let Ok(Request::Extend(batch)) = codec::decode(&bytes, MAX_FRAME_BYTES) {
            let result = witness.extend(batch);
            prop_assert!(matches!(result, Ok(0) | Err(WitnessCallError::Invalid(_))), "{result:?}");
        }
    });
    assert_eq!(witness.feed(&Chain::new().rotate()), Ok(5));
}

#[test]
fn a_connection_outlasts_a_restart_and_checks_the_key_and_the_network() {
    let mut witness = Witness::new();
    let connection = witness.connect(STRANGER);
    let head = RUNTIME.block_on(connection.head()).unwrap();
    witness.restart();
    assert_eq!(RUNTIME.block_on(connection.head()), Ok(head));

    let cosign = |network, key| {
        let connection = WitnessConnection::new(identity(STRANGER), network, key, &witness.address.to_string());
        RUNTIME.block_on(connection.cosign(Height(0), HASH)).unwrap_err()
    };
    assert_eq!(cosign(*NETWORK, key(1).public()), WitnessCallError::OtherKey(witness.key()));
    assert_eq!(cosign(NetworkId(HASH), witness.key()), WitnessCallError::OtherNetwork(*NETWORK));
}

/// Connects to a mock witness that gives `response` to one request.
fn mock(response: Response) -> WitnessConnection {
    let config = quinn::ServerConfig::with_crypto(Arc::new(identity(70).server(&[ALPN]).unwrap()));
    let endpoint = quinn::Endpoint::server(config, ([127, 0, 0, 1], 0).into()).unwrap();
    let address = endpoint.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let connection = endpoint.accept().await.unwrap().await.unwrap();
        let (mut send, _) = connection.accept_bi().await.unwrap();
        send.write_chunk(framed(&response)).await.unwrap();
        connection.closed().await
    });
    WitnessConnection::new(identity(STRANGER), *NETWORK, key(70).public(), &address)
}

#[tokio::test]
async fn false_responses_are_errors() {
    for response in responses() {
        let result = mock(response).cosign(Height(5), HASH).await;
        assert!(matches!(result, Err(WitnessCallError::Protocol(_))), "{result:?}");
    }
    let error = async |reason: &str| mock(Response::Invalid(reason.into())).head().await.unwrap_err().to_string();
    assert!(error(&"x".repeat(1024)).await.contains("exceeds the limit"));
    let text = error("\x1b[2J\n").await;
    assert!(text.contains("[2J") && !text.contains(char::is_control), "{text:?}");
}
