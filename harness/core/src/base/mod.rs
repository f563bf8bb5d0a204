//! Shared primitives: the run clock, seeded randomness, durations, rates and expressions.
//!
//! This module does not depend on scenarios, systems or faults.

mod class;
mod clock;
mod duration;
mod exit;
pub mod expr;
mod id_set;
mod lock;
pub mod log_text;
mod lookup;
mod metrics;
mod name;
mod priority;
mod rate;
mod rate_limit;
mod reorder;
mod rng;
mod settings;
mod sort;
pub mod stats;
mod stop_signal;
mod suggest;
mod sync_time;
mod task;
mod template;
mod text_value;
pub mod virtual_time;

#[doc(hidden)]
pub use crate::text_value;
pub use class::{Class, ClassInfo, Trigger, UnknownClass};
pub use clock::{Nanos, RunClock, millis};
pub use duration::{DURATION_MAX, HumanDuration, format_outage_offset};
pub use exit::Exit;
pub use expr::Expr;
pub use id_set::IdSet;
pub use lock::lock;
pub use lookup::{LookupMap, LookupSet};
pub use name::{Name, UnknownName, names_schema};
pub use priority::{lower_priority, set_realtime_priority};
pub use rate::{RATE_MAX, RATE_MIN, Rate};
pub use rate_limit::RateLimit;
pub use reorder::Reorder;
pub use rng::RngStreams;
pub use settings::{SettingsError, parse_settings};
pub use sort::sort_nearly_sorted;
pub use stop_signal::{REPEATED_SIGNAL_WINDOW, StopSignal};
pub use suggest::{closest, did_you_mean};
pub use sync_time::sync_times;
pub use task::{boxed, panic_message};
pub use template::{Field, Template, TemplateError};
pub use text_value::{InvalidValue, deserialize_text};
