//! Lets an extension tell the analysis how to interpret the history of its system.

use std::sync::LazyLock;

use firedrill_core::{plan::RecordedPlan, registry::merge};

use super::SystemView;

/// Knowledge about a system that the analysis of its history needs. Register it with
/// [`register_history_extension!`](crate::register_history_extension).
pub trait HistoryExtension: Sync {
    /// Returns the extension's unique name.
    fn name(&self) -> &'static str;

    /// Returns whether a fault in system `from` cannot cause an outage of another system `to`. Unless an extension knows
    /// that, the analysis assumes that it can.
    fn is_independent(&self, _plan: &RecordedPlan, _from: &str, _to: &str) -> bool {
        false
    }

    /// Completes the state of a system of any kind, for example with [`SystemView::group_members`]. Called once, after
    /// the last event and before the deliveries are audited.
    fn finish(&self, _system: &mut SystemView) {}
}

/// Registers a [`HistoryExtension`]. The argument must be a constant expression.
#[macro_export]
macro_rules! register_history_extension {
    ($extension:expr) => {
        $crate::inventory::submit! { $crate::window::RegisteredExtension(&$extension) }
    };
}

#[doc(hidden)]
pub struct RegisteredExtension(pub &'static dyn HistoryExtension);

crate::inventory::collect!(RegisteredExtension);

/// Returns the registered extensions in name order.
pub(super) fn all() -> &'static [&'static dyn HistoryExtension] {
    static ALL: LazyLock<Vec<&'static dyn HistoryExtension>> = LazyLock::new(|| {
        let registered = crate::inventory::iter::<RegisteredExtension>.into_iter().map(|it| it.0);
        merge("history extension", [], registered, |it| it.name())
    });
    &ALL
}
