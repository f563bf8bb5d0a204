//! Measures what clients saw: the load's totals, its course over time, and the recovery from each fault.
//!
//! A time is a [`Measurement`] with an error bound, such as `3.04 ± 0.05 s`.

pub mod admin;
mod fold;
mod latency_log;
pub(crate) mod load;
pub mod losses;
mod measurement;
mod quantiles;
pub(crate) mod recent;
pub mod recovery;
pub(crate) mod repeated;
pub mod series;
pub(crate) mod service_levels;

pub(crate) use fold::{Metrics, MetricsFold};
pub use latency_log::LatencyLog;
pub use load::LoadSummary;
pub use measurement::Measurement;
pub use quantiles::Quantiles;
pub use repeated::FaultDistribution;
pub use series::{Bucket, Series};
