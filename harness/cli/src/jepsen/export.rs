//! Writes a run's operations in the form of `jepsen.independent`: registers as `read`, `write` and `cas`, and logs as
//! sets with `add` and `read`.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_analysis::{
    checks::linearizable::requests,
    window::{CommitStatus, History, HistoryBuilder, Input},
};
use firedrill_core::{
    base::Nanos,
    history::{Event, Header, RegisterCall, RegisterReply},
};

/// The scheduled time and the id of each item, by system.
type WrittenItems = BTreeMap<String, BTreeSet<(Nanos, u64)>>;

struct Operation {
    times: [Nanos; 2],
    function: &'static str,
    /// The type of the completion.
    outcome: &'static str,
    /// Those of the invocation and of the completion.
    values: [String; 2],
}

/// Returns the lines in time order. A run with a `register` load gives only that, since a history has one model.
pub(crate) fn export(header: Header, events: Vec<Event>) -> Vec<String> {
    let mut written = WrittenItems::new();
    let history = &HistoryBuilder::fold(header, events, &mut |_, system, inputs| {
        if let [Input::Attempt { write: Some(it), .. }] = inputs {
            written
                .entry(system.name.clone())
                .or_default()
                .insert((it.intended, it.item));
        }
    });
    let mut operations = registers(history);
    if operations.is_empty() {
        operations = sets(history, &written);
    }
    let mut events = Vec::from_iter(
        operations
            .iter()
            .enumerate()
            .flat_map(|(index, it)| [0, 1].map(|end| (it.times[end], end, index))),
    );
    events.sort_unstable();
    let (mut idle, mut busy, mut unused, mut lines) = (BTreeSet::new(), BTreeMap::new(), 0_u64.., Vec::new());
    for (at, end, index) in events {
        let Operation {
            function,
            outcome,
            values,
            ..
        } = &operations[index];
        let process = busy
            .remove(&index)
            .or_else(|| idle.pop_first())
            .or_else(|| unused.next())
            .unwrap_or_default();
        // A process whose operation may still be running invokes no other.
        if end == 0 {
            busy.insert(index, process);
        } else if *outcome != "info" {
            idle.insert(process);
        }
        lines.push((
            at,
            format!(
                ":type :{}, :process {process}, :f :{function}, :value {}",
                ["invoke", outcome][end],
                values[end]
            ),
        ));
    }
    for fault in &history.faults {
        for (at, function) in [(fault.effective, "start"), (fault.healed, "stop")] {
            lines.extend(at.map(|at| {
                (
                    at,
                    format!(":type :info, :process :nemesis, :f :{function}, :value {:?}", fault.id),
                )
            }));
        }
    }
    lines.sort_by_key(|it| it.0);
    lines
        .iter()
        .enumerate()
        .map(|(index, (at, fields))| format!("{{:index {index}, :time {}, {fields}}}", at.0))
        .collect()
}

fn tuple(system: &str, key: &str, value: impl std::fmt::Display) -> String {
    format!("[{:?} {value}]", format!("{system}/{key}"))
}

fn registers(history: &History) -> Vec<Operation> {
    let all = history
        .systems
        .iter()
        .flat_map(|(name, system)| requests(system).map(move |it| (name, it)));
    Vec::from_iter(all.map(|(system, it)| {
        let (function, argument) = match it.call {
            RegisterCall::Read => ("read", "nil".to_owned()),
            RegisterCall::Write(new) => ("write", new.to_string()),
            RegisterCall::CompareAndSet(old, new) => ("cas", format!("[{old} {new}]")),
        };
        let invoked = tuple(system, it.key, argument);
        let (outcome, completed) = match it.reply {
            Some(RegisterReply::Value(Some(found))) => ("ok", tuple(system, it.key, found)),
            Some(RegisterReply::Mismatch) => ("fail", format!("{invoked}, :mismatch true")),
            Some(_) => ("ok", invoked.clone()),
            None if it.has_failed || it.call == RegisterCall::Read => ("fail", invoked.clone()),
            None => ("info", invoked.clone()),
        };
        Operation {
            times: [it.sent, it.done],
            function,
            outcome,
            values: [invoked, completed],
        }
    }))
}

fn sets(history: &History, written: &WrittenItems) -> Vec<Operation> {
    let mut operations = Vec::new();
    for (name, system) in &history.systems {
        let items = written.get(name).into_iter().flatten();
        operations.extend(
            items
                .filter_map(|(_, id)| system.item(*id))
                .filter(|it| it.outcome != firedrill_core::history::Outcome::Shed)
                .map(|it| Operation {
                    times: [it.sent, it.acked.unwrap_or(it.finished)],
                    function: "add",
                    outcome: match (it.acked, it.commit_status) {
                        (Some(_), _) => "ok",
                        (None, CommitStatus::Failed) => "fail",
                        (None, _) => "info",
                    },
                    values: [it.item; 2].map(|item| tuple(name, it.log, item)),
                }),
        );
        for read in system
            .reads
            .iter()
            .filter(|it| it.complete && it.after.unwrap_or(0) == 0)
        {
            let items = Vec::from_iter(
                read.items()
                    .map(|it| it.item.map_or("nil".to_owned(), |id| id.to_string())),
            );
            let values = ["nil", &format!("[{}]", items.join(" "))].map(|it| tuple(name, &read.log, it));
            operations.push(Operation {
                times: [read.began, read.ended],
                function: "read",
                outcome: "ok",
                values,
            });
        }
    }
    operations
}
