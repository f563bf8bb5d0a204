use super::*;
use crate::{base::RngStreams, history::GroupStatus};

fn topology(nodes: usize) -> Topology {
    let names: Vec<NodeName> = (1..=nodes).map(|n| format!("n{n}")).collect();
    Topology {
        nodes: names
            .iter()
            .enumerate()
            .map(|(i, name)| TopologyNode {
                name: name.clone(),
                zone: if i % 2 == 0 { "a" } else { "b" }.to_owned(),
            })
            .collect(),
        groups: (0..3)
            .map(|shard| (group_of(shard), names.iter().cloned().collect()))
            .collect(),
        gateways: ["gw-a-1", "gw-a-2"]
            .map(|name| TopologyNode {
                name: name.to_owned(),
                zone: "a".to_owned(),
            })
            .into(),
        ..Topology::default()
    }
}

#[test]
fn gateway_resolves_by_name_and_zone() {
    let gateway = |name: &str| pick(&Target::Gateway(name.to_owned()), 3, &Observations::new());
    assert_eq!(gateway("gw-a-2"), Ok(vec!["gw-a-2".to_owned()]));
    let error = gateway("gw-b-1").unwrap_err();
    assert!(
        error.is_static() && error.to_string().contains("gw-a-1, gw-a-2"),
        "{error}"
    );
    let all = pick(&Target::All, 3, &Observations::new()).unwrap();
    assert!(all.iter().all(|name| name.starts_with('n')), "{all:?}");
    let gateways_for = |target: Target| gateways_of(&target, &topology(3));
    assert_eq!(gateways_for(Target::Zone("a".to_owned())), ["gw-a-1", "gw-a-2"]);
    assert!(gateways_for(Target::Zone("b".to_owned())).is_empty() && gateways_for(Target::All).is_empty());
}

/// Returns observations in which `leads[i]` gives the leader and term of shard i.
fn observations(leads: &[(&str, u64)]) -> Observations {
    let mut observations = Observations::new();
    for (shard, (node, term)) in (0..).zip(leads) {
        observations
            .entry((*node).to_owned())
            .or_default()
            .groups
            .push(GroupStatus {
                group: group_of(shard),
                leader: true,
                term: *term,
                ..GroupStatus::default()
            });
    }
    observations
}

fn pick(target: &Target, nodes: usize, observations: &Observations) -> Result<Vec<NodeName>, TargetError> {
    resolve(
        target,
        &topology(nodes),
        observations,
        &mut RngStreams::new(1).stream("t"),
    )
}

#[test]
fn leaders_come_from_observations() {
    let observations = observations(&[("n2", 4), ("n3", 4), ("n3", 4)]);
    assert_eq!(pick(&Target::Leader, 3, &observations).unwrap(), ["n3"]);
    assert_eq!(
        pick(&Target::LeaderOf(ShardRef { shard: 0 }), 3, &observations).unwrap(),
        ["n2"]
    );
    assert_eq!(
        pick(&Target::FollowersOf(ShardRef { shard: 0 }), 3, &observations).unwrap(),
        ["n1", "n3"]
    );
    let follower = pick(&Target::AnyFollower, 3, &observations).unwrap();
    assert!(follower == ["n1"] || follower == ["n2"]);
}

#[test]
fn stale_leader_loses_to_higher_term() {
    let mut observations = observations(&[("n1", 4)]);
    observations.extend(self::observations(&[("n2", 5)]));
    assert_eq!(pick(&Target::Leader, 3, &observations).unwrap(), ["n2"]);
}

#[test]
fn minority_and_majority_include_leader() {
    let observations = observations(&[("n4", 1), ("n4", 1), ("n4", 1)]);
    for (nodes, minority, majority) in [(4, 1, 3), (5, 2, 3), (7, 3, 4)] {
        let small = pick(&Target::Minority, nodes, &observations).unwrap();
        let large = pick(&Target::Majority, nodes, &observations).unwrap();
        assert_eq!((small.len(), large.len()), (minority, majority));
        assert!(small.contains(&"n4".to_owned()) && large.contains(&"n4".to_owned()));
    }
}

#[test]
fn missing_leader_is_not_a_static_error() {
    let none = Observations::new();
    assert!(!pick(&Target::Leader, 3, &none).unwrap_err().is_static());
    assert_eq!(pick(&Target::Majority, 3, &none).unwrap().len(), 2);
}

#[test]
fn invalid_targets_are_named_in_error() {
    let none = Observations::new();
    for (target, expected) in [
        (Target::Node("n9".into()), "n9"),
        (Target::Zone("mars".into()), "mars"),
        (Target::LeaderOf(ShardRef { shard: 77 }), "77"),
        (Target::Random(0), "random: 0"),
        (Target::Random(4), "random: 4"),
        (Target::Nodes(vec![]), "nodes"),
    ] {
        let error = pick(&target, 3, &none).unwrap_err();
        assert!(error.is_static() && error.to_string().contains(expected), "{error}");
    }
    assert!(check(&Target::Minority, &topology(2)).is_err());
}

#[test]
fn random_is_seeded_and_distinct() {
    let none = Observations::new();
    let one = pick(&Target::Random(3), 5, &none).unwrap();
    assert_eq!(one, pick(&Target::Random(3), 5, &none).unwrap());
    assert_eq!(one.iter().collect::<BTreeSet<_>>().len(), 3);
    assert_eq!(pick(&Target::Zone("b".into()), 5, &none).unwrap(), ["n2", "n4"]);
}

#[test]
fn every_documented_target_parses_and_is_listed_once() {
    let mut names = BTreeSet::new();
    for info in ALL {
        let target: Target = serde_saphyr::from_str(info.example).unwrap();
        let json = serde_json::to_value(&target).unwrap();
        let name = json.as_str().map_or_else(
            || json.as_object().unwrap().keys().next().unwrap().clone(),
            str::to_owned,
        );
        assert_eq!(name, info.name);
        assert_eq!(needs_observation(&target), info.needs_observation, "{name}");
        assert!(names.insert(info.name));
    }
    assert_eq!(names.len(), 14);
}

#[test]
fn role_is_used_if_the_system_reports_one_and_otherwise_any_node() {
    for leader in ["n1", "n2", "n3"] {
        let observations = observations(&[(leader, 4)]);
        assert_eq!(pick(&Target::LeaderOrRandom, 3, &observations).unwrap(), [leader]);
        assert_ne!(pick(&Target::FollowerOrRandom, 3, &observations).unwrap(), [leader]);
    }
    assert_eq!(pick(&Target::LeaderOrRandom, 1, &Observations::new()).unwrap(), ["n1"]);
    assert_eq!(
        pick(&Target::FollowerOrRandom, 3, &Observations::new()).unwrap().len(),
        1
    );
}
