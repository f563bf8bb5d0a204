//! Tests of the discovery table, publisher and resolver, alone and together.

use std::time::Duration;

use proptest::prelude::*;

use super::*;

const fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn publication_of(name: &str, zone: &str, generation: u64) -> Publication {
    Publication {
        name: name.to_owned(),
        zone: zone.to_owned(),
        address: format!("{name}:1"),
        generation,
        lease: at(1000),
        healthy: true,
    }
}

fn table() -> DiscoveryTable {
    DiscoveryTable::new(DiscoveryOptions {
        ttl: at(500),
        negative_ttl: at(200),
        names_max: 4,
        ..DiscoveryOptions::default()
    })
}

fn names(answer: &Answer) -> Vec<&str> {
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
    table.publish(&publication_of("a", "x", 1), at(0)).unwrap();
    table.publish(&publication_of("b", "x", 1), at(0)).unwrap();
    table.publish(&publication_of("a", "x", 1), at(900)).unwrap();
    assert_eq!(names(&table.resolve(at(999))), ["a", "b"]);
    assert_eq!(names(&table.resolve(at(1000))), ["a"]);
    let empty = table.resolve(at(1900));
    assert_eq!((empty.endpoints.len(), empty.ttl), (0, at(200)));
    assert_eq!(table.counts().empty_responses, 1);
}

#[test]
fn stale_generation_cannot_publish_or_withdraw() {
    let mut table = table();
    table.publish(&publication_of("a", "x", 7), at(0)).unwrap();
    let stale = table.withdraw("a", 6).unwrap_err();
    assert!(stale.to_string().contains("generation 7"), "{stale}");
    assert_eq!(table.peek(at(1)).endpoints.len(), 1);
    table.withdraw("a", 7).unwrap();
    // A delayed publication from an earlier generation.
    assert!(table.publish(&publication_of("a", "x", 6), at(2)).is_err());
    assert!(table.peek(at(3)).endpoints.is_empty());
    table.publish(&publication_of("a", "x", 8), at(4)).unwrap();
    assert_eq!(table.peek(at(5)).endpoints.len(), 1);
    assert_eq!(table.counts().refused, 2);
}

#[test]
fn rejects_invalid_or_excess_publications() {
    let mut table = table();
    let wrong = [
        Publication {
            name: String::new(),
            ..publication_of("a", "x", 1)
        },
        Publication {
            address: String::new(),
            ..publication_of("a", "x", 1)
        },
        Publication {
            lease: Duration::ZERO,
            ..publication_of("a", "x", 1)
        },
        Publication {
            lease: at(7_200_000),
            ..publication_of("a", "x", 1)
        },
    ];
    for publication in wrong {
        assert!(matches!(
            table.publish(&publication, at(0)),
            Err(PublishError::Invalid(_))
        ));
    }
    for name in ["a", "b", "c", "d"] {
        table.publish(&publication_of(name, "x", 1), at(0)).unwrap();
    }
    let full = table.publish(&publication_of("e", "x", 1), at(0)).unwrap_err();
    assert_eq!(full, PublishError::Full { names_max: 4 });
}

#[test]
fn unhealthy_gateways_are_only_a_fallback() {
    let mut table = table();
    let sick = |name| Publication {
        healthy: false,
        ..publication_of(name, "x", 1)
    };
    table.publish(&sick("a"), at(0)).unwrap();
    table.publish(&publication_of("b", "x", 1), at(0)).unwrap();
    assert_eq!(names(&table.peek(at(1))), ["b"]);
    table.publish(&sick("b"), at(2)).unwrap();
    assert_eq!(names(&table.peek(at(3))), ["a", "b"]);
}

#[test]
fn overrides_expire() {
    let mut table = table();
    table.publish(&publication_of("a", "x", 1), at(0)).unwrap();
    table.set_override(Some(Override::Empty), at(100), at(10));
    assert!(table.peek(at(99)).endpoints.is_empty());
    assert_eq!(table.peek(at(100)).endpoints.len(), 1);
    table.set_override(Some(Override::Poison("nowhere:9".to_owned())), at(300), at(200));
    assert_eq!(table.peek(at(250)).endpoints[0].address, "nowhere:9");
    table.set_override(Some(Override::Without(["a".to_owned()].into())), at(300), at(260));
    assert!(table.peek(at(270)).endpoints.is_empty());
    let true_ttl = table.peek(at(300)).ttl;
    table.set_override(Some(Override::Ttl(at(77))), at(300), at(280));
    assert_eq!(
        (names(&table.peek(at(290))), table.peek(at(290)).ttl),
        (vec!["a"], at(77))
    );
    assert_ne!(true_ttl, at(77));
    table.set_override(Some(Override::Stale), at(900), at(300));
    table.withdraw("a", 1).unwrap();
    // Renewing the fault keeps the original snapshot.
    table.set_override(Some(Override::Stale), at(950), at(400));
    assert_eq!(names(&table.peek(at(940))), ["a"]);
    table.set_override(None, at(0), at(941));
    assert!(table.peek(at(942)).endpoints.is_empty());
}

#[test]
fn caches_normal_empty_and_failed_answers() {
    let mut table = table();
    let mut cache = Resolver::new("x");
    assert_eq!(cache.lookup(0, at(0)), Lookup::Miss);
    cache.record_answer(table.resolve(at(0)), at(0));
    // The gateway registers just after the query and stays invisible for the negative TTL.
    table.publish(&publication_of("a", "x", 1), at(1)).unwrap();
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
    assert_eq!(cache.query_count(), 3);
}

#[test]
fn prefers_own_zone_and_fails_over() {
    let mut table = table();
    for (name, zone) in [("a1", "a"), ("a2", "a"), ("b1", "b")] {
        table.publish(&publication_of(name, zone, 1), at(0)).unwrap();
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
    let options = PublisherOptions {
        rule,
        ..PublisherOptions::default()
    };
    let mut publisher = Publisher::new(options);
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
            announcements.windows(2).all(|two| two[1].0 - two[0].0 <= 3000),
            "{rule}: a renewal was late"
        );
    }
}

#[test]
fn unaccepted_announcement_is_retried_at_bounded_rate() {
    let mut publisher = Publisher::new(PublisherOptions::default());
    publisher.record_probe(true);
    publisher.record_probe(true);
    let publication_of = (0..3000).filter(|ms| publisher.announcement(at(*ms)).is_some()).count();
    assert_eq!(publication_of, 4, "every 750 ms");
}

/// Reproduces the October 2021 outage under each rule: all gateways lose the store at once.
#[test]
fn only_rule_on_causes_total_discovery_outage() {
    for (rule, dark) in [
        (HealthRule::On, true),
        (HealthRule::Off, false),
        (HealthRule::FailStatic, false),
    ] {
        let mut table = table();
        let mut gateways: Vec<_> = (0..4)
            .map(|i| {
                let options = PublisherOptions {
                    rule,
                    renew_every: at(300),
                };
                (format!("gw{i}"), Publisher::new(options))
            })
            .collect();
        let mut cache = Resolver::new("x");
        let (mut dark_from, mut dark_to) = (None, None);
        for tick in 0..400_u64 {
            let now = at(tick * 50);
            let cut = (5000..12_000).contains(&(tick * 50));
            for (name, publisher) in &mut gateways {
                publisher.record_probe(!cut);
                let Some(announcement) = publisher.announcement(now) else {
                    continue;
                };
                match announcement {
                    Announcement::Publish { healthy } => {
                        let publication = Publication {
                            healthy,
                            ..publication_of(name, "x", 1)
                        };
                        table.publish(&publication, now).unwrap();
                    }
                    Announcement::Withdraw => table.withdraw(name, 1).unwrap(),
                }
                publisher.record_accepted(announcement, now);
            }
            if cache.lookup(0, now) == Lookup::Miss {
                cache.record_answer(table.resolve(now), now);
            }
            // Skip the first ticks, before any gateway has registered.
            if tick > 20 && matches!(cache.lookup(0, now), Lookup::Unavailable { .. }) {
                dark_from.get_or_insert(now);
                dark_to = Some(now);
            }
        }
        assert_eq!(dark_from.is_some(), dark, "{rule}");
        if let (Some(from), Some(to)) = (dark_from, dark_to) {
            assert!(
                from > at(5100) && from <= at(5100 + 550),
                "the cache held for its TTL at most: {from:?}"
            );
            assert!(to > at(12_000), "the empty answer outlived the heal: {to:?}");
            assert!(to <= at(12_050 + 250), "by one negative TTL at most: {to:?}");
        }
    }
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
                _ => table.publish(&Publication { healthy, ..publication_of(&name, "x", generation) }, now),
            };
            prop_assert_eq!(done.is_ok(), generation >= held);
            if done.is_ok() && (kind != 0 || held > 0) {
                model.insert(name, (generation, (kind != 0).then_some(now + at(1000))));
            }
            let live = model.values().filter(|(_, until)| until.is_some_and(|until| now < until)).count();
            prop_assert_eq!(table.live(now), live);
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
        let endpoint = GatewayEndpoint { name: "a".to_owned(), zone: String::new(), address: "a:1".to_owned() };
        let (mut now, mut until) = (Duration::ZERO, None);
        for (delay_ms, kind) in steps {
            now += at(delay_ms);
            let fresh = until.is_some_and(|until| now < until);
            prop_assert_eq!(cache.lookup(1, now) != Lookup::Miss, fresh);
            if !fresh {
                match kind {
                    0 => cache.record_no_answer(now),
                    1 => cache.record_answer(Answer { endpoints: vec![], ttl: at(200) }, now),
                    _ => cache.record_answer(Answer { endpoints: vec![endpoint.clone()], ttl: at(400) }, now),
                }
                until = Some(now + [at(1000), at(200), at(400)][usize::from(kind)]);
                let holds = matches!(cache.lookup(1, now), Lookup::Endpoints(_));
                prop_assert_eq!(holds, kind == 2);
            }
        }
    }
}
