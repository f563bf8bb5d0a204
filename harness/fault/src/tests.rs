//! Tests across all fault kinds: names, examples and validation.

use std::collections::BTreeSet;

use firedrill_backend::Capability;
use firedrill_core::target::Topology;
use firedrill_system::capability;

use crate::*;

fn topology() -> Topology {
    Topology {
        gateways: testing::in_zones(&[("gw-a-1", "a")]),
        placement_members: ["n1".to_owned()].into(),
        releases: ["1", "2", "2-bad"].map(str::to_owned).into(),
        ..testing::topology(&["shard:0", "shard:1"])
    }
}

fn parse(yaml: &str) -> FaultSpec {
    serde_saphyr::from_str(yaml).unwrap_or_else(|error| panic!("{yaml}: {error}"))
}

fn validation_error(yaml: &str) -> String {
    parse(yaml).check(&topology()).unwrap_err().to_string()
}

#[test]
fn ring_needs_four_nodes() {
    let (ring, mut topology) = (parse("partition: { ring: true }"), topology());
    ring.check(&topology).unwrap();
    topology.nodes.pop();
    assert!(ring.check(&topology).unwrap_err().to_string().contains("needs 4 nodes"));
}

#[test]
fn fault_kinds_have_unique_names_and_valid_examples() {
    let mut names = BTreeSet::new();
    for info in all() {
        assert!(names.insert(info.name), "{} twice", info.name);
        let spec = parse(info.example);
        assert_eq!(spec.kind(), info.name);
        for variant in info.variants {
            let parameters = variant
                .parameters
                .replace("$nodes", "all")
                .replace("$node", "leader")
                .replace("$dependency", "all");
            parse(&format!("{}: {parameters}", info.name));
        }
        assert_eq!(spec.check(&topology()), Ok(()), "{}", info.name);
        assert!(!info.summary.is_empty() && !info.evidence.is_empty());
        assert!(!spec.needs().is_empty(), "{} requires no capability", info.name);
        let json = serde_json::to_string(&spec).unwrap();
        assert_eq!(serde_json::from_str::<FaultSpec>(&json).unwrap(), spec, "{json}");
        assert_eq!(find(info.name).map(|found| found.name), Some(info.name));
    }
    assert!(find("explode").is_none());
}

#[test]
fn capabilities_depend_on_targets_and_planes() {
    assert_eq!(
        parse("kill: { node: n1 }").needs(),
        BTreeSet::from([Capability::PROCESSES])
    );
    assert!(parse("kill: leader").needs().contains(&capability::OBSERVE));
    let both = parse("isolate: { target: all, plane: all }").needs();
    assert!(both.contains(&Capability::LINKS) && both.contains(&Capability::CLIENT_LINKS));
    assert!(
        !parse("isolate: { target: all }")
            .needs()
            .contains(&Capability::CLIENT_LINKS)
    );
    let shapes = |text| parse(text).needs().contains(&Capability::SHAPED_LINKS);
    assert!(shapes("delay: { from: all, to: all, delay: 5ms }"));
    assert!(!shapes("delay: { from: all, to: all, delay: 5ms, plane: client }"));
    assert!(!shapes("loss: { from: all, to: all, percent: 5 }"));
    assert!(parse("power_loss: all").needs().contains(&Capability::VOLATILE_DISK));
}

#[test]
fn invalid_faults_are_rejected_with_a_remedy() {
    for (yaml, expected) in [
        ("partition: {}", "exactly one of"),
        ("partition: { ring: true, bridge: leader }", "remove the other keys"),
        (
            "partition: { all_nodes: true, groups: [minority, all] }",
            "exactly one of",
        ),
        ("partition: { groups: [minority] }", "isolate"),
        ("partition: { from: { node: n1 } }", "exactly one of"),
        (
            "partition: { from: { node: n1 }, to: { node: n2 }, plane: client }",
            "isolate",
        ),
        ("partition: { groups: [{ node: n7 }, all] }", "the nodes are n1, n2, n3"),
        (
            "delay: { from: all, to: all, delay: 0s, jitter: 1s }",
            "cannot be verified",
        ),
        ("delay: { from: all, to: all, delay: 2m }", "partition"),
        (
            "flap: { partition: { all_nodes: true }, on: 0s, off: 1s, times: 2 }",
            "on: 0s",
        ),
        (
            "flap: { partition: { all_nodes: true }, on: 1s, off: 1s, times: 0 }",
            "times: 0",
        ),
        (
            "until_repaired: { partition: { all_nodes: true }, tools: out_of_band, noticed_after: 5s, on_site_after: 5s }",
            "must be less than",
        ),
        (
            "until_repaired: { partition: {}, tools: out_of_band, noticed_after: 1s, on_site_after: 5s }",
            "exactly one of",
        ),
        (
            "until_repaired: { partition: { all_nodes: true }, tools: out_of_band, noticed_after: 1s, try_every: 1ms, \
             on_site_after: 5s }",
            "at least 100ms",
        ),
        ("transfer_leader: { shard: 9, to: any_follower }", "no shard 9"),
        ("kill: { zone: mars }", "no zone `mars`"),
        ("load: { factor: 0 }", "more than 0"),
        ("load: { factor: 101 }", "at most 100"),
        ("load: { factor: 4, ramp: 0s }", "omit it for a step"),
        ("load: { factor: 1, ramp: 5s }", "no ramp"),
        ("restart_clients: { share: 1.5 }", "at most 1"),
        ("loss: { from: all, to: all, percent: 0 }", "use 1 to 50"),
        ("loss: { from: all, to: all, percent: 100 }", "`partition`"),
        ("limit: { target: all }", "`memory_mib: 64`"),
        ("limit: { target: all, cpu_percent: 0 }", "use 1 to"),
        ("limit: { target: all, memory_mib: 1 }", "use at least 6"),
        ("crash_loop: { target: all, up: 0s, down: 99ms }", "at least 100ms"),
        ("disk_delay: { target: all, delay: 0s }", "more than 0s"),
        ("disk_delay: { target: all, delay: 1s, calls: [] }", "omit it for all"),
        ("disk_error: { target: all, percent: 0 }", "use 1 to 100"),
        ("disk_full: { target: { node: n9 } }", "the nodes are n1"),
        ("disconnect: { share: 0 }", "more than 0"),
        ("connections: { to: all, max: 0 }", "`isolate`"),
        ("disconnect: { back: { share: 2, over: 5s } }", "at most 1"),
        ("disconnect: { back: { over: 0s } }", "`restart_clients`"),
        (
            "bandwidth: { from: all, to: all, bytes_per_second: 1000 }",
            "use 1024 to 1048576",
        ),
        (
            "bandwidth: { from: { zone: mars }, to: all, bytes_per_second: 9000 }",
            "no zone `mars`",
        ),
        ("migrate: { shards: [0, 7], to: all }", "no shard 7"),
        ("migrate: { shards: [0, 0], to: all }", "listed twice"),
        ("migrate: { shards: [], to: all }", "use `all`"),
        ("migrate: { shards: all, to: { zone: mars } }", "no zone `mars`"),
        (
            "migrate: { shards: all, from: { node: n7 }, to: all }",
            "the nodes are n1",
        ),
        (
            "migrate: { shards: all, to: { gateway: gw-1 } }",
            "there is no gateway `gw-1`",
        ),
        ("move_cluster: { to: { gateway: gw-1 } }", "there is no gateway `gw-1`"),
        (
            "move_cluster: { to: { node: n2 }, interrupt: { at: drain, with: { kill: target } } }",
            "are down until it opens",
        ),
        (
            "move_cluster: { to: { node: n2 }, interrupt: { at: catch_up, with: { kill: source } } }",
            "is not a phase",
        ),
        ("drain: { on: { gateway: gw-a-1 } }", "holds no replicas"),
        ("drain: { on: { zone: mars } }", "the zones are a"),
        (
            "drain: { on: all, throttle: { bytes_per_second: 1000 } }",
            "at least 1024",
        ),
        ("drain: { on: all, throttle: { moves_max: 9 } }", "use 1 to 8"),
        (
            "drain: { on: all, interrupt: { at: move_leaders, with: { kill: source } } }",
            "is not a phase",
        ),
        ("drain: { on: all, timeout: 0s }", "more than 0s"),
        (
            "rolling_restart: { gate: none, interrupt: { at: 100%, with: { kill: source } } }",
            "nothing is left to interrupt",
        ),
        (
            "rolling_restart: { gate: none, throttle: { pause: 0s } }",
            "more than 0s",
        ),
        (
            "rolling_restart: { gate: none, throttle: { pause: 2m } }",
            "less than `timeout`",
        ),
        ("rolling_restart: { batch: 34%, gate: none }", "has no effect"),
        ("split_shard: { shard: 0, to: 9 }", "no shard 9"),
        ("split_shard: { shard: 0, to: 0 }", "to itself"),
        ("split_shard: { shard: 0, to: 1, slots: [2, 2] }", "listed twice"),
        ("split_shard: { shard: 0, to: 1, freeze_max: 50ms }", "use 100ms to"),
        (
            "split_shard: { shard: 0, to: 1, throttle: { bytes_per_second: 1 } }",
            "at least 1024",
        ),
        (
            "split_shard: { shard: 0, to: 1, interrupt: { at: catch_up, with: { kill: source } } }",
            "is not a phase",
        ),
        (
            "split_shard: { shard: 0, to: 1, interrupt: { at: 50%, with: { kill: source } } }",
            "use a phase",
        ),
        ("undrain_zone: { zone: mars }", "no zone `mars`"),
        ("undrain_zone: { zone: a, stages: 0 }", "use 1 to 100"),
        ("undrain_zone: { zone: a, pause: 1s }", "`pause: 1s` has no effect"),
        ("add_nodes: { nodes: [] }", "selects none"),
        ("add_nodes: { nodes: [n3, n3] }", "listed twice"),
        ("add_nodes: { nodes: [n9] }", "no node `n9`"),
        ("remove_nodes: { nodes: [n1] }", "remove one of n2, n3, n4"),
        (
            "rebalance: { interrupt: { at: hand_over, with: { kill: source } } }",
            "is not a phase",
        ),
        ("spread_leaders: { throttle: { moves_max: 0 } }", "use 1 to 8"),
        (
            "spread_leaders: { throttle: { bytes_per_second: 4096 } }",
            "copies no data",
        ),
        ("wipe: { on: { node: n9 } }", "the nodes are n1"),
        ("backup: { on: { node: n9 } }", "the nodes are n1"),
        ("backup: { throttle: { bytes_per_second: 1000 } }", "at least 1024"),
        ("backup: { follow: 5m }", "at most 4m"),
        (
            "backup: { interrupt: { at: catch_up, with: { kill: source } } }",
            "is not a phase",
        ),
        (
            "backup: { interrupt: { at: copying, with: { kill: target } } }",
            "kill `source`",
        ),
        ("restore: { throttle: { bytes_per_second: 1 } }", "at least 1024"),
        (
            "restore: { interrupt: { at: restore, with: { kill: source } } }",
            "kill `controller`",
        ),
        ("restore: { timeout: 2h }", "at most"),
    ] {
        let text = validation_error(yaml);
        assert!(text.contains(expected), "{yaml}: {text}");
    }
}

#[test]
fn invalid_interrupts_are_rejected_with_a_remedy() {
    let step = |interrupt| format!("move_replica: {{ shard: 0, to: all, interrupt: {{ {interrupt} }} }}");
    for at in ["0%", "101%", "x%", "\"\"", "Catch Up"] {
        let yaml = step(format!("at: {at}, with: abort"));
        assert!(serde_saphyr::from_str::<FaultSpec>(&yaml).is_err(), "{at}");
    }
    for (interrupt, expected) in [
        ("at: catchup, with: abort", "catch_up"),
        ("at: 50%, with: { kill: source }, heal_after: 0s", "at most"),
        ("at: 50%, with: { kill: source }, heal_after: 601s", "at most"),
        ("at: catch_up, with: abort, heal_after: 2s", "remove it"),
        ("at: aborting, with: abort", "an earlier phase"),
        ("at: enter_joint, with: abort", "is a voter"),
    ] {
        let text = validation_error(&step(interrupt.to_owned()));
        assert!(text.contains(expected), "{interrupt}: {text}");
    }
}

#[test]
fn load_factor_must_be_a_number() {
    // Scenario files cannot hold NaN, but the Rust API can.
    let load: Load = serde_saphyr::from_str("factor: .nan").unwrap();
    let error = FaultSpec::from(load).check(&topology()).unwrap_err().to_string();
    assert!(error.contains("more than 0"), "{error}");
}

#[test]
fn shards_parse_as_list_or_all() {
    let shards = |yaml: &str| parse(yaml).get::<Migrate>().expect("a migration").shards.clone();
    assert_eq!(shards("migrate: { shards: all, to: all }"), Shards::All);
    assert_eq!(
        shards("migrate: { shards: [0, 2], to: all }"),
        Shards::Listed(vec![0, 2])
    );
    for invalid in ["some", "3", "[-1]", "[a]"] {
        let yaml = format!("migrate: {{ shards: {invalid}, to: all }}");
        assert!(serde_saphyr::from_str::<FaultSpec>(&yaml).is_err(), "{invalid}");
    }
}

#[test]
fn removing_placement_member_suggests_spares() {
    let all_in_placement = Topology {
        placement_members: ["n1", "n2", "n3", "n4"].map(str::to_owned).into(),
        ..topology()
    };
    let text = parse("remove_nodes: { nodes: [n2] }")
        .check(&all_in_placement)
        .unwrap_err();
    assert!(text.to_string().contains("spares: 2"), "{text}");
}

#[test]
fn flap_duration_spans_all_bursts() {
    let flap = parse("flap: { partition: { all_nodes: true }, on: 4s, off: 3s, times: 5 }");
    assert_eq!(flap.duration(), Some(std::time::Duration::from_secs(32)));
}

#[test]
fn bridge_and_ring_leave_each_node_a_majority() {
    let topology = Topology {
        nodes: testing::in_zones(&["n1", "n2", "n3", "n4", "n5"].map(|it| (it, ""))),
        ..Topology::default()
    };
    let names = || topology.nodes.iter().map(|it| &it.name);
    let links = names().flat_map(|a| {
        names()
            .filter(move |b| a != *b)
            .map(move |b| firedrill_backend::LinkId::between(a, b))
    });
    let links = &Vec::from_iter(links);
    for (shape, expected) in [("bridge: { node: n3 }", [2, 2, 0, 2, 2]), ("ring: true", [2; 5])] {
        let rng = &mut firedrill_core::base::RngStreams::new(1).stream("test");
        let mut context = ResolveContext {
            id: "1",
            topology: &topology,
            statuses: &[].into(),
            running: &[].into(),
            links,
            others: None,
            rng,
        };
        let cut = parse(&format!("partition: {{ {shape} }}"))
            .resolve(&mut context)
            .unwrap()
            .footprint
            .targets;
        assert_eq!(
            Vec::from_iter(names().map(|name| cut.iter().filter(|it| it.starts_with(name)).count())),
            expected
        );
    }
}
