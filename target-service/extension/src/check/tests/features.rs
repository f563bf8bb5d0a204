//! Tests the checks of expiry, files, encryption and pinned chats on hand-written observations.

use super::{
    chat_fixture::{ChatFixture, run_checks},
    *,
};
use crate::history::{
    FeatureEvent,
    Observation::{self, *},
    Place,
};

/// Each check, and the class that it reads.
pub(super) const COVERED: [(&str, &str); 7] = [
    ("late-expiry", "self_destruct"),
    ("early-expiry", "story"),
    ("file-integrity", "file"),
    ("decryption", "encrypted"),
    ("key-reuse", "encrypted"),
    ("plaintext-leak", "encrypted"),
    ("pin-convergence", "pin"),
];

/// Each observation takes 10 ms from its time.
#[track_caller]
fn expect(expected: Verdict, check: &str, observations: &[(u64, Observation)]) {
    let mut chat = ChatFixture::of(2);
    for (ms, observed) in observations.iter().cloned().chain([(60_000, Finished { error: None })]) {
        chat.events.push(Event::custom(FeatureEvent {
            began: Nanos::from_millis(ms),
            at: Nanos::from_millis(ms + 10),
            system: "main".to_owned(),
            class: BTreeMap::from(COVERED)[check].to_owned(),
            observed,
        }));
    }
    assert_eq!(
        run_checks(chat.finish())[check].verdict,
        expected,
        "{check}: {observations:?}"
    );
}

fn item(ttl_ms: Option<u64>, reads: &[(u64, Option<u64>)]) -> Vec<(u64, Observation)> {
    let written = [
        (
            990,
            Offered {
                item: 1,
                hash: 7,
                ttl_ms,
            },
        ),
        (1990, Acknowledged { item: 1 }),
    ];
    written
        .into_iter()
        .chain(reads.iter().map(|&(ms, hash)| (ms, Read { item: 1, hash })))
        .collect()
}

#[test]
fn expiry_lies_between_those_of_the_offer_and_the_acknowledgement() {
    use Verdict::{Fail, NotExercised, Pass, Unknown};
    for (reads, early, late) in [
        (&[(5490, None)][..], Unknown, Pass),
        (&[(5489, None)], Fail, NotExercised),
        (&[(7500, Some(7))], Pass, NotExercised),
        (&[(7501, Some(7))], Unknown, Fail),
        (&[(6000, None), (6005, Some(7))], Pass, Pass),
        (&[(6000, None), (6011, Some(7))], Unknown, Fail),
        (&[], Unknown, Unknown),
    ] {
        expect(early, "early-expiry", &item(Some(5000), reads));
        expect(late, "late-expiry", &item(Some(5000), reads));
    }
}

#[test]
fn lasting_items_must_be_read_back_unchanged() {
    for check in ["file-integrity", "decryption"] {
        for (hash, verdict) in [
            (Some(7), Verdict::Pass),
            (Some(8), Verdict::Fail),
            (None, Verdict::Fail),
        ] {
            expect(verdict, check, &item(None, &[(50_000, hash)]));
        }
        let mut unfinished = item(None, &[(3000, Some(7))]);
        unfinished.push((
            4000,
            Finished {
                error: Some("deadline".to_owned()),
            },
        ));
        expect(Verdict::Unknown, check, &unfinished);
    }
    expect(
        Verdict::Fail,
        "decryption",
        &[(
            1,
            Undecryptable {
                item: 1,
                error: String::new(),
            },
        )],
    );
}

#[test]
fn upload_keeps_its_acknowledged_chunks() {
    for (left, verdict) in [
        (Some(5), Verdict::Pass),
        (Some(4), Verdict::Fail),
        (None, Verdict::Unknown),
    ] {
        let mut events = item(None, &[(3000, Some(7))]);
        events.extend([(1100, Some(5)), (1200, left)].map(|(ms, chunks)| (ms, Uploaded { item: 1, chunks })));
        expect(verdict, "file-integrity", &events);
    }
}

#[test]
fn key_is_issued_once() {
    for (key, verdict) in [(2, Verdict::Pass), (1, Verdict::Fail)] {
        expect(
            verdict,
            "key-reuse",
            &[(1, KeyIssued { key: 1 }), (2, KeyIssued { key })],
        );
    }
}

#[test]
fn search_for_plaintext_must_find_ciphertext() {
    let search = |place, ciphertexts, leak: Option<&str>| {
        (
            1,
            Searched {
                place,
                bytes: 9,
                ciphertexts,
                leak: leak.map(str::to_owned),
            },
        )
    };
    for (ciphertexts, leak, verdict) in [
        (1, None, Verdict::Pass),
        (0, None, Verdict::Unknown),
        (1, Some("n1.log"), Verdict::Fail),
    ] {
        expect(
            verdict,
            "plaintext-leak",
            &[search(Place::Wire, 1, None), search(Place::Files, ciphertexts, leak)],
        );
    }
}

#[test]
fn devices_see_one_growing_sequence_of_pins() {
    let offer = |chat| {
        (
            0,
            PinsOffered {
                user: 1,
                version: 1,
                chats: vec![chat],
            },
        )
    };
    let seen = |ms, version, chats: &[u64], offered| {
        (
            ms,
            Pins {
                user: 1,
                device: 1,
                version,
                chats: chats.to_vec(),
                offered,
            },
        )
    };
    for (last, verdict) in [
        (seen(200, 1, &[5], Some(1)), Verdict::Pass),
        (seen(105, 0, &[], None), Verdict::Pass),
        (seen(200, 0, &[], None), Verdict::Fail),
        (seen(200, 1, &[6], None), Verdict::Fail),
        (seen(200, 2, &[5], None), Verdict::Fail),
        (seen(200, 1, &[5], Some(2)), Verdict::Fail),
    ] {
        expect(
            verdict,
            "pin-convergence",
            &[offer(5), offer(6), seen(100, 1, &[5], None), last],
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// The service stores an item between its offer and acknowledgement, and expires it `error` ms late.
    #[test]
    fn expiry_verdicts_follow_the_known_truth(
        stored in 1000..=2000_u64,
        ttl in 10_000..30_000_u64,
        error in prop_oneof![-8000..-2000_i64, -490..490_i64, 2000..8000_i64],
        gap in 100..450_usize,
    ) {
        let expires = (stored + ttl).strict_add_signed(error);
        let reads = Vec::from_iter((2000..45_000).step_by(gap).map(|at| (at, (at + 5 < expires).then_some(7))));
        for (check, is_wrong) in [("early-expiry", error < -500), ("late-expiry", error > 500)] {
            expect(if is_wrong { Verdict::Fail } else { Verdict::Pass }, check, &item(Some(ttl), &reads));
        }
    }

    /// After each change, another device reads from a replica that is some versions behind.
    #[test]
    fn pin_verdicts_follow_the_known_truth(lags in prop::collection::vec(prop_oneof![9 => Just(0_u64), 1 => 1..4_u64], 1..12)) {
        let (user, chats) = (1, |version| Vec::from_iter(0..version));
        let seen = |device, version, offered| Pins { user, device, version, chats: chats(version), offered };
        let changes = (1_u64..).zip(&lags).flat_map(|(version, lag)| [
            (version * 100, PinsOffered { user, version, chats: chats(version) }),
            (version * 100 + 20, seen(1, version, Some(version))),
            (version * 100 + 40, seen(2, version.saturating_sub(*lag), None)),
        ]);
        let truth = if lags.iter().all(|lag| *lag == 0) { Verdict::Pass } else { Verdict::Fail };
        expect(truth, "pin-convergence", &Vec::from_iter(changes));
    }
}
