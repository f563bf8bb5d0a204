//! Shows the nodes of a live cluster, their roles, the active faults and the throughput.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use firedrill_core::base::Exit;
use firedrill_proto::firedrill::v1::{self as wire, FaultState, ProcessState, Role, run_event::Event};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::{ENDED_EARLY, answer, locator::Connection};
use crate::{
    error::{Ended, fail},
    output::out,
};

/// The number of seconds that the throughput's chart covers.
const CHART_SECONDS: usize = 40;
const BARS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// More nodes are counted, so that the view fits on a screen.
const NODES_MAX: usize = 24;
/// The successes per second are measured over at least this time.
const RATE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct View {
    at_ms: u64,
    nodes: Vec<wire::Node>,
    /// The targets and the start of each active fault.
    faults: BTreeMap<String, (String, u64)>,
    classes: Vec<wire::ClassProgress>,
    /// The time of the latest rate, and the successes of each class until then.
    counted: Option<(u64, BTreeMap<String, u64>)>,
    /// The recent successes per second of each class.
    rates: BTreeMap<String, VecDeque<f64>>,
}

impl View {
    /// Takes an event, and returns a line about it if it should stay on the screen.
    fn on_event(&mut self, event: wire::RunEvent) -> Option<String> {
        self.at_ms = self.at_ms.max(event.at_ms);
        let text = match event.event? {
            Event::Progress(progress) => {
                self.on_progress(progress.classes, event.at_ms);
                return None;
            }
            Event::Fault(fault) => {
                match fault.state() {
                    FaultState::Requested | FaultState::HealRequested => return None,
                    FaultState::Installed | FaultState::Indeterminate => self
                        .faults
                        .insert(fault.id.clone(), (fault.targets.join(" "), event.at_ms)),
                    _ => self.faults.remove(&fault.id),
                };
                crate::watch::fault_line(&fault)
            }
            Event::Violation(it) => format!("{} is violated: {}", it.check, it.counterexample),
            _ => return None,
        };
        Some(format!("{:>7.1} s  {text}", event.at_ms as f64 / 1e3))
    }

    fn on_progress(&mut self, classes: Vec<wire::ClassProgress>, at_ms: u64) {
        self.classes = classes;
        if self
            .counted
            .as_ref()
            .is_some_and(|(since_ms, _)| Duration::from_millis(at_ms - since_ms) < RATE_INTERVAL)
        {
            return;
        }
        let counts = BTreeMap::from_iter(self.classes.iter().map(|it| (it.operation_class.clone(), it.ok)));
        let Some((since_ms, before)) = self.counted.replace((at_ms, counts.clone())) else {
            return;
        };
        for (class, count) in counts {
            let more = count.saturating_sub(before.get(&class).copied().unwrap_or(0));
            let rates = self.rates.entry(class).or_default();
            rates.push_back(more as f64 * 1e3 / (at_ms - since_ms) as f64);
            rates.drain(..rates.len().saturating_sub(CHART_SECONDS));
        }
    }

    fn render(&self, nodes_max: usize) -> String {
        let mut lines = vec![format!("{:<14} {:<8} {:<20} addresses", "node", "state", "role")];
        for node in self.nodes.iter().take(nodes_max) {
            let state = match node.state() {
                ProcessState::Running => "running",
                ProcessState::Frozen => "FROZEN",
                ProcessState::Down => "DOWN",
                ProcessState::Unspecified => "spare",
            };
            let mut addresses =
                Vec::from_iter(node.endpoints.iter().map(|(port, address)| format!("{port} {address}")));
            addresses.sort();
            lines.push(format!(
                "{:<14} {state:<8} {:<20} {}",
                node.name,
                role(node),
                addresses.join(", ")
            ));
        }
        lines
            .extend((self.nodes.len() > nodes_max).then(|| format!("and {} more nodes", self.nodes.len() - nodes_max)));
        lines.push(String::new());
        for class in &self.classes {
            let Some(rates) = self
                .rates
                .get(&class.operation_class)
                .filter(|rates| class.ok > 0 || !rates.is_empty())
            else {
                continue;
            };
            let peak = rates.iter().copied().fold(1.0, f64::max);
            let chart = String::from_iter(rates.iter().map(|rate| BARS[(8.0 * rate / peak).ceil() as usize]));
            let (name, rate) = (&class.operation_class, rates.back().copied().unwrap_or(0.0));
            let p99 = class.p99_ms.map_or_else(|| "–".to_owned(), |ms| format!("{ms:.1} ms"));
            let errors = class.failed + class.unknown + class.shed;
            lines.push(format!(
                "{name:<14} {rate:>6.0}/s  p99 {p99:<10} {errors:>6} errors  {chart}"
            ));
        }
        let faults = self.faults.iter().map(|(id, (targets, since_ms))| {
            format!("fault {id} on {targets}, for {} s", (self.at_ms - since_ms) / 1000)
        });
        lines.extend(faults.chain(self.faults.is_empty().then(|| "no fault is active".to_owned())));
        lines.join("\n")
    }
}

fn role(node: &wire::Node) -> String {
    let led = node.replicas.iter().filter(|it| it.role() == Role::Leader).count();
    match (led, node.replicas.len()) {
        (_, 0) => "–".to_owned(),
        (0, _) => "follower".to_owned(),
        (_, 1) => "leader".to_owned(),
        (led, all) => format!("leader of {led} of {all}"),
    }
}

/// Prints the view once. With `watch`, keeps it up to date until the run ends; without a terminal, that prints only the changes of faults.
pub(super) async fn status(mut connection: Connection, watch: bool) -> Ended {
    let request = wire::WatchRunRequest {
        run: connection.locator.run.clone(),
        after_sequence: 0,
    };
    let mut events = answer(connection.client.watch_run(request).await)?;
    let style = ProgressStyle::with_template("\n{msg}").expect("a valid template");
    let (screen, mut view) = (
        ProgressBar::new_spinner()
            .with_style(style)
            .with_finish(ProgressFinish::AndClear),
        View::default(),
    );
    while let Ok(Some(event)) = events.message().await {
        if matches!(event.event, Some(Event::Ended(_))) {
            return Ok(Exit::Pass);
        }
        let is_progress = matches!(event.event, Some(Event::Progress(_)));
        if let Some(line) = view.on_event(event).filter(|_| watch) {
            screen.suspend(|| out(&format!("{line}\n")));
        }
        // Once the run has ended, it lists no nodes.
        if is_progress && let Ok(listed) = connection.nodes().await {
            view.nodes = listed.into_inner().nodes;
            if watch {
                screen.set_message(view.render(NODES_MAX));
            } else if !view.rates.is_empty() {
                out(&format!("{}\n", view.render(usize::MAX)));
                return Ok(Exit::Pass);
            }
        }
    }
    drop(screen);
    fail(Exit::Internal, ENDED_EARLY)
}
