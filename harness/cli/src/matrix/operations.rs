//! The admin operations of the matrix, each with its cluster and its interruptible phases.
//!
//! Clusters are small enough for a laptop. Zones are a few milliseconds apart, because without latency a phase that is
//! a single consensus round would end before it could be interrupted.

/// Phases of a replica move, whether alone or as part of a larger operation.
const MOVE: &[&str] = &["add_learner", "catch_up", "enter_joint", "leave_joint"];
const DRAIN: &[&str] = &["hand_over", "add_learner", "catch_up", "enter_joint", "leave_joint"];
const FILL: &[&str] = &["add_learner", "catch_up", "enter_joint", "leave_joint", "move_leaders"];
const LEADERS: &[&str] = &["move_leaders"];
/// Phases of a shard split, without the last two, which are too short to interrupt.
const SPLIT: &[&str] = &["copy", "freeze"];
/// Phases of a healthy rolling restart, without `start`, in which the node to kill is not yet running.
const ROLL: &[&str] = &["stop", "catch_up", "lead", "gate"];
/// Phases of a backup that write data. The final verification only reads.
const BACKUP: &[&str] = &["copying", "following"];
/// Phases of a move to another cluster.
const MOVE_CLUSTER: &[&str] = &["copy", "freeze", "drain", "certify", "stop", "restore", "start", "lead"];
/// The phases of a cluster move in which the harness opens the new cluster.
pub(super) const OPEN_CLUSTER: &[&str] = &["stop", "restore", "start", "lead"];

/// The component that drives an operation once it has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Driver {
    /// The service's placement group.
    Service,
    /// The harness. Source and target are the same node, and the placement group is not involved.
    Harness,
    /// The placement group until the new cluster can be opened, then the harness. The new cluster's nodes are down
    /// until then.
    Both,
}

/// An admin operation in the matrix.
#[derive(Debug)]
pub(super) struct Operation {
    /// Name used in cell names.
    pub(super) name: &'static str,
    /// The step's fault kind and its YAML parameters, without the interrupt.
    pub(super) step: (&'static str, &'static str),
    /// The YAML fields of `system`, without `kind`.
    pub(super) system: &'static str,
    /// Setup steps that give the operation work to do. Each finishes before the next step starts.
    pub(super) setup_steps: &'static [&'static str],
    pub(super) driver: Driver,
    pub(super) phases: &'static [&'static str],
}

/// Four nodes, each in its own zone.
const FOUR_ZONES: &str = "nodes: 4, zones: [a, b, c, d], shards: 4, replicas: 3, latency_between_zones: { a: { b: 3ms, c: 3ms, d: 3ms }, b: { c: 3ms, d: 3ms }, c: { d: 3ms } }";
/// Three nodes in three zones, and an empty spare in the first zone.
const ONE_SPARE: &str = "nodes: 3, spares: 1, zones: [a, b, c], shards: 4, replicas: 3, latency_between_zones: { a: { b: 3ms, c: 3ms }, b: { c: 3ms } }";
/// Three nodes with enough shards for several consecutive leader transfers.
const SIX_SHARDS: &str = "nodes: 3, zones: [a, b, c], shards: 6, replicas: 3, latency_between_zones: { a: { b: 15ms, c: 15ms }, b: { c: 15ms } }";
/// Three nodes, for rolling restarts.
const ROLLING: &str = "nodes: 3, zones: [a, b, c], shards: 3, replicas: 3, latency_between_zones: { a: { b: 3ms, c: 3ms }, b: { c: 3ms } }";
/// Like `ROLLING`, but without finalizing the version, so that a rollback stays possible.
const RELEASE_1: &str = "nodes: 3, zones: [a, b, c], shards: 3, replicas: 3, release: \"1\", finalize: false, latency_between_zones: { a: { b: 3ms, c: 3ms }, b: { c: 3ms } }";
const RELEASE_2: &str = "nodes: 3, zones: [a, b, c], shards: 3, replicas: 3, release: \"2\", finalize: false, latency_between_zones: { a: { b: 3ms, c: 3ms }, b: { c: 3ms } }";
/// Three nodes, and three empty spares for a second cluster.
const TWO_CLUSTERS: &str = "nodes: 3, spares: 3, shards: 2";

/// Parameters of a rolling operation with a short health gate. If the gate fails, the operation rolls back.
macro_rules! gated {
    ($what:literal) => {
        concat!(
            $what,
            "on: { nodes: [n1, n2] }, batch: 50%, gate: { health: { require: [\"send.success >= 90%\"], for: 300ms, timeout: 6s } }, on_failure: rollback"
        )
    };
}

/// The defaults of an operation that the service runs.
const REPLICA_MOVES: Operation = Operation {
    name: "",
    step: ("", ""),
    system: FOUR_ZONES,
    setup_steps: &[],
    driver: Driver::Service,
    phases: MOVE,
};
const ROLLOUT: Operation = Operation {
    system: ROLLING,
    driver: Driver::Harness,
    phases: ROLL,
    ..REPLICA_MOVES
};

/// All operations. Add new ones here.
pub(super) const ALL: &[Operation] = &[
    Operation {
        name: "move-replica",
        step: ("move_replica", "shard: 0, to: all"),
        ..REPLICA_MOVES
    },
    Operation {
        name: "migrate",
        step: ("migrate", "shards: [0, 1], from: { node: n1 }, to: { node: n4 }"),
        system: ONE_SPARE,
        ..REPLICA_MOVES
    },
    Operation {
        name: "split-shard",
        step: ("split_shard", "shard: 0, to: 1, throttle: { bytes_per_second: 65536 }"),
        system: ROLLING,
        // Spread the leaders first: a node that leads both shards cannot be partitioned from itself.
        setup_steps: &["spread_leaders: {}"],
        driver: Driver::Service,
        phases: SPLIT,
    },
    Operation {
        name: "drain-node",
        step: ("drain", "on: { node: n2 }"),
        phases: DRAIN,
        ..REPLICA_MOVES
    },
    Operation {
        name: "drain-zone",
        step: ("drain", "on: { zone: b }"),
        phases: DRAIN,
        ..REPLICA_MOVES
    },
    Operation {
        name: "return-zone",
        step: ("undrain_zone", "zone: d, stages: 2"),
        system: FOUR_ZONES,
        setup_steps: &["drain: { on: { zone: d }, throttle: { moves_max: 4 } }"],
        driver: Driver::Service,
        phases: FILL,
    },
    Operation {
        name: "add-nodes",
        step: ("add_nodes", "nodes: [n4]"),
        system: ONE_SPARE,
        phases: FILL,
        ..REPLICA_MOVES
    },
    Operation {
        name: "remove-nodes",
        step: ("remove_nodes", "nodes: [n4]"),
        system: ONE_SPARE,
        setup_steps: &["migrate: { shards: [0, 1], from: { node: n1 }, to: { node: n4 }, throttle: { moves_max: 2 } }"],
        driver: Driver::Service,
        phases: DRAIN,
    },
    Operation {
        name: "rebalance",
        step: ("rebalance", ""),
        system: FOUR_ZONES,
        setup_steps: &["migrate: { shards: [0], from: { node: n1 }, to: { node: n4 } }"],
        driver: Driver::Service,
        phases: MOVE,
    },
    Operation {
        name: "spread-leaders",
        step: ("spread_leaders", ""),
        system: SIX_SHARDS,
        setup_steps: &["restart: { node: n2 }"],
        driver: Driver::Service,
        phases: LEADERS,
    },
    Operation {
        name: "move-leader",
        step: ("move_leader", "shard: 0, to: any_follower"),
        system: SIX_SHARDS,
        phases: LEADERS,
        ..REPLICA_MOVES
    },
    Operation {
        name: "rolling_restart",
        step: ("rolling_restart", gated!("")),
        ..ROLLOUT
    },
    Operation {
        name: "upgrade",
        step: ("upgrade", gated!("to: \"2\", ")),
        system: RELEASE_1,
        ..ROLLOUT
    },
    Operation {
        name: "rollback",
        step: ("rollback", gated!("to: \"1\", ")),
        system: RELEASE_2,
        ..ROLLOUT
    },
    Operation {
        name: "backup",
        step: ("backup", "throttle: { bytes_per_second: 131072 }, follow: 1s"),
        system: ROLLING,
        setup_steps: &[],
        driver: Driver::Harness,
        phases: BACKUP,
    },
    Operation {
        name: "move-cluster",
        step: (
            "move_cluster",
            "to: { nodes: [n4, n5, n6] }, throttle: { bytes_per_second: 262144 }",
        ),
        system: TWO_CLUSTERS,
        setup_steps: &[],
        driver: Driver::Both,
        phases: MOVE_CLUSTER,
    },
];
