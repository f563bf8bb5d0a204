//! The selectors and metrics that expressions can name.

/// The pseudo-class used for metrics of admin operations.
pub const OPERATION: &str = "operation";

/// The `fault` selector value that selects the worst result over all faults.
pub const EVERY_FAULT: &str = "every";

/// The valid selector keys.
pub const SELECTORS: &[&str] = &["zone", "cohort", "system", "fault"];

/// The selector keys that name a group of clients.
pub const GROUP_SELECTORS: [&str; 2] = ["zone", "cohort"];

/// The unit of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A ratio from 0 to 1, written as `99.9%` or `0.999`.
    Ratio,
    /// A duration, stored in milliseconds.
    Millis,
    /// A number without a unit.
    Count,
}

/// The scenario sections in which a metric can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Measured over a sliding window (`steady_state.require`) or the whole run (`expect.slo`).
    Service,
    /// Measured for a fault (`expect.recovery`).
    Recovery,
    /// Measured for an admin operation (`expect.operations`).
    Operation,
}

/// The definition of a metric that an expression can name.
#[derive(Debug, PartialEq, Eq)]
pub struct MetricDef {
    /// The name used in expressions.
    pub name: &'static str,
    /// The unit of its value.
    pub unit: Unit,
    /// Where it can be used.
    pub scope: Scope,
    /// A one-sentence description.
    pub description: &'static str,
}

const fn metric(name: &'static str, unit: Unit, scope: Scope, description: &'static str) -> MetricDef {
    MetricDef {
        name,
        unit,
        scope,
        description,
    }
}

impl MetricDef {
    /// Returns whether the metric has a value for each group of clients, as opposed to one for the whole system.
    #[must_use]
    pub fn is_per_group(&self) -> bool {
        self.scope != Scope::Operation
            && !matches!(
                self.name,
                "detect" | "failover" | "replica_catch_up" | "all_clear" | "lost"
            )
    }
}

/// All metrics.
pub const METRICS: &[MetricDef] = &[
    metric(
        "success",
        Unit::Ratio,
        Scope::Service,
        "fraction of completed operations that succeeded",
    ),
    metric(
        "lost",
        Unit::Count,
        Scope::Service,
        "for `deliver`, the number of deliveries that never arrived; for `put` and `send`, of acknowledged writes that are gone",
    ),
    metric(
        "disconnects",
        Unit::Count,
        Scope::Service,
        "for `send` and `deliver`, the number of times that a session lost its connection, other than by a client fault",
    ),
    metric(
        "p50",
        Unit::Millis,
        Scope::Service,
        "median latency, measured from the scheduled send time",
    ),
    metric(
        "p90",
        Unit::Millis,
        Scope::Service,
        "90th percentile latency, measured from the scheduled send time",
    ),
    metric(
        "p99",
        Unit::Millis,
        Scope::Service,
        "99th percentile latency, measured from the scheduled send time",
    ),
    metric(
        "p999",
        Unit::Millis,
        Scope::Service,
        "99.9th percentile latency, measured from the scheduled send time",
    ),
    metric(
        "users_within_slo",
        Unit::Ratio,
        Scope::Service,
        "fraction of users for whom at least 99.9% of operations succeeded",
    ),
    metric(
        "refused_p99",
        Unit::Millis,
        Scope::Service,
        "99th percentile time from sending a request to its rejection by an overloaded service",
    ),
    metric(
        "time_to_impact",
        Unit::Millis,
        Scope::Recovery,
        "time from the fault taking effect to the first client-visible error or latency above the baseline limit",
    ),
    metric(
        "detect",
        Unit::Millis,
        Scope::Recovery,
        "time from the fault taking effect to the system's first reaction, such as a new term",
    ),
    metric(
        "failover",
        Unit::Millis,
        Scope::Recovery,
        "time from the fault taking effect until a new leader or owner serves, as reported by the system",
    ),
    metric(
        "time_to_first_success",
        Unit::Millis,
        Scope::Recovery,
        "time from the fault taking effect to the first success that depended on the affected shard",
    ),
    metric(
        "time_to_recover",
        Unit::Millis,
        Scope::Recovery,
        "time from the fault taking effect until operations return to the baseline after the last relapse",
    ),
    metric(
        "time_to_first_success_after_heal",
        Unit::Millis,
        Scope::Recovery,
        "time from the heal to the first success that depended on the affected shard",
    ),
    metric(
        "time_to_recover_after_heal",
        Unit::Millis,
        Scope::Recovery,
        "time from the heal until operations return to the baseline after the last relapse",
    ),
    metric(
        "drained",
        Unit::Millis,
        Scope::Recovery,
        "time from the heal until every acknowledged message is delivered to every recipient device",
    ),
    metric(
        "sessions_back",
        Unit::Millis,
        Scope::Recovery,
        "time from the heal until 99% of the previously open sessions have reconnected",
    ),
    metric(
        "replica_catch_up",
        Unit::Millis,
        Scope::Recovery,
        "time from the heal until every replica has caught up",
    ),
    metric(
        "time_to_full_recovery",
        Unit::Millis,
        Scope::Recovery,
        "time from the heal to full recovery: back at the baseline, 99% of sessions connected and the backlog \
         drained",
    ),
    metric(
        "all_clear",
        Unit::Millis,
        Scope::Recovery,
        "time from the heal until the status page reports all clear and keeps doing so",
    ),
    metric(
        "worst_gap",
        Unit::Millis,
        Scope::Recovery,
        "longest time in which a shard, key, session, recipient or node got no success",
    ),
    metric(
        "downtime",
        Unit::Millis,
        Scope::Recovery,
        "total time outside the baseline",
    ),
    metric(
        "relapses",
        Unit::Count,
        Scope::Recovery,
        "number of times the service left the baseline again after recovering",
    ),
    metric(
        "second_dip",
        Unit::Ratio,
        Scope::Recovery,
        "largest fraction of failed or slow operations in any `stable_for` window after the first recovery",
    ),
    metric(
        "goodput",
        Unit::Ratio,
        Scope::Recovery,
        "successes per second between the fault taking effect and its heal, relative to the steady phase",
    ),
    metric(
        "amplification",
        Unit::Count,
        Scope::Recovery,
        "mean attempts per operation scheduled between the fault taking effect and its heal",
    ),
    metric(
        "lost_user_seconds",
        Unit::Count,
        Scope::Recovery,
        "area between the goodput before and during the fault, in user-seconds",
    ),
    metric(
        "cut_over_gap",
        Unit::Millis,
        Scope::Operation,
        "longest interval between two successes on the same shard while its owner changed",
    ),
    metric(
        "cut_over_p99",
        Unit::Millis,
        Scope::Operation,
        "99th percentile latency while the owner changes",
    ),
    metric(
        "copy_extra_p99",
        Unit::Millis,
        Scope::Operation,
        "99th percentile latency while data is copied, minus that of the steady phase",
    ),
    metric(
        "catch_up",
        Unit::Millis,
        Scope::Operation,
        "total time that new replicas took to catch up",
    ),
    metric(
        "reduced_redundancy",
        Unit::Millis,
        Scope::Operation,
        "time during which some shard had fewer up-to-date replicas than before",
    ),
    metric(
        "lasted",
        Unit::Millis,
        Scope::Operation,
        "time from when the operation was first observed to its end",
    ),
    metric(
        "failed",
        Unit::Count,
        Scope::Operation,
        "number of client operations scheduled during the admin operation that did not succeed in any attempt",
    ),
];

/// Looks up a metric by name.
#[must_use]
pub fn metric_named(name: &str) -> Option<&'static MetricDef> {
    METRICS.iter().find(|metric| metric.name == name)
}
