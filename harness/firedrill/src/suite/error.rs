//! Why a test of a suite fails.

use std::{io, path::PathBuf};

use crate::{controller::RunError, plan::PlanError, scenario::ScenarioError};

/// The environment variable that overrides the number of tries.
pub(super) const TRIES_VARIABLE: &str = "FIREDRILL_TRIES";

#[derive(Debug, thiserror::Error)]
pub(super) enum SuiteError {
    #[error("failed to look for scenarios in {}: {source}", .directory.display())]
    Search { directory: PathBuf, source: io::Error },
    #[error("no scenarios found in {}; add .yaml files there", .0.display())]
    Empty(PathBuf),
    #[error("{TRIES_VARIABLE}={0} is invalid; use an integer of at least 1")]
    Tries(String),
    #[error("{}", .0.render(false))]
    Scenario(#[source] Box<ScenarioError>),
    #[error("{}: {source}", .file.display())]
    Plan { file: PathBuf, source: Box<PlanError> },
    #[error("failed to start a runtime: {0}")]
    Runtime(#[source] io::Error),
    #[error("failed to create the run directory: {0}")]
    RunDir(#[source] io::Error),
    #[error(transparent)]
    Run(#[from] RunError),
    #[error("the run's events ended before the run did")]
    EventsEnded,
    #[error("{report}")]
    NotPassed { report: String },
}
