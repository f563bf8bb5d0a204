//! Journal records. Each is one line: a checksum followed by JSON.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::procfs::ProcessId;

/// A change to the host that must be undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "act", rename_all = "snake_case")]
pub enum JournalAction {
    /// A node's process is about to be started with the run's marker. Undone by killing it.
    Start {
        /// The node.
        node: String,
    },
    /// A node's process was started.
    Started {
        /// The node.
        node: String,
        /// The process.
        process: ProcessId,
    },
    /// A node's disk is about to be mounted under the run id. Undone by unmounting it.
    Mount {
        /// The node.
        node: String,
        /// The mount point.
        at: PathBuf,
    },
    /// A system's containers and networks are about to be created with the run's label. Undone by removing them.
    Containers {
        /// The system.
        system: String,
    },
    /// A compose project is about to be started. Undone by taking it down.
    Compose {
        /// The project name, which labels everything that compose creates.
        project: String,
        /// The compose file.
        file: PathBuf,
    },
    /// An external container is about to be killed, stopped, frozen or limited. Undone by making it run again or
    /// restoring its limits.
    Disturb {
        /// The container's id.
        container: String,
        /// Whether it is being frozen rather than stopped.
        frozen: bool,
        /// The container's start time, as reported by the Docker engine.
        since: Option<String>,
        /// The Docker API update bodies that apply and then restore the limits, or `None` if it is not being limited.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limits: Option<[serde_json::Value; 2]>,
    },
    /// A system's Kubernetes objects are about to be created or cordoned, with the run's label. Undone by removing or
    /// uncordoning them.
    Kubernetes {
        /// The system.
        system: String,
    },
    /// A container's cgroup is about to be frozen. Undone by thawing it.
    Freeze {
        /// The cgroup's directory.
        cgroup: PathBuf,
    },
    /// A pod's incoming traffic is about to be shaped. Undone by removing the queues.
    Shape {
        /// The directory of the pod's cgroup.
        cgroup: PathBuf,
    },
    /// A fault is about to be injected.
    Fault {
        /// The fault's id within the run.
        id: String,
        /// The fault kind.
        kind: String,
        /// Nodes or links.
        targets: Vec<String>,
        /// How it is undone.
        undo: Undo,
    },
    /// Checkpoint of an admin operation, from which another controller can resume it. There is nothing to undo: the
    /// operation ends with the system's processes.
    Operation {
        /// Id of the fault that started the operation.
        id: String,
        /// The controller's saved state.
        note: serde_json::Value,
    },
}

/// How a fault is undone after the run that injected it has died.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Undo {
    /// Kill the run's processes, including frozen ones.
    EndProcesses,
    /// Nothing to do: links live in the harness process and ended with it.
    EndsWithHarness,
}

/// One line of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "record", rename_all = "snake_case")]
pub enum Record {
    /// Written and synced before the action.
    Begin {
        /// Sequence number, starting at 1.
        seq: u64,
        /// The action.
        #[serde(flatten)]
        act: JournalAction,
    },
    /// The action has been undone.
    Done {
        /// Sequence number of the matching `Begin` record.
        seq: u64,
    },
}

impl Record {
    /// Encodes the record as a line, including the newline.
    #[must_use]
    pub fn to_line(&self) -> String {
        let json = serde_json::to_string(self).unwrap_or_default();
        format!("{:016x} {json}\n", xxh3_64(json.as_bytes()))
    }

    /// Decodes a line without its newline. Returns `None` if it is torn or corrupt.
    #[must_use]
    pub fn from_line(line: &str) -> Option<Self> {
        let (sum, json) = line.split_at_checked(16)?;
        let json = json.strip_prefix(' ')?;
        if u64::from_str_radix(sum, 16).ok()? != xxh3_64(json.as_bytes()) {
            return None;
        }
        serde_json::from_str(json).ok()
    }
}
