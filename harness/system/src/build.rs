//! Builds a system from its spec. This is the only place that knows every kind of system.

use std::path::PathBuf;

use crate::{Command, Lifecycle, MessagingSpec, System, SystemError, SystemKind, SystemSpec, scripted::Scripted};

/// Builds the system that `spec` describes, without allocating or starting anything. `seed` is the run's seed.
///
/// # Errors
/// Fails if the spec is invalid or this build does not include that kind of system.
pub fn build(spec: &SystemSpec, seed: u64) -> Result<Box<dyn System>, SystemError> {
    build_with_program(spec, seed, None)
}

/// Like [`build`], but runs the messaging service's nodes with `program`, if given, instead of the current executable.
///
/// # Errors
/// Same as [`build`].
pub fn build_with_program(
    spec: &SystemSpec,
    seed: u64,
    program: Option<PathBuf>,
) -> Result<Box<dyn System>, SystemError> {
    match &spec.kind {
        SystemKind::Messaging(messaging) => build_messaging(&spec.name, messaging, spec.lifecycle, seed, program),
        SystemKind::Command(command) => Ok(Box::new(
            Command::new(&spec.name, command)?.with_lifecycle(spec.lifecycle),
        )),
        SystemKind::Scripted(scripted) => Ok(Box::new(Scripted::new(&spec.name, scripted)?)),
    }
}

#[cfg(feature = "messaging")]
fn build_messaging(
    name: &str,
    spec: &MessagingSpec,
    lifecycle: Lifecycle,
    seed: u64,
    program: Option<PathBuf>,
) -> Result<Box<dyn System>, SystemError> {
    let system = crate::Messaging::new(name, spec, seed)?.with_lifecycle(lifecycle);
    Ok(match program {
        Some(program) => Box::new(system.with_program(program)),
        None => Box::new(system),
    })
}

#[cfg(not(feature = "messaging"))]
fn build_messaging(
    name: &str,
    _spec: &MessagingSpec,
    _lifecycle: Lifecycle,
    _seed: u64,
    _program: Option<PathBuf>,
) -> Result<Box<dyn System>, SystemError> {
    Err(SystemError::Invalid(format!(
        "system {name} is of kind `messaging`, which this build does not include: rebuild with the feature \
         `messaging`"
    )))
}
