//! Property tests: no response and no order of calls causes a panic, a disordered list or an endless walk.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use quipu_chord::{Chord, MAX_ASKS, MAX_CONTACTS, Position, Query, Request, Response, Step, Walk};
use quipu_testkit::by_tier;

use crate::simulator::invariants::ordered_list;
use crate::simulator::world::Peer;

/// Few positions, so that they collide, on both sides of zero and half-way round.
fn position() -> impl Strategy<Value = Position> {
    (-12_i64..12, any::<bool>()).prop_map(|(near, is_far)| Position(near.cast_unsigned() ^ (u64::from(is_far) << 63)))
}

fn peer() -> impl Strategy<Value = Peer> {
    (position(), 0..2_u32).prop_map(|(position, address)| Peer { position, host: 0, address })
}

/// A response or a timeout, and whether the right peer gives it.
fn reply() -> impl Strategy<Value = (Option<Response<Peer>>, bool)> {
    let list = || prop_oneof![vec(peer(), 0..3), vec(peer(), 0..2 * MAX_CONTACTS)];
    let response = (peer(), option::of(peer()), list(), list());
    let response =
        response.prop_map(|(own, predecessor, successors, closer)| Response { own, predecessor, successors, closer });
    (option::weighted(0.8, response), prop::bool::weighted(0.9))
}

fn addressed((mut response, is_right): (Option<Response<Peer>>, bool), asked: Peer) -> Option<Response<Peer>> {
    if let (Some(response), true) = (&mut response, is_right) {
        response.own.position = asked.position;
    }
    response
}

#[derive(Clone, Debug)]
enum Call {
    Introduce(Peer),
    Answer(Option<Peer>, Request),
    Poll(u64),
    /// Answers one of the queries so far, perhaps again.
    Respond(usize, (Option<Response<Peer>>, bool)),
    Leave,
}

fn call() -> impl Strategy<Value = Call> {
    let plain = prop::sample::select(&[Request::Neighbours, Request::Notify, Request::Leave][..]);
    let request = prop_oneof![3 => plain, 1 => position().prop_map(Request::Route)];
    prop_oneof![
        20 => peer().prop_map(Call::Introduce),
        40 => (option::of(peer()), request).prop_map(|(from, request)| Call::Answer(from, request)),
        80 => prop_oneof![0..3_u64, any::<u64>(), Just(u64::MAX)].prop_map(Call::Poll),
        120 => (0..4_usize, reply()).prop_map(|(age, reply)| Call::Respond(age, reply)),
        1 => Just(Call::Leave),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: by_tier(100, 2000),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_peer_survives_any_calls(own in peer(), interval_ms in 0..3_u64, calls in vec(call(), 0..200)) {
        let mut chord = Chord::new(own, interval_ms);
        let mut queries: Vec<Query<Peer>> = Vec::new();
        for call in calls {
            match call {
                Call::Introduce(peer) => chord.introduce(peer),
                Call::Answer(from, request) => {
                    let response = chord.answer(from.as_ref(), request);
                    prop_assert!(response.closer.len() <= MAX_CONTACTS && response.own == own);
                }
                Call::Poll(now_ms) => queries.extend(chord.poll(now_ms)),
                Call::Respond(age, reply) => match queries.iter().rev().nth(age) {
                    Some(query) => chord.on_response(0, query.id, addressed(reply, query.to)),
                    None => chord.on_response(0, u64::MAX, reply.0),
                },
                Call::Leave => queries.extend(chord.leave()),
            }
            prop_assert_eq!(ordered_list(&chord, MAX_CONTACTS), Ok(()));
        }
        prop_assert!(queries.iter().all(|query| query.to.position != own.position));
    }

    #[test]
    fn a_walk_ends_whatever_the_responses(
        key in position(),
        starts in vec(peer(), 0..4),
        replies in vec(reply(), 1..40),
    ) {
        let mut walk = Walk::new(key, starts);
        let mut replies = replies.into_iter().cycle();
        let mut asks = 0;
        let mut progress = None;
        loop {
            match walk.poll() {
                Step::Ask(to, request) => {
                    asks += 1;
                    prop_assert!(asks <= MAX_ASKS);
                    prop_assert_eq!(walk.poll(), Step::Ask(to, request));
                    walk.on_response(addressed(replies.next().unwrap(), to));
                }
                Step::Peer(peer) => {
                    let distance = Some(key.distance_to(peer.position));
                    prop_assert!(distance > progress, "out of order");
                    asks = 0;
                    progress = distance;
                    // A response that was not asked for.
                    walk.on_response(replies.next().unwrap().0);
                }
                end => {
                    prop_assert_eq!(walk.poll(), end);
                    break;
                }
            }
        }
    }
}
