//! Tests of the discovery table, publisher and resolver, alone and together.

use std::time::Duration;

use firedrill_proto::chat::v1::{GatewayAddress, OverrideKind, PublishRequest, ResolveResponse, SetOverrideRequest};
use proptest::prelude::*;
use tonic::Code;

use super::*;

const fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn publication_of(name: &str, zone: &str, generation: u64) -> PublishRequest {
    let endpoint = GatewayAddress {
        name: name.to_owned(),
        zone: zone.to_owned(),
        address: format!("{name}:1"),
    };
    PublishRequest {
        endpoint: Some(endpoint),
        generation,
        lease_ms: 1000,
        healthy: true,
        ..PublishRequest::default()
    }
}

fn table() -> DiscoveryTable {
    DiscoveryTable::new(500, 200)
}

fn names(answer: &ResolveResponse) -> Vec<&str> {
    answer.endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect()
}

fn first(lookup: &Lookup) -> &str {
    match lookup {
        Lookup::Endpoints(endpoints) => &endpoints[0].name,
        other => panic!("no endpoints: {other:?}"),
    }
}

#[test]
fn lease_expires_unless_renewed() {
    let mut table = table();
    table.publish(publication_of("a", "x", 1), at(0)).unwrap();
    table.publish(publication_of("b", "x", 1), at(0)).unwrap();
    table.publish(publication_of("a", "x", 1), at(900)).unwrap();
    assert_eq!(names(&table.resolve(at(999))), ["a", "b"]);
    assert_eq!(names(&table.resolve(at(1000))), ["a"]);
    let empty = table.resolve(at(1900));
    assert_eq!((empty.endpoints.len(), empty.ttl_ms), (0, 200));
    assert_eq!(table.status(at(0)).empty_responses, 1);
}

#[test]
fn stale_generation_cannot_publish_or_withdraw() {
    let mut table = table();
    table.publish(publication_of("a", "x", 7), at(0)).unwrap();
    let stale = table.withdraw("a", 6).unwrap_err();
    assert!(stale.to_string().contains("generation 7"), "{stale}");
    assert_eq!(table.resolve(at(1)).endpoints.len(), 1);
    table.withdraw("a", 7).unwrap();
    // A delayed publication from an earlier generation.
    assert!(table.publish(publication_of("a", "x", 6), at(2)).is_err());
    assert!(table.resolve(at(3)).endpoints.is_empty());
    table.publish(publication_of("a", "x", 8), at(4)).unwrap();
    assert_eq!(table.resolve(at(5)).endpoints.len(), 1);
    assert_eq!(table.status(at(0)).refused, 2);
}

#[test]
fn rejects_invalid_or_excess_publications() {
    let mut table = table();
    let wrong: [fn(&mut PublishRequest); 4] = [
        |it| it.endpoint = None,
        |it| it.endpoint.as_mut().unwrap().address.clear(),
        |it| it.lease_ms = 0,
        |it| it.lease_ms = 7_200_000,
    ];
    for change in wrong {
        let mut request = publication_of("a", "x", 1);
        change(&mut request);
        assert_eq!(table.publish(request, at(0)).unwrap_err().code(), Code::InvalidArgument);
    }
    let mut publish = |name: usize| table.publish(publication_of(&name.to_string(), "x", 1), at(0));
    (0..table::NAMES_MAX).try_for_each(&mut publish).unwrap();
    assert_eq!(publish(table::NAMES_MAX).unwrap_err().code(), Code::ResourceExhausted);
}

#[test]
fn unhealthy_gateways_are_only_a_fallback() {
    let mut table = table();
    let sick = |name| PublishRequest {
        healthy: false,
        ..publication_of(name, "x", 1)
    };
    table.publish(sick("a"), at(0)).unwrap();
    table.publish(publication_of("b", "x", 1), at(0)).unwrap();
    assert_eq!(names(&table.resolve(at(1))), ["b"]);
    table.publish(sick("b"), at(2)).unwrap();
    assert_eq!(names(&table.resolve(at(3))), ["a", "b"]);
}

#[test]
fn overrides_expire() {
    let mut table = table();
    table.publish(publication_of("a", "x", 1), at(0)).unwrap();
    let inject = |table: &mut DiscoveryTable, kind: OverrideKind, ms| {
        let request = SetOverrideRequest {
            kind: kind.into(),
            duration_ms: 100,
            address: "nowhere:9".to_owned(),
            names: vec!["a".to_owned()],
            ttl_ms: 77,
            ..SetOverrideRequest::default()
        };
        table.set_override(request, at(ms)).unwrap();
        table.resolve(at(ms + 99))
    };
    assert!(inject(&mut table, OverrideKind::Empty, 0).endpoints.is_empty());
    assert_eq!(names(&table.resolve(at(100))), ["a"]);
    assert_eq!(
        inject(&mut table, OverrideKind::Poison, 200).endpoints[0].address,
        "nowhere:9"
    );
    assert!(inject(&mut table, OverrideKind::Without, 300).endpoints.is_empty());
    let short_lived = inject(&mut table, OverrideKind::Ttl, 400);
    assert_eq!((names(&short_lived), short_lived.ttl_ms), (vec!["a"], 77));

    inject(&mut table, OverrideKind::Stale, 500);
    table.withdraw("a", 1).unwrap();
    // Renewing the fault keeps the original snapshot.
    assert_eq!(names(&inject(&mut table, OverrideKind::Stale, 599)), ["a"]);
    assert!(inject(&mut table, OverrideKind::None, 698).endpoints.is_empty());
}

#[test]
fn caches_normal_empty_and_failed_answers() {
    let mut table = table();
    let mut cache = Resolver::new("x");
    assert_eq!(cache.lookup(0, at(0)), Lookup::Miss);
    cache.record_answer(table.resolve(at(0)), at(0));
    // The gateway registers just after the query and stays invisible for the negative TTL.
    table.publish(publication_of("a", "x", 1), at(1)).unwrap();
    assert_eq!(cache.lookup(0, at(199)), Lookup::Unavailable { until: at(200) });
    assert_eq!(cache.lookup(0, at(200)), Lookup::Miss);
    cache.record_answer(table.resolve(at(200)), at(200));
    // It withdraws just after the answer and stays cached for the TTL.
    table.withdraw("a", 1).unwrap();
    assert_eq!(first(&cache.lookup(0, at(699))), "a");
    assert_eq!(cache.lookup(0, at(700)), Lookup::Miss);
    cache.record_no_answer(at(700));
    assert_eq!(cache.lookup(0, at(1699)), Lookup::Unavailable { until: at(1700) });
    assert_eq!(cache.lookup(0, at(1700)), Lookup::Miss);
}

#[test]
fn prefers_own_zone_and_fails_over() {
    let mut table = table();
    for (name, zone) in [("a1", "a"), ("a2", "a"), ("b1", "b")] {
        table.publish(publication_of(name, zone, 1), at(0)).unwrap();
    }
    let mut cache = Resolver::new("b");
    cache.record_answer(table.resolve(at(0)), at(0));
    assert!((0..50).all(|lane| first(&cache.lookup(lane, at(1))) == "b1"));
    cache.mark_failed("b1", at(1));
    let elsewhere: Vec<_> = (0..50)
        .map(|lane| first(&cache.lookup(lane, at(2))).to_owned())
        .collect();
    assert!(
        ["a1", "a2"]
            .iter()
            .all(|endpoint| elsewhere.iter().any(|at| at == endpoint)),
        "both gateways get clients"
    );
    assert!(!elsewhere.contains(&"b1".to_owned()));
    cache.mark_working("b1");
    assert_eq!(first(&cache.lookup(0, at(3))), "b1");
}

/// Simulates one gateway for a minute in 100 ms steps. The store is unreachable from 10 s to 30 s.
fn simulate_minute(rule: HealthRule) -> Vec<(u64, Announcement)> {
    let mut publisher = Publisher::new(rule, at(3000));
    let mut announcements = Vec::new();
    for tick in 0..600 {
        let (ms, now) = (tick * 100, at(tick * 100));
        publisher.record_probe(!(10_000..30_000).contains(&ms));
        if let Some(announcement) = publisher.announcement(now) {
            announcements.push((ms, announcement));
            publisher.record_accepted(announcement, now);
        }
    }
    announcements
}

#[test]
fn rule_on_withdraws_while_store_is_unreachable() {
    let announcements = simulate_minute(HealthRule::On);
    let withdrawn: Vec<u64> = announcements
        .iter()
        .filter(|(_, announcement)| *announcement == Announcement::Withdraw)
        .map(|(ms, _)| *ms)
        .collect();
    assert_eq!(withdrawn, [10_200], "once, after three failed probes");
    let back = announcements.iter().find(|(ms, _)| *ms > 10_200).unwrap();
    assert_eq!(*back, (30_100, Announcement::Publish { healthy: true }));
    assert_eq!(
        announcements[0].0, 100,
        "nothing is published before the first probes complete"
    );
}

#[test]
fn off_and_fail_static_never_withdraw() {
    for (rule, sick) in [(HealthRule::Off, true), (HealthRule::FailStatic, false)] {
        let announcements = simulate_minute(rule);
        assert!(
            announcements
                .iter()
                .all(|(_, announcement)| *announcement != Announcement::Withdraw),
            "{rule}"
        );
        let during = announcements
            .iter()
            .find(|(ms, _)| (10_200..30_000).contains(ms))
            .unwrap();
        assert_eq!(during.1, Announcement::Publish { healthy: sick }, "{rule}");
        assert!(
            announcements.array_windows().all(|[a, b]| b.0 - a.0 <= 3000),
            "{rule}: a renewal was late"
        );
    }
}

#[test]
fn unaccepted_announcement_is_retried_at_bounded_rate() {
    let mut publisher = Publisher::new(HealthRule::FailStatic, at(3000));
    publisher.record_probe(true);
    publisher.record_probe(true);
    let publication_of = (0..3000).filter(|ms| publisher.announcement(at(*ms)).is_some()).count();
    assert_eq!(publication_of, 4, "every 750 ms");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Answers never contain withdrawn or expired gateways, and the highest generation wins.
    #[test]
    fn table_matches_reference_model(
        acts in proptest::collection::vec((0_u8..3, 0_usize..3, 1_u64..4, 1_u64..400, any::<bool>()), 1..60),
    ) {
        let mut table = table();
        let mut model: std::collections::BTreeMap<String, (u64, Option<Duration>)> = std::collections::BTreeMap::new();
        let mut now = Duration::ZERO;
        for (kind, gateway, generation, delay_ms, healthy) in acts {
            now += at(delay_ms);
            let name = format!("gw{gateway}");
            let held = model.get(&name).map_or(0, |(held, _)| *held);
            let done = match kind {
                0 => table.withdraw(&name, generation),
                _ => table.publish(PublishRequest { healthy, ..publication_of(&name, "x", generation) }, now),
            };
            prop_assert_eq!(done.is_ok(), generation >= held);
            if done.is_ok() && (kind != 0 || held > 0) {
                model.insert(name, (generation, (kind != 0).then_some(now + at(1000))));
            }
            let live = model.values().filter(|(_, until)| until.is_some_and(|until| now < until)).count();
            prop_assert_eq!(table.status(now).live, live as u64);
            let answer = table.resolve(now);
            prop_assert_eq!(answer.endpoints.is_empty(), live == 0);
            for endpoint in &answer.endpoints {
                prop_assert!(model[&endpoint.name].1.is_some_and(|until| now < until));
            }
        }
    }

    /// A cache never uses an answer after its TTL and never queries before it.
    #[test]
    fn cache_queries_once_per_ttl(
        steps in proptest::collection::vec((1_u64..300, 0_u8..3), 1..80),
    ) {
        let mut cache = Resolver::new("x");
        let endpoint = GatewayAddress { name: "a".to_owned(), zone: String::new(), address: "a:1".to_owned() };
        let (mut now, mut until) = (Duration::ZERO, None);
        for (delay_ms, kind) in steps {
            now += at(delay_ms);
            let fresh = until.is_some_and(|until| now < until);
            prop_assert_eq!(cache.lookup(1, now) != Lookup::Miss, fresh);
            if !fresh {
                match kind {
                    0 => cache.record_no_answer(now),
                    1 => cache.record_answer(ResolveResponse { endpoints: vec![], ttl_ms: 200 }, now),
                    _ => cache.record_answer(ResolveResponse { endpoints: vec![endpoint.clone()], ttl_ms: 400 }, now),
                }
                until = Some(now + [at(1000), at(200), at(400)][usize::from(kind)]);
                let holds = matches!(cache.lookup(1, now), Lookup::Endpoints(_));
                prop_assert_eq!(holds, kind == 2);
            }
        }
    }
}
