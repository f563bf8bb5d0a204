//! Scenario files: the system under test, the load, the faults and the expectations.
//!
//! ```text
//! bytes -> reader (bounded, strict) -> presets -> model (typed values) -> rules (cross-field validation)
//! ```
//! Every error gives the file, line, column, value and remedy. Whether the machine and the build can run a scenario is
//! checked later, during planning.

mod client_kind;
mod error;
mod files;
mod guarantee;
mod layers;
mod load;
mod load_kind;
mod locate;
mod model;
mod names;
mod paths;
mod portable;
mod preset;
mod profile;
mod reader;
mod rules;
mod schema;
mod step;
mod system;
mod system_kind;
mod units;

pub use client_kind::ClientKind;
pub use error::{Problem, ScenarioError};
pub use files::{PRESETS_DIR, files};
pub use guarantee::GuaranteeEntry;
pub use load::{
    ExpectedStatus, LoadEntry, PutEntry, RampEntry, RateStep, RequestEntry, RetryEntry, Schedule, SendEntry,
};
pub use load_kind::{LoadContext, LoadKind, LoadOutline, LoadSettings};
pub use model::{ProfileEntry, SCALED, Scenario, VERSION};
pub use names::UnknownName;
pub use portable::{OnSystemError, PortableEntry, TimelineEntry};
pub(crate) use preset::preset_file;
pub use preset::{Preset, load_preset};
pub(crate) use reader::options as yaml_limits;
pub(crate) use reader::read_with;
pub use reader::{BYTES_MAX, LoadedScenario, fuzz_load, load, read};
pub use rules::{Context, Driver, Findings};
pub use schema::{schema, schema_text};
pub use step::{Step, When};
pub use system::{
    DiskKind, EffectEntry, FIELDS, KindSpecificField, NODES_MAX, Nodes, OutageEntry, Ready, SystemEntry, TlsEntry,
};
pub use system_kind::{BuildSystem, NodeMain, RegisteredSystem, SystemInfo, SystemKind, SystemSettings};
pub use units::{Name, Size};

pub use firedrill_core::{
    base::{RATE_MAX, Rate},
    plan::{CheckSelection, Confidence, Expect, Incident, Milestone, Scope, Settle, SteadyState, Validity, WhenEvent},
};
