//! Scenario files: the system under test, the load, the faults and the expectations.
//!
//! ```text
//! bytes -> reader (bounded, strict) -> presets -> model (typed values) -> rules (cross-field validation)
//! ```
//! Every error gives the file, line, column, value and remedy. Whether the machine and the build can run a scenario is
//! checked later, during planning.

mod error;
mod fault_model;
mod files;
mod findings;
mod layers;
mod load;
mod load_kind;
mod locate;
mod model;
mod nodes;
mod parser;
mod paths;
mod portable;
mod preset;
mod profile;
mod reader;
mod register;
mod rules;
mod schema;
mod spelling;
mod step;
mod sweep;
mod system;
mod units;
mod untyped;

pub use error::{Problem, ScenarioError};
pub use fault_model::{Extent, FaultModel};
pub use files::{PRESETS_DIR, files};
pub use findings::Findings;
pub use load::{LoadEntry, PutEntry, SendEntry};
pub use load_kind::{LoadContext, LoadKind, LoadOutline, LoadSettings};
pub use model::MAIN;
pub(crate) use model::entry_system;
pub use model::{PortableEntry, ProfileEntry, SCALED, Scenario, TimelineEntry, VERSION};
pub use nodes::{NODES_MAX, Nodes};
pub(crate) use parser::options as yaml_limits;
pub use parser::{BYTES_MAX, LoadedScenario};
pub use portable::{OnSystemError, split_system_to_hit, system_alone};
pub(crate) use preset::preset_file;
pub use preset::{Preset, load_preset};
pub(crate) use reader::read_with;
pub use reader::{fuzz_load, load, read};
pub use rules::{Context, Driver};
pub use schema::{schema, schema_text};
pub use step::{Step, When};
pub use sweep::{Grid, Settings};
pub use system::{
    BuildSystem, NodeMain, RegisteredSystem, SystemEntry, SystemInfo, SystemKind, SystemSettings, Systems,
};
pub use units::Size;
pub use untyped::untyped;

pub use firedrill_core::{
    base::{Name, RATE_MAX, Rate, UnknownName},
    plan::{CheckSelection, Confidence, Expect, Incident, Milestone, Scope, Settle, SteadyState, Validity, WhenEvent},
};
pub use firedrill_system::{ClientKind, CommandSpec, GuaranteeEntry, Ready, TlsSpec};
