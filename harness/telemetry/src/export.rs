//! Feeds a history to the exporters, live or afterwards.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    io,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, SystemTime},
};

use firedrill_analysis::verdict::{Analyzer, RunAnalysis};
use firedrill_core::{
    base::{Nanos, RunClock, lock},
    history::{Event, Header, RecordedHistory, Recorder, Snapshots, Subscription, TraceIds},
};
use firedrill_otlp::{Health, Signal};
use firedrill_report::{
    RenderError,
    trace::{self, Span},
};
use tokio::sync::{mpsc, oneshot};

use crate::{
    collector::{BATCH_MAX, MetricSender, SpanSender},
    endpoint,
    error::{ExportError, FLUSH_TIMEOUT},
    metrics::{ClientState, RunMetrics},
    operations::{OperationTraces, Output},
};

/// How often new events are read. Waking for each event would slow the load generator.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long spans are gathered before they are sent.
const SPAN_INTERVAL: Duration = Duration::from_millis(500);
/// Capacity of the queue of spans to send. Further ones are dropped.
const QUEUE_MAX: usize = 16_384;

/// Derives spans and metrics from events.
struct Signals {
    traces: OperationTraces,
    metrics: RunMetrics,
    output: Output,
    ids: TraceIds,
    /// The spans of the run's own trace that were produced before its end.
    sent_early: BTreeSet<u64>,
}

impl Signals {
    fn new(header: &Header, origin: SystemTime, sender: Option<&MetricSender>) -> Self {
        Self {
            traces: OperationTraces::new(header),
            metrics: RunMetrics::new(header, origin, sender.map(MetricSender::meter)),
            output: Output::default(),
            ids: TraceIds::of(header),
            sent_early: BTreeSet::new(),
        }
    }

    fn on_event(&mut self, event: &Event) {
        self.traces.on_event(event, &mut self.output);
        self.metrics.on_event(event, &self.output.finished);
        self.output.finished.clear();
        if let Event::Violation(violation) = event {
            let span = trace::violation_span(&self.ids, violation);
            self.sent_early.insert(span.context.span);
            self.output.spans.push(span);
        }
    }

    /// Records the results, and returns the rest of the run's own trace.
    fn on_end(&mut self, analysis: Option<&RunAnalysis>) -> Vec<Span> {
        self.metrics.on_end(analysis);
        let mut spans = analysis.map(trace::run_trace).unwrap_or_default();
        spans.retain(|span| !self.sent_early.contains(&span.context.span));
        spans
    }
}

fn origin(header: &Header) -> Result<SystemTime, RenderError> {
    Ok(SystemTime::UNIX_EPOCH + Duration::from_nanos(trace::origin(header)?))
}

fn has_collector() -> bool {
    [Signal::Traces, Signal::Metrics, Signal::Logs]
        .into_iter()
        .any(Signal::is_enabled)
}

/// Sends the traces, log lines and final metrics of a finished run to the collector that the environment names. Returns the number
/// of spans sent.
///
/// # Errors
/// Fails if no collector is configured, a setting is invalid, or a request fails.
pub async fn export(recorded: RecordedHistory) -> Result<usize, ExportError> {
    if !has_collector() {
        return Err(ExportError::NoEndpoint);
    }
    let RecordedHistory { header, events, torn } = recorded;
    let origin = origin(&header)?;
    let (spans, metrics) = (
        SpanSender::from_env(&header, origin)?,
        MetricSender::from_env(&header, false)?,
    );
    let mut signals = Signals::new(&header, origin, metrics.as_ref());
    let mut sent = 0;
    let mut send = async |batch: Vec<Span>| match &spans {
        Some(spans) => {
            sent += batch.len();
            spans.send(batch).await
        }
        None => Ok(()),
    };
    let mut analyzer = Analyzer::live(header);
    for event in &events {
        analyzer.observe(event);
        signals.on_event(event);
        if signals.output.spans.len() >= BATCH_MAX {
            send(std::mem::take(&mut signals.output.spans)).await?;
        }
    }
    signals.metrics.on_snapshot(&analyzer.snapshot(Nanos(u64::MAX)));
    let Ok(analysis) = analyzer.finish(torn.as_deref(), |each| {
        events.iter().for_each(each);
        Ok::<_, Infallible>(())
    });
    let mut last = signals.on_end(Some(&analysis));
    last.append(&mut signals.output.spans);
    send(last).await?;
    Box::pin(crate::logs::send(&analysis, origin)).await?;
    if let Some(metrics) = metrics {
        metrics.finish().await?;
    }
    Ok(sent)
}

/// Exports a run while it is recorded. It has its own thread, and only reads the history.
#[derive(Debug)]
pub struct LiveExport {
    analysis: oneshot::Sender<Option<RunAnalysis>>,
    done: oneshot::Receiver<()>,
    problems: Arc<Problems>,
}

/// What has gone wrong so far. Only the first error is reported.
#[derive(Debug, Default)]
struct Problems {
    first: Mutex<Option<ExportError>>,
    metrics: OnceLock<Health>,
}

impl Problems {
    fn note<T>(&self, result: Result<T, ExportError>) -> Option<T> {
        let keep = |error| {
            lock(&self.first).get_or_insert(error);
        };
        result.map_err(keep).ok()
    }
}

impl LiveExport {
    /// Starts to follow `recorder` and the `snapshots` of its analysis. Returns `None` if the recorder has no header yet, or
    /// there is neither a collector nor a [`MetricsEndpoint`](crate::MetricsEndpoint). Errors are returned by [`LiveExport::finish`].
    pub fn start(
        recorder: &Recorder,
        snapshots: Snapshots,
        clients: impl Fn() -> ClientState + Send + 'static,
    ) -> Option<Self> {
        let header = recorder
            .header()
            .filter(|_| has_collector() || endpoint::is_listening())?
            .clone();
        let (analysis, analyzed) = oneshot::channel();
        let (finished, done) = oneshot::channel();
        let problems = Arc::new(Problems::default());
        let mut follower = Follower {
            events: recorder.subscribe(0),
            snapshots,
            clients: Box::new(clients),
            problems: Arc::clone(&problems),
        };
        let thread = std::thread::Builder::new().name("telemetry".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            if let Some(runtime) = follower.problems.note(runtime.map_err(ExportError::Thread)) {
                runtime.block_on(follower.run(&header, analyzed));
                let _ = finished.send(());
            }
        });
        problems.note(thread.map_err(ExportError::Thread));
        Some(Self {
            analysis,
            done,
            problems,
        })
    }

    /// Sends the rest of the history and the results in `analysis`. Waits at most 1.3 s.
    ///
    /// # Errors
    /// Returns the first error of the whole export.
    pub async fn finish(self, analysis: Option<RunAnalysis>) -> Result<(), ExportError> {
        let _ = self.analysis.send(analysis);
        let flushed = match tokio::time::timeout(FLUSH_TIMEOUT, self.done).await {
            Ok(result) => result.map_err(|_| ExportError::Thread(io::Error::other("it panicked"))),
            Err(_) => Err(ExportError::TimedOut),
        };
        let first = lock(&self.problems.first).take();
        let metrics = self.problems.metrics.get().and_then(Health::first_error);
        let first = first.or(metrics.map(|error| ExportError::Rejected("metrics", error)));
        first.map_or(flushed, Err)
    }
}

/// The thread's side of a [`LiveExport`].
struct Follower {
    events: Subscription,
    snapshots: Snapshots,
    clients: Box<dyn Fn() -> ClientState + Send>,
    problems: Arc<Problems>,
}

impl Follower {
    async fn run(&mut self, header: &Header, analyzed: oneshot::Receiver<Option<RunAnalysis>>) {
        let problems = &Arc::clone(&self.problems);
        let Some(origin) = problems.note(origin(header).map_err(Into::into)) else {
            return;
        };
        // The Prometheus endpoint works even if these fail.
        let spans = problems.note(SpanSender::from_env(header, origin)).flatten();
        let metrics = problems.note(MetricSender::from_env(header, true)).flatten();
        let mut signals = Signals::new(header, origin, metrics.as_ref());
        if let Some(metrics) = &metrics {
            problems.metrics.get_or_init(|| metrics.health());
        }
        endpoint::publish(signals.metrics.series());
        let (queue, queued) = mpsc::channel(QUEUE_MAX);
        let spans = spans.map(Arc::new);
        let sending = spans
            .clone()
            .map(|it| tokio::spawn(send_queued(it, queued, Arc::clone(problems))));
        let analysis = self.follow(&mut signals, queue, analyzed).await;
        let run_trace = signals.on_end(analysis.as_ref());
        // The run's own trace does not wait behind the queue.
        let last_spans = async {
            if let Some((spans, sending)) = spans.zip(sending) {
                problems.note(spans.send(run_trace).await);
                let _ = sending.await;
            }
        };
        let last_metrics = async {
            if let Some(metrics) = metrics {
                problems.note(metrics.finish().await);
            }
        };
        let logs = async {
            if let Some(analysis) = &analysis {
                problems.note(Box::pin(crate::logs::send(analysis, origin)).await);
            }
        };
        let flush = async { tokio::join!(last_spans, last_metrics, logs) };
        // `LiveExport::finish` has stopped waiting by then; this only ends the thread.
        let _ = tokio::time::timeout(FLUSH_TIMEOUT * 10, flush).await;
    }

    /// Processes events until the analysis arrives, and returns it.
    async fn follow(
        &mut self,
        signals: &mut Signals,
        queue: mpsc::Sender<Span>,
        mut analyzed: oneshot::Receiver<Option<RunAnalysis>>,
    ) -> Option<RunAnalysis> {
        let mut dropped = 0;
        loop {
            let analysis = tokio::time::timeout(POLL_INTERVAL, &mut analyzed).await;
            self.events.drain(|event| signals.on_event(event));
            let snapshot = Arc::clone(&self.snapshots.borrow());
            signals.metrics.on_snapshot(&snapshot);
            signals.metrics.on_clients((self.clients)());
            for span in signals.output.spans.drain(..) {
                dropped += u64::from(matches!(queue.try_send(span), Err(mpsc::error::TrySendError::Full(_))));
            }
            if let Ok(analysis) = analysis {
                if dropped > 0 {
                    self.problems.note::<()>(Err(ExportError::Dropped(dropped)));
                }
                return analysis.ok().flatten();
            }
        }
    }
}

/// Sends spans in batches until the queue is closed and empty.
async fn send_queued(sender: Arc<SpanSender>, mut queued: mpsc::Receiver<Span>, problems: Arc<Problems>) {
    let clock = RunClock::start();
    let mut open = true;
    while open {
        let (mut batch, due) = (Vec::new(), clock.now().plus(SPAN_INTERVAL));
        while open && batch.len() < BATCH_MAX {
            tokio::select! {
                biased;
                count = queued.recv_many(&mut batch, BATCH_MAX) => open = count > 0,
                () = clock.sleep_until(due) => break,
            }
        }
        problems.note(sender.send(batch).await);
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::{
        base::Nanos,
        history::{Violation, synthetic::Script},
    };

    use super::*;

    #[test]
    fn violation_is_counted_and_traced_at_once_and_not_again() {
        let script = Script::default();
        let violation = Event::Violation(Violation {
            at: Nanos::from_millis(5000),
            system: "main".to_owned(),
            check: "phantom".to_owned(),
            text: "message 7 was never sent".to_owned(),
        });
        let mut signals = Signals::new(&script.header(), SystemTime::UNIX_EPOCH, None);
        signals.on_event(&violation);
        let span = signals.output.spans.pop().unwrap();
        assert_eq!(span.name, "firedrill.violation phantom");
        let scraped = endpoint::encode(vec![signals.metrics.series()]);
        let counter = scraped.lines().find(|it| it.starts_with("firedrill_violations_total{"));
        let counter = counter.expect(&scraped);
        assert!(counter.contains("firedrill_check=\"phantom\""), "{counter}");
        assert_eq!(counter.rsplit(' ').next().unwrap().parse(), Ok(1.0));

        let analysis = firedrill_analysis::verdict::analyze_events(
            script.header(),
            [script.events(), vec![violation]].concat(),
            None,
        );
        let whole = trace::run_trace(&analysis);
        assert!(whole.contains(&span));
        let rest = signals.on_end(Some(&analysis));
        assert!(!rest.contains(&span) && rest.len() + 1 == whole.len());
    }
}
