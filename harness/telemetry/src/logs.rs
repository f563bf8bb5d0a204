//! Sends the nodes' log lines as OTLP log records. A line from an outage belongs to the span of its fault, and any other to the run's.

use std::time::{Duration, SystemTime};

use firedrill_analysis::verdict::RunAnalysis;
use firedrill_core::history::{LogLine, TraceContext};
use firedrill_otlp::{Health, Signal};
use opentelemetry::{
    logs::{LogRecord as _, Logger as _, LoggerProvider as _},
    trace::TraceFlags,
};
use opentelemetry_sdk::logs::{LogBatch, LogExporter as _, SdkLoggerProvider};

use crate::{
    collector::{BATCH_MAX, resource, scope},
    error::ExportError,
};

/// Maximum records of one run. Those of outages are sent first.
const RECORDS_MAX: usize = 4096;
/// The line that ends an outage can come this long after it, in milliseconds.
const END_MARGIN_MS: f64 = 500.0;

/// Sends the lines of `analysis`, if the environment enables logs.
///
/// Many collectors take only traces, so a refusal is an error only if the environment asks for logs by name.
pub(crate) async fn send(analysis: &RunAnalysis, origin: SystemTime) -> Result<(), ExportError> {
    let history = &analysis.history;
    let lines = history.systems.values().flat_map(|it| it.clues.all_lines());
    let mut lines = Vec::from_iter(lines.map(|line| (fault_span(analysis, line), line)));
    if lines.is_empty() || !Signal::Logs.is_enabled() {
        return Ok(());
    }
    lines.sort_by_key(|(fault, line)| (fault.is_none(), line.at));
    lines.truncate(RECORDS_MAX);
    let (logger, scope) = (SdkLoggerProvider::builder().build().logger("firedrill"), scope());
    let mut exporter = firedrill_otlp::log_exporter(&Health::default())?;
    exporter.set_resource(&resource(&history.header));
    for lines in lines.chunks(BATCH_MAX) {
        let records = Vec::from_iter(lines.iter().map(|(fault, line)| {
            let (mut record, span) = (
                logger.create_log_record(),
                fault.unwrap_or_else(|| history.trace_ids.span("run")),
            );
            let at = origin + Duration::from_nanos(line.at.0);
            record.set_timestamp(at);
            record.set_observed_timestamp(at);
            record.set_body(line.text.clone().into());
            record.set_trace_context(span.trace.into(), span.span.into(), Some(TraceFlags::SAMPLED));
            record.add_attributes([
                ("firedrill.system", line.system.clone()),
                ("firedrill.node", line.node.clone()),
            ]);
            record.add_attribute("firedrill.log.count", line.count.cast_signed());
            record
        }));
        let batch = Vec::from_iter(records.iter().map(|record| (record, &scope)));
        match exporter.export(LogBatch::new(&batch)).await {
            Ok(()) => {}
            Err(error) if Signal::Logs.is_requested() => return Err(ExportError::Rejected("logs", error.to_string())),
            Err(_) => break,
        }
    }
    Ok(())
}

fn fault_span(analysis: &RunAnalysis, line: &LogLine) -> Option<TraceContext> {
    let mut outages = analysis.outages.iter();
    let outage =
        outages.rfind(|it| (0.0..it.length_ms() + END_MARGIN_MS).contains(&(line.at.as_millis_f64() - it.from_ms)))?;
    Some(analysis.history.trace_ids.fault(&outage.fault))
}
