//! Lets an extension add its own metrics to the reports.

use std::sync::LazyLock;

use firedrill_core::registry::{inventory, merge};

use crate::window::History;

/// An addition to the analysis of every run. Register it with
/// [`register_report_extension!`](crate::register_report_extension).
pub trait ReportExtension: Sync {
    /// Returns the extension's unique name.
    fn name(&self) -> &'static str;

    /// Returns the metrics to report for this run, if any.
    fn sections(&self, _history: &History) -> Vec<Section> {
        Vec::new()
    }
}

/// Metrics that an extension reports.
#[derive(Clone, Debug)]
pub struct Section {
    /// The key in run.json. It must differ from the keys in `docs/run.schema.json`.
    pub key: &'static str,
    /// The value in run.json.
    pub json: serde_json::Value,
    /// The lines at the end of the terminal summary.
    pub lines: Vec<String>,
}

/// Registers a [`ReportExtension`](crate::verdict::result::ReportExtension). The argument must be a constant expression.
#[macro_export]
macro_rules! register_report_extension {
    ($extension:expr) => {
        $crate::inventory::submit! { $crate::verdict::result::Registered(&$extension) }
    };
}

#[doc(hidden)]
pub struct Registered(pub &'static dyn ReportExtension);

inventory::collect!(Registered);

/// Returns the registered extensions in name order.
fn all() -> &'static [&'static dyn ReportExtension] {
    static ALL: LazyLock<Vec<&'static dyn ReportExtension>> = LazyLock::new(|| {
        let registered = inventory::iter::<Registered>.into_iter().map(|it| it.0);
        merge("report extension", [], registered, |it| it.name())
    });
    &ALL
}

/// Returns the sections of all extensions.
pub(super) fn sections(history: &History) -> impl Iterator<Item = Section> {
    all().iter().flat_map(move |it| it.sections(history))
}
