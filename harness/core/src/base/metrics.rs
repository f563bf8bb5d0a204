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
    /// Which metric it is.
    pub id: Metric,
    /// The name used in expressions.
    pub name: &'static str,
    /// The unit of its value.
    pub unit: Unit,
    /// Where it can be used.
    pub scope: Scope,
    /// A one-sentence description.
    pub description: &'static str,
}

impl Metric {
    /// Returns the name used in expressions.
    #[must_use]
    pub const fn name(self) -> &'static str {
        METRICS[self as usize].name
    }

    /// Returns whether it is the length of one stage of a recovery.
    #[must_use]
    pub fn is_stage(self) -> bool {
        (Self::DetectionStage..=Self::UnexplainedStage).contains(&self)
    }
}

impl MetricDef {
    /// Returns whether the metric has a value for each group of clients, as opposed to one for the whole system.
    #[must_use]
    pub fn is_per_group(&self) -> bool {
        self.scope != Scope::Operation
            && !matches!(
                self.id,
                Metric::Detect | Metric::Failover | Metric::ReplicaCatchUp | Metric::AllClear | Metric::Lost
            )
            && !self.id.is_stage()
    }
}

/// Defines [`Metric`] and [`METRICS`] from one table.
macro_rules! metrics {
    ($($id:ident $name:literal $unit:ident $scope:ident $description:literal,)*) => {
        /// Identifies a metric in code. Its name is for scenarios and reports. Metrics are ordered as in reports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Metric {
            $(#[doc = $description] $id,)*
        }

        /// All metrics.
        pub const METRICS: &[MetricDef] = &[$(MetricDef {
            id: Metric::$id,
            name: $name,
            unit: Unit::$unit,
            scope: Scope::$scope,
            description: $description,
        },)*];
    };
}

metrics! {
    Success "success" Ratio Service
        "fraction of completed operations that succeeded",
    Lost "lost" Count Service
        "for `deliver`, the number of deliveries that never arrived; for `put` and `send`, of acknowledged writes that are gone",
    Disconnects "disconnects" Count Service
        "for `send` and `deliver`, the number of times that a session lost its connection, other than by a client fault",
    P50 "p50" Millis Service
        "median latency, measured from the scheduled send time",
    P90 "p90" Millis Service
        "90th percentile latency, measured from the scheduled send time",
    P99 "p99" Millis Service
        "99th percentile latency, measured from the scheduled send time",
    P999 "p999" Millis Service
        "99.9th percentile latency, measured from the scheduled send time",
    UsersWithinSlo "users_within_slo" Ratio Service
        "fraction of users for whom at least 99.9% of operations succeeded",
    RefusedP99 "refused_p99" Millis Service
        "99th percentile time from sending a request to its rejection by an overloaded service",
    TimeToImpact "time_to_impact" Millis Recovery
        "time from the fault taking effect to the first client-visible error or latency above the baseline limit",
    Detect "detect" Millis Recovery
        "time from the fault taking effect to the system's first reaction, such as a new term",
    Failover "failover" Millis Recovery
        "time from the fault taking effect until a new leader or owner serves, as reported by the system",
    TimeToFirstSuccess "time_to_first_success" Millis Recovery
        "time from the fault taking effect to the first success that depended on the affected shard",
    TimeToRecover "time_to_recover" Millis Recovery
        "time from the fault taking effect until operations return to the baseline after the last relapse",
    TimeToFirstSuccessAfterHeal "time_to_first_success_after_heal" Millis Recovery
        "time from the heal to the first success that depended on the affected shard",
    TimeToRecoverAfterHeal "time_to_recover_after_heal" Millis Recovery
        "time from the heal until operations return to the baseline after the last relapse",
    Drained "drained" Millis Recovery
        "time from the heal until every acknowledged message is delivered to every recipient device",
    SessionsBack "sessions_back" Millis Recovery
        "time from the heal until 99% of the previously open sessions have reconnected",
    ReplicaCatchUp "replica_catch_up" Millis Recovery
        "time from the heal until every replica has caught up",
    TimeToFullRecovery "time_to_full_recovery" Millis Recovery
        "time from the heal to full recovery: back at the baseline, 99% of sessions connected and the backlog \
         drained",
    AllClear "all_clear" Millis Recovery
        "time from the heal until the status page reports all clear and keeps doing so",
    WorstGap "worst_gap" Millis Recovery
        "longest time in which a shard, key, session, recipient or node got no success",
    Downtime "downtime" Millis Recovery
        "total time outside the baseline",
    Relapses "relapses" Count Recovery
        "number of times the service left the baseline again after recovering",
    SecondDip "second_dip" Ratio Recovery
        "largest fraction of failed or slow operations in any `stable_for` window after the first recovery",
    Goodput "goodput" Ratio Recovery
        "successes per second between the fault taking effect and its heal, relative to the steady phase",
    Amplification "amplification" Count Recovery
        "mean attempts per operation scheduled between the fault taking effect and its heal",
    LostUserSeconds "lost_user_seconds" Count Recovery
        "area between the goodput before and during the fault, in user-seconds",
    DetectionStage "detection_stage" Millis Recovery
        "part of `time_to_recover` until a node noticed the failure",
    ElectionStage "election_stage" Millis Recovery
        "part of `time_to_recover` from the detection until a new leader was ready",
    RestartStage "restart_stage" Millis Recovery
        "part of `time_to_recover` in which a node started again",
    ReconnectStage "reconnect_stage" Millis Recovery
        "part of `time_to_recover` until dependent systems or sessions were connected again",
    BackoffStage "backoff_stage" Millis Recovery
        "part of `time_to_recover` that the timeouts and the back-off of firedrill's own clients caused",
    BacklogStage "backlog_stage" Millis Recovery
        "part of `time_to_recover` in which the system worked off operations that had queued up",
    UnexplainedStage "unexplained_stage" Millis Recovery
        "part of `time_to_recover` for which there is no evidence",
    CutOverGap "cut_over_gap" Millis Operation
        "longest interval between two successes on the same shard while its owner changed",
    CutOverP99 "cut_over_p99" Millis Operation
        "99th percentile latency while the owner changes",
    CopyExtraP99 "copy_extra_p99" Millis Operation
        "99th percentile latency while data is copied, minus that of the steady phase",
    CatchUp "catch_up" Millis Operation
        "total time that new replicas took to catch up",
    ReducedRedundancy "reduced_redundancy" Millis Operation
        "time during which some shard had fewer up-to-date replicas than before",
    Lasted "lasted" Millis Operation
        "time from when the operation was first observed to its end",
    Failed "failed" Count Operation
        "number of client operations scheduled during the admin operation that did not succeed in any attempt",
}

/// Looks up a metric by name.
#[must_use]
pub fn metric_named(name: &str) -> Option<&'static MetricDef> {
    METRICS.iter().find(|metric| metric.name == name)
}
