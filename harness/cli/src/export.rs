//! `firedrill export`: sends finished runs to an OpenTelemetry collector.

use std::path::{Path, PathBuf};

use firedrill::telemetry;
use firedrill_core::{base::Exit, history};

use crate::{
    check,
    error::{Ended, OrExit as _},
    output::out,
    runtime,
};

const EXAMPLES: &str = "\
Examples:
  OTEL_EXPORTER_OTLP_ENDPOINT=http://localhost:4317 firedrill export runs/leader-kill/42
  OTEL_EXPORTER_OTLP_ENDPOINT=https://otlp.example.com OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf firedrill export runs

Spans keep their original times and ids. Metrics are sent once, with their final values and the current time. The spans
and metrics of the nodes are not in a run directory, so they are not sent.

Exits with 0 if the collector accepted every request, regardless of the verdicts; 1 if it did not; 2 if a setting or a
run directory is invalid; and 5 if it sent a truncated history.";

/// Arguments of `export`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Run directory, or a directory that contains runs
    dir: PathBuf,
}

pub(crate) fn main(args: &Args) -> Ended {
    let runs = check::find_runs(&args.dir).or_exit(Exit::Usage)?.runs;
    runtime::try_block_on(async {
        let mut exits = Vec::new();
        for run in &runs {
            exits.push(export(run).await?);
        }
        Ok(Exit::worst(exits))
    })
}

async fn export(run: &Path) -> Ended {
    let action = format!("export {}", run.display());
    let recorded = history::read(&run.join(history::FILE_NAME)).or_fail_to(&action, Exit::Usage)?;
    let exit = check::exit_for_truncation(run, recorded.torn.as_deref());
    let trace = history::TraceIds::of(&recorded.header).trace;
    let spans = telemetry::export(recorded).await;
    let is_setup = spans.as_ref().is_err_and(|error| error.is_setup());
    let spans = spans.or_fail_to(action, if is_setup { Exit::Usage } else { Exit::Internal })?;
    out(&format!("{}  trace {trace:032x}  {spans} spans\n", run.display()));
    Ok(exit)
}
