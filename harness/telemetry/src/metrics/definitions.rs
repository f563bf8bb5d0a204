//! The harness's metrics. A test compares them with docs/telemetry.md.

/// How a metric aggregates its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The definition of a metric. Every series also has the run's id and scenario as attributes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Metric {
    /// The OpenTelemetry name.
    pub name: &'static str,
    /// The UCUM unit. Text in braces names what is counted.
    pub unit: &'static str,
    pub(crate) kind: Kind,
    pub(crate) attributes: &'static [&'static str],
    pub(crate) description: &'static str,
}

impl Metric {
    /// Returns the name that the OpenTelemetry collector gives it in Prometheus, without a counter's `_total`.
    pub(crate) fn prometheus_name(&self) -> String {
        let suffix = match self.unit {
            "s" => "_seconds",
            "By" => "_bytes",
            "1" => "_ratio",
            _ => "",
        };
        self.name.replace('.', "_") + suffix
    }
}

macro_rules! metrics {
    ($($id:ident: $kind:ident $name:literal $unit:literal [$($attribute:expr),*] $description:literal;)*) => {
        $(pub(crate) static $id: Metric = Metric {
            name: $name,
            unit: $unit,
            kind: Kind::$kind,
            attributes: &[$($attribute),*],
            description: $description,
        };)*
        /// All metrics of the harness.
        pub static METRICS: &[&Metric] = &[$(&$id),*];
    };
}

const SYSTEM: &str = "firedrill.system";
const CLASS: &str = "firedrill.class";
const OUTCOME: &str = "firedrill.outcome";
const FAULT: &str = "firedrill.fault.id";
const FAULT_KIND: &str = "firedrill.fault.kind";
const TARGETS: &str = "firedrill.fault.targets";
const METRIC: &str = "firedrill.metric";

metrics! {
    OPERATIONS: Counter "firedrill.operations" "{operation}" [SYSTEM, CLASS, OUTCOME]
        "Operations by the outcome of their last attempt, counted when they end.";
    DURATION: Histogram "firedrill.operation.duration" "s" [SYSTEM, CLASS]
        "Time from the scheduled start of a successful operation to its end, including retries.";
    ERRORS: Counter "firedrill.attempt.errors" "{attempt}" [SYSTEM, CLASS, "error.type"]
        "Attempts that did not succeed, including those that a retry made up for.";
    LAG: Histogram "firedrill.generator.lag" "s" [SYSTEM]
        "How late the load generator sent first attempts.";
    BACKLOG: Gauge "firedrill.backlog" "{delivery}" []
        "Deliveries of acknowledged messages that have not arrived.";
    SESSIONS: Gauge "firedrill.sessions" "{session}" ["firedrill.session.state"]
        "Client sessions that are connected or disconnected.";
    PHASE: Gauge "firedrill.run.phase" "{phase}" ["firedrill.phase"]
        "1 for the current phase and 0 for earlier ones.";
    FAULTS: Gauge "firedrill.faults.active" "{fault}" []
        "The number of faults in effect.";
    FAULT_ACTIVE: Gauge "firedrill.fault.active" "{fault}" [SYSTEM, FAULT, FAULT_KIND, TARGETS]
        "1 while the fault, or one of its bursts, is in effect, and 0 afterwards.";
    FAULT_START: Gauge "firedrill.fault.start_time" "s" [SYSTEM, FAULT, FAULT_KIND, TARGETS]
        "The Unix time at which the fault first took effect.";
    VIOLATIONS: Counter "firedrill.violations" "{violation}" [SYSTEM, "firedrill.check"]
        "Checks found violated during the run, each counted once per system. Checks that need the end of the run are not included.";
    MIGRATION_PROGRESS: Gauge "firedrill.migration.progress" "1" [SYSTEM, FAULT]
        "The completed share of a migration, if its total is known, and 1 once it has completed.";
    MIGRATION_DATA: Gauge "firedrill.migration.transferred" "By" [SYSTEM, FAULT]
        "Data that a migration has transferred.";
    RECOVERY: Gauge "firedrill.recovery.duration" "s" [SYSTEM, CLASS, FAULT, METRIC]
        "Final: a recovery time, such as time_to_recover or downtime. The fault id `run` covers the whole run.";
    RECOVERY_BOUND: Gauge "firedrill.recovery.error_bound" "s" [SYSTEM, CLASS, FAULT, METRIC]
        "Final: the error bound of a recovery time.";
    UNFINISHED: Gauge "firedrill.recovery.unfinished" "{metric}" [SYSTEM, CLASS, FAULT, METRIC]
        "Final: 1 if this recovery has no duration, because it never ended or had too few operations, and otherwise 0.";
    WRITES: Gauge "firedrill.writes" "{write}" ["firedrill.write.state"]
        "Final: writes that were acknowledged, and those of them that are lost or unverified. Absent unless the check gave a count.";
    VERDICT: Gauge "firedrill.run.verdict" "{run}" ["firedrill.verdict"]
        "Final: 1, with the verdict pass, fail or unknown.";
    EXIT_CODE: Gauge "firedrill.run.exit_code" "{code}" []
        "Final: the exit code.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documentation_lists_every_metric() {
        let row = |metric: &&Metric| {
            let total = if metric.kind == Kind::Counter { "_total" } else { "" };
            let attributes = metric.attributes.iter().map(|name| format!("`{name}`"));
            format!(
                "| `{}`<br>`{}{total}` | {:?} | {} | {} |\n",
                metric.name,
                metric.prometheus_name(),
                metric.kind,
                Vec::from_iter(attributes).join(", "),
                metric.description
            )
        };
        let table: String = METRICS.iter().map(row).collect();
        let page = include_str!("../../../../docs/telemetry.md");
        assert!(page.contains(&table), "docs/telemetry.md needs this table:\n{table}");
    }
}
