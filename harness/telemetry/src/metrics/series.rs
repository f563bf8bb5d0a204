//! Stores the series of one run, both in the OpenTelemetry SDK and for the Prometheus endpoint.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, OnceLock, atomic::AtomicU64},
    time::{Duration, SystemTime},
};

use firedrill_core::{
    base::{RunClock, lock},
    history::TraceContext,
};
use opentelemetry::{
    KeyValue,
    metrics::{self as otel, Meter},
};
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder},
    metrics::{counter::Counter, exemplar::HistogramWithExemplars, gauge::Gauge},
};

use super::definitions::{Kind, Metric};

/// Maximum number of series per metric and run, below the SDK's limit of 2,000. Further ones are not recorded.
const SERIES_MAX: usize = 1900;
/// Histogram buckets, in seconds.
const BUCKETS: [f64; 16] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0,
];

#[derive(Debug)]
enum Instruments {
    Counter(Counter, Option<otel::Counter<u64>>),
    Gauge(Gauge<f64, AtomicU64>, Option<otel::Gauge<f64>>),
    Histogram(
        HistogramWithExemplars<[(&'static str, String); 1]>,
        Option<otel::Histogram<f64>>,
    ),
}

/// One metric with one set of attribute values.
#[derive(Debug)]
pub(super) struct Series {
    instruments: Instruments,
    attributes: Vec<KeyValue>,
}

impl Series {
    /// Adds to a counter.
    pub(super) fn add(&self, count: u64) {
        if let Instruments::Counter(scraped, pushed) = &self.instruments {
            scraped.inc_by(count);
            pushed.iter().for_each(|it| it.add(count, &self.attributes));
        }
    }

    /// Sets a gauge.
    pub(super) fn set(&self, value: f64) {
        if let Instruments::Gauge(scraped, pushed) = &self.instruments {
            scraped.set(value);
            pushed.iter().for_each(|it| it.record(value, &self.attributes));
        }
    }

    /// Adds a value to a histogram.
    pub(super) fn observe(&self, value: f64, exemplar: Option<(TraceContext, SystemTime)>) {
        if let Instruments::Histogram(scraped, pushed) = &self.instruments {
            let (trace, at) = exemplar.unzip();
            scraped.observe(value, trace.map(|it| [("trace_id", format!("{:032x}", it.trace))]), at);
            pushed.iter().for_each(|it| it.record(value, &self.attributes));
        }
    }

    fn encode(&self, family: &mut MetricEncoder<'_>) -> fmt::Result {
        let label = |it: &KeyValue| (it.key.as_str().replace('.', "_"), it.value.to_string());
        let labels: Vec<_> = self.attributes.iter().map(label).collect();
        let encoder = family.encode_family(&labels)?;
        match &self.instruments {
            Instruments::Counter(it, _) => it.encode(encoder),
            Instruments::Gauge(it, _) => it.encode(encoder),
            Instruments::Histogram(it, _) => it.encode(encoder),
        }
    }
}

/// The series of one metric, by their attribute values.
type Family = BTreeMap<Vec<String>, Arc<Series>>;

/// The series of one run. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunSeries {
    families: Arc<Mutex<BTreeMap<&'static str, Family>>>,
    /// Starts when the run ends.
    since_end: Arc<OnceLock<RunClock>>,
}

impl RunSeries {
    pub(super) fn end(&self) {
        self.since_end.get_or_init(RunClock::start);
    }

    /// Returns the time since the run ended, or zero until then.
    pub(crate) fn age(&self) -> Duration {
        self.since_end
            .get()
            .map_or(Duration::ZERO, |clock| Duration::from_nanos(clock.now().0))
    }

    /// Writes the run's series of `metric`.
    pub(crate) fn encode(&self, metric: &Metric, family: &mut MetricEncoder<'_>) -> fmt::Result {
        let families = lock(&self.families);
        let mut series = families.get(metric.name).into_iter().flat_map(Family::values);
        series.try_for_each(|it| it.encode(family))
    }
}

/// Creates the series of one run.
#[derive(Debug)]
pub(super) struct Registry {
    pub(super) series: RunSeries,
    /// `None` without an OTLP export of metrics.
    pub(super) meter: Option<Meter>,
    pub(super) run: Vec<KeyValue>,
}

impl Registry {
    /// Returns the series with these values of the metric's attributes, or `None` if the metric has too many.
    pub(super) fn get(&self, metric: &'static Metric, values: &[&str]) -> Option<Arc<Series>> {
        let mut families = lock(&self.series.families);
        let family = families.entry(metric.name).or_default();
        let key: Vec<String> = values.iter().map(|value| (*value).to_owned()).collect();
        if family.len() >= SERIES_MAX {
            return family.get(&key).cloned();
        }
        let series = family.entry(key).or_insert_with_key(|values| {
            let own = metric.attributes.iter().zip(values);
            let own = own.map(|(name, value)| KeyValue::new(*name, value.clone()));
            Arc::new(Series {
                instruments: self.instruments(metric),
                attributes: self.run.iter().cloned().chain(own).collect(),
            })
        });
        Some(Arc::clone(series))
    }

    /// Sets a gauge.
    pub(super) fn set(&self, metric: &'static Metric, values: &[&str], value: f64) {
        if let Some(series) = self.get(metric, values) {
            series.set(value);
        }
    }

    fn instruments(&self, metric: &'static Metric) -> Instruments {
        macro_rules! builder {
            ($meter:ident.$kind:ident) => {
                $meter
                    .$kind(metric.name)
                    .with_unit(metric.unit)
                    .with_description(metric.description)
            };
        }
        let meter = self.meter.as_ref();
        match metric.kind {
            Kind::Counter => Instruments::Counter(Counter::default(), meter.map(|it| builder!(it.u64_counter).build())),
            Kind::Gauge => Instruments::Gauge(Gauge::default(), meter.map(|it| builder!(it.f64_gauge).build())),
            Kind::Histogram => Instruments::Histogram(
                HistogramWithExemplars::new(BUCKETS.into_iter()),
                meter.map(|it| builder!(it.f64_histogram).with_boundaries(BUCKETS.into()).build()),
            ),
        }
    }
}
