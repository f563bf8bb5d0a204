//! Progress display for a run: live lines and a bar on a terminal, plain log lines otherwise.

use std::{collections::BTreeMap, fmt::Write as _, io::Write as _};

use firedrill_proto::firedrill::v1::{self as wire, FaultState, NoteKind, OperationChange, Phase, run_event::Event};
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Interval between load status lines without a terminal, in milliseconds of run time.
const PLAIN_INTERVAL_MS: u64 = 5_000;
/// The interval grows so that the steps of a long run take at most this many lines.
const PLAIN_LINES_MAX: u64 = 100;
const BAR: &str = "  {bar:40} {percent:>3} % of the steps, about {eta} left";
/// Returns the display name of a phase.
fn phase_name(phase: Phase) -> String {
    phase.as_str_name().trim_start_matches("PHASE_").to_lowercase()
}

/// Displays a run's events.
pub(crate) struct ProgressDisplay {
    screen: Screen,
    phase: Phase,
    active: BTreeMap<String, String>,
    /// Status of each admin operation in progress, by id.
    operations: BTreeMap<String, String>,
}

enum Screen {
    Live {
        bars: MultiProgress,
        phases: ProgressBar,
        load: ProgressBar,
        /// Shown while the steps run.
        steps: Option<ProgressBar>,
    },
    Plain {
        next_ms: u64,
    },
    Silent,
}

impl ProgressDisplay {
    /// Creates a display on standard error: live if `terminal` is set, otherwise plain lines.
    pub(crate) fn new(terminal: bool) -> Self {
        let screen = if terminal {
            let bars = MultiProgress::with_draw_target(ProgressDrawTarget::stderr_with_hz(8));
            let line = |template: &str| {
                let bar = bars.add(ProgressBar::new_spinner());
                bar.set_style(
                    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner()),
                );
                bar
            };
            let (phases, load) = (line("{spinner:.green} {msg}"), line("  {msg}"));
            phases.enable_steady_tick(std::time::Duration::from_millis(120));
            Screen::Live {
                bars,
                phases,
                load,
                steps: None,
            }
        } else {
            Screen::Plain { next_ms: 0 }
        };
        Self {
            screen,
            ..Self::silent()
        }
    }

    /// Creates a display that prints nothing, for machine-readable formats.
    pub(crate) fn silent() -> Self {
        Self {
            screen: Screen::Silent,
            phase: Phase::Unspecified,
            active: BTreeMap::new(),
            operations: BTreeMap::new(),
        }
    }

    /// Displays the next event.
    pub(crate) fn on_event(&mut self, event: &wire::RunEvent) {
        match &event.event {
            Some(Event::Phase(phase)) => {
                self.phase = phase.phase();
                if !matches!(self.screen, Screen::Live { .. }) {
                    self.log_line(event.at_ms, &format!("phase {}", phase_name(self.phase)));
                }
                self.redraw(event.at_ms);
            }
            Some(Event::Fault(fault)) => {
                match fault.state() {
                    FaultState::Installed | FaultState::Indeterminate => {
                        self.active.insert(fault.id.clone(), fault.targets.join(" "));
                    }
                    FaultState::Healed | FaultState::HealFailed | FaultState::Skipped => {
                        self.active.remove(&fault.id);
                    }
                    _ => {}
                }
                if !matches!(fault.state(), FaultState::Requested | FaultState::HealRequested) {
                    self.log_line(event.at_ms, &fault_line(fault));
                }
                self.redraw(event.at_ms);
            }
            Some(Event::Operation(operation)) => {
                match operation.change() {
                    OperationChange::Ended => drop(self.operations.remove(&operation.id)),
                    _ => drop(
                        self.operations
                            .insert(operation.id.clone(), operation_status(operation)),
                    ),
                }
                // Progress within a phase appears only on the live line; it would flood a log.
                if operation.change() != OperationChange::Advanced {
                    self.log_line(event.at_ms, &operation_line(operation));
                }
                self.redraw(event.at_ms);
            }
            Some(Event::Violation(violation)) => self.log_line(event.at_ms, &violation_line(violation)),
            Some(Event::Progress(progress)) => self.on_progress(event.at_ms, progress),
            // The result does not mention telemetry, so this warning is shown in every format.
            Some(Event::Note(note)) if matches!(self.screen, Screen::Silent) && note.kind() == NoteKind::Telemetry => {
                crate::output::note(&format!("warning: {}", note.text));
            }
            Some(Event::Note(note)) => {
                let mark = if note.kind() == NoteKind::Info { "" } else { "warning: " };
                self.log_line(event.at_ms, &format!("{mark}{}", note.text));
            }
            Some(Event::Ended(_)) => self.close(),
            None => {}
        }
    }

    /// Clears the live lines.
    pub(crate) fn close(&mut self) {
        if let Screen::Live {
            phases, load, steps, ..
        } = &self.screen
        {
            [phases, load]
                .into_iter()
                .chain(steps)
                .for_each(ProgressBar::finish_and_clear);
        }
    }

    fn on_progress(&mut self, at_ms: u64, progress: &wire::Progress) {
        let line = load_line(progress);
        let end_ms = progress.steps_end_ms;
        match &mut self.screen {
            Screen::Live { bars, load, steps, .. } => {
                load.set_message(line);
                if at_ms < end_ms {
                    let style = ProgressStyle::with_template(BAR).unwrap_or_else(|_| ProgressStyle::default_bar());
                    let bar = steps.get_or_insert_with(|| bars.add(ProgressBar::new(end_ms - at_ms).with_style(style)));
                    bar.set_position(bar.length().unwrap_or(0).saturating_sub(end_ms - at_ms));
                } else if let Some(bar) = steps.take() {
                    bar.finish_and_clear();
                }
            }
            Screen::Plain { next_ms } if at_ms >= *next_ms => {
                *next_ms = at_ms + PLAIN_INTERVAL_MS.max(end_ms / PLAIN_LINES_MAX);
                let mut line = format!("{} faults active, {line}", progress.faults_active);
                if at_ms < end_ms {
                    let _ = write!(line, " | steps end at {:.0} s", seconds(end_ms));
                }
                self.log_line(at_ms, &line);
            }
            Screen::Plain { .. } | Screen::Silent => {}
        }
        self.redraw(at_ms);
    }

    fn redraw(&self, at_ms: u64) {
        let Screen::Live { phases, .. } = &self.screen else {
            return;
        };
        let mut line = format!("{:>6.1} s  ", seconds(at_ms));
        // The protocol numbers the phases in their order.
        for phase in (1..).map_while(|number| Phase::try_from(number).ok()) {
            let label = phase_name(phase).replace('_', "-");
            let _ = if phase == self.phase {
                write!(line, "[{label}] ")
            } else {
                write!(line, "{label} ")
            };
        }
        for (id, targets) in &self.active {
            let _ = write!(line, " ⚡{id} {}", truncate(targets));
        }
        for (id, operation_status) in &self.operations {
            let _ = write!(line, " ⇄{id} {operation_status}");
        }
        phases.set_message(line);
    }

    fn log_line(&self, at_ms: u64, text: &str) {
        let line = format!("{:>8.3} s  {text}", seconds(at_ms));
        match &self.screen {
            // A closed standard error must not stop the run.
            Screen::Live { bars, .. } => drop(bars.println(line)),
            Screen::Plain { .. } => drop(writeln!(std::io::stderr(), "{line}")),
            Screen::Silent => {}
        }
    }
}

/// Converts the name of an enum value to plain words.
fn words(name: &str, prefix: &str) -> String {
    name.trim_start_matches(prefix).to_lowercase().replace('_', " ")
}

pub(crate) fn violation_line(violation: &wire::Violation) -> String {
    format!(
        "VIOLATION of {} in {}: {}",
        violation.check, violation.system, violation.counterexample
    )
}

pub(crate) fn fault_line(fault: &wire::FaultChanged) -> String {
    let evidence = if fault.evidence.is_empty() {
        String::new()
    } else {
        format!(": {}", fault.evidence)
    };
    format!(
        "fault {} {} on {}{evidence}",
        fault.id,
        words(fault.state().as_str_name(), "FAULT_STATE_"),
        truncate(&fault.targets.join(" "))
    )
}

/// Formats an operation's phase and progress.
fn operation_status(operation: &wire::OperationChanged) -> String {
    let wire::OperationChanged {
        phase,
        items,
        items_total,
        bytes,
        ..
    } = operation;
    match items_total {
        0 => format!("{phase}, {items} items, {bytes} bytes"),
        total => format!("{phase}, {items} of {total} items, {bytes} bytes"),
    }
}

fn operation_line(operation: &wire::OperationChanged) -> String {
    let text = match operation.text.as_str() {
        "" => String::new(),
        text => format!(": {text}"),
    };
    format!(
        "operation {} {}, in {}{text}",
        operation.id,
        words(operation.change().as_str_name(), "OPERATION_CHANGE_"),
        operation_status(operation)
    )
}

fn load_line(progress: &wire::Progress) -> String {
    let mut line = String::new();
    for class in &progress.classes {
        let _ = match class.success_ratio {
            Some(ratio) => write!(line, "{} {:.1} %", class.operation_class, ratio * 100.0),
            None => write!(line, "{} no traffic", class.operation_class),
        };
        if let Some(p99_ms) = class.p99_ms {
            let _ = write!(line, " p99 {p99_ms:.0} ms");
        }
        let _ = write!(line, " ok {}", class.ok);
        for (count, name) in [
            (class.failed, "failed"),
            (class.unknown, "unknown"),
            (class.shed, "shed"),
        ] {
            if count > 0 {
                let _ = write!(line, " {name} {count}");
            }
        }
        line.push_str(" | ");
    }
    let _ = write!(
        line,
        "backlog {} | sessions {}/{}",
        progress.backlog, progress.sessions_connected, progress.sessions
    );
    line
}

fn truncate(text: &str) -> String {
    const MAX: usize = 60;
    if text.chars().count() <= MAX {
        return text.to_owned();
    }
    text.chars().take(MAX - 1).chain(std::iter::once('…')).collect()
}

#[expect(clippy::cast_precision_loss, reason = "run times in milliseconds are far below 2^52")]
fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_line_shows_failures_and_idle_classes() {
        let class = |class: &str, success_ratio, failed| wire::ClassProgress {
            operation_class: class.to_owned(),
            ok: 10,
            failed,
            unknown: 0,
            shed: 0,
            success_ratio,
            p99_ms: None,
        };
        let progress = wire::Progress {
            steps_end_ms: 0,
            classes: vec![class("send", Some(0.5), 10), class("deliver", None, 0)],
            faults_active: 1,
            backlog: 7,
            sessions_connected: 3,
            sessions: 4,
        };
        let line = load_line(&progress);
        assert_eq!(
            line,
            "send 50.0 % ok 10 failed 10 | deliver no traffic ok 10 | backlog 7 | sessions 3/4"
        );
    }

    #[test]
    fn operation_line_shows_phase_items_and_bytes() {
        let mut operation = wire::OperationChanged {
            id: "1-split_shard".to_owned(),
            change: OperationChange::Entered.into(),
            phase: "copy".to_owned(),
            items: 40,
            bytes: 9000,
            ..wire::OperationChanged::default()
        };
        assert_eq!(
            operation_line(&operation),
            "operation 1-split_shard entered, in copy, 40 items, 9000 bytes"
        );
        (operation.change, operation.text) = (OperationChange::Ended.into(), "completed: reported by n1".to_owned());
        operation.items_total = 40;
        assert_eq!(
            operation_line(&operation),
            "operation 1-split_shard ended, in copy, 40 of 40 items, 9000 bytes: completed: reported by n1"
        );
    }

    #[test]
    fn long_target_list_ends_with_ellipsis() {
        let short = truncate(&"n1->n2 ".repeat(30));
        assert_eq!(short.chars().count(), 60);
        assert!(short.ends_with('…'));
    }
}
