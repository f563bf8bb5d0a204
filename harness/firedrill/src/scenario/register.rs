//! The `register` load.

use firedrill_core::history::Class;
use firedrill_workload::{LoadSpec, ReadMode, RegisterSettings};

use super::{Findings, LoadContext, LoadSettings};

crate::register_load!(
    RegisterSettings,
    Class::Register,
    "command, with a key-value client or driver: reads, writes and compare-and-sets, checked for linearizability."
);

impl LoadSettings for RegisterSettings {
    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
        context.check_range("keys", self.keys, 1, 1000, findings);
        context.check_range("operations_per_key", self.operations_per_key, 10, 1_000_000, findings);
    }

    fn plan(&self, spec: &mut LoadSpec) {
        spec.set_settings(self);
    }

    fn describe(spec: &LoadSpec) -> String {
        let Self {
            keys,
            operations_per_key,
            reads,
        } = spec.settings().unwrap_or_default();
        let reads = if reads == ReadMode::Local {
            "local"
        } else {
            "linearizable"
        };
        format!("{keys} keys at a time for {operations_per_key} operations each, {reads} reads")
    }
}
