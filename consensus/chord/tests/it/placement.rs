//! The choice of holders, and the repair decisions.

use quipu_chord::{Candidate, CopyState, MAX_CANDIDATES, Repair, holders, is_enough, next_repair};

/// Each word is an organisation's letter, and `+` for intact, `-` for missing or `!` for unusable.
fn candidates(text: &str) -> Vec<Candidate<u8>> {
    let candidate = |word: &str| Candidate {
        organisation: word.as_bytes()[0],
        copy: match &word[1..] {
            "+" => CopyState::Intact,
            "-" => CopyState::Missing,
            _ => CopyState::Unusable,
        },
    };
    text.split_whitespace().map(candidate).collect()
}

#[test]
fn holders_are_the_first_of_three_organisations_or_the_next_best() {
    for (text, expected, enough) in [
        ("", &[][..], false),
        ("a+ b- c+ d+", &[0, 1, 2], true),
        ("a+ a+ b! b- a- c-", &[0, 3, 5], true),
        ("a+ a- a+ a+ b-", &[0, 1, 4], false),
        ("a+ b+ c!", &[0, 1], false),
    ] {
        let candidates = candidates(text);
        assert_eq!((&holders(&candidates)[..], is_enough(&candidates)), (expected, enough), "{text}");
    }
    assert!(!is_enough(&candidates(&"a! ".repeat(MAX_CANDIDATES - 1))));
    assert!(is_enough(&candidates(&"a! ".repeat(MAX_CANDIDATES))));
}

#[test]
fn a_peer_hands_over_only_to_three_intact_copies_in_no_fewer_organisations() {
    for (text, own, expected) in [
        ("a+ b+ c+", Some(2), Repair::Keep),
        ("a+ a- b- c-", Some(0), Repair::SendTo(2)),
        ("a+ a+ b+ c-", Some(1), Repair::SendTo(3)),
        ("a+ a+ b+ c+", Some(1), Repair::HandOver),
        ("a+ a+ a+ a+", Some(3), Repair::HandOver),
        ("a+ b+ c+", None, Repair::HandOver),
        ("a+ b+ c!", None, Repair::Keep),
        ("a! a+ b+", Some(0), Repair::Keep),
        ("a+ a+ b+", None, Repair::Keep),
        ("a+ a+ b+", Some(9), Repair::Keep),
        ("c! a+ a+ b+", Some(0), Repair::Keep),
        ("b! a+ a+ b+", Some(0), Repair::HandOver),
        ("", None, Repair::Keep),
    ] {
        assert_eq!(next_repair(&candidates(text), own), expected, "{text} for {own:?}");
    }
}
