//! Starts a user's Compose file as a project of the run, and removes it afterwards.
//!
//! Cleanup selects by the project label, which Compose sets only on what it creates. `compose down` is not used because it
//! removes volumes and networks by name, including those that existed before.

use std::{path::Path, process::Stdio, time::Duration};

use firedrill_core::base::RunClock;
use serde_json::Value;
use tokio::process::Command;

use super::{
    compose_isolation::{entries, overrides},
    guard::{self, Guard},
};
use crate::{
    BackendConfig, BackendError, BoxError,
    docker_api::{
        engine,
        error::{CommandError, Requirement},
    },
    journal::{Journal, JournalAction},
    procfs::MARKER,
};

/// Ways to invoke Compose: standalone, or as a Docker plugin.
const INVOCATIONS: [Invocation; 2] = [("docker-compose", &[]), ("docker", &["compose"])];
/// Timeout for Compose commands that only query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum timeout for `compose up`, which may have to pull or build images.
const UP_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for `compose stop`, after which the containers are removed by force.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Lines from the end of Compose's error output that are reported.
const LINES: usize = 12;

/// A program and its first arguments.
type Invocation = (&'static str, &'static [&'static str]);

/// A running Compose project.
#[derive(Debug)]
pub(super) struct Project {
    name: String,
    file: String,
    /// Path of the generated override file.
    overrides: String,
    compose: Invocation,
    /// The arguments that enable every profile, if a node needs one.
    profiles: Vec<String>,
    clock: RunClock,
    journal: Journal,
    /// The journal sequence number, and the guard that cleans up if this process dies.
    undo: (u64, Guard),
}

/// What a run needs to know about a Compose file.
struct Resolved {
    /// The content of the override file.
    overrides: Value,
    /// Whether Compose starts any service without being told to.
    has_default: bool,
    /// The services that are nodes and have a profile.
    optional: Vec<String>,
    /// The arguments that enable every profile, if there are such services.
    profiles: Vec<String>,
}

impl Project {
    /// Starts the default services of `file` and those of `nodes`. If this fails or the project is dropped, the guard
    /// removes them.
    pub(super) async fn up(
        config: &BackendConfig,
        file: &Path,
        nodes: &[&str],
        use_existing: &[String],
        start_timeout: Duration,
    ) -> Result<Self, BackendError> {
        // A later sweep may run in another working directory.
        let file = std::path::absolute(file).map_err(BackendError::os("find the compose file"))?;
        let compose = find().await?;
        let run = config.journal.run();
        let name = project_name(run, &config.system);
        let resolved = isolate(compose, &name, &file, nodes, use_existing).await?;
        let overrides = config.logs.join("compose.override.json");
        std::fs::create_dir_all(&config.logs)
            .and_then(|()| std::fs::write(&overrides, format!("{:#}\n", resolved.overrides)))
            .map_err(BackendError::os(&format!("write {}", overrides.display())))?;
        let act = JournalAction::Compose {
            project: name.clone(),
            file: file.clone(),
        };
        let seq = guard::journal_action(&config.journal, act).await?;
        let guard = Guard::take_down(&name).map_err(BackendError::os("start the Compose cleanup guard"))?;
        let mut project = Self {
            name,
            file: file.display().to_string(),
            overrides: overrides.display().to_string(),
            compose,
            profiles: Vec::new(),
            clock: config.clock,
            journal: config.journal.clone(),
            undo: (seq, guard),
        };
        let (timeout, began) = (start_timeout.max(UP_TIMEOUT), config.clock.now());
        let mut started = Ok(String::new());
        if resolved.has_default {
            started = project.call(Some(run), &["up", "--detach"], timeout).await;
        }
        project.profiles = resolved.profiles;
        if started.is_ok() && !resolved.optional.is_empty() {
            // Naming the services keeps the others of their profiles from starting.
            let mut args = vec!["up", "--detach", "--no-recreate"];
            args.extend(resolved.optional.iter().map(String::as_str));
            started = project.call(Some(run), &args, timeout).await;
        }
        started.map_err(|why| {
            let (program, file) = (command_line(compose), &project.file);
            if config.clock.now().since(began) >= timeout {
                return BackendError::TimedOut(format!(
                    "{file} did not start within {timeout:?}; pull or build its images first, or raise `start_timeout`"
                ));
            }
            BackendError::Limit(format!(
                "{file} did not start: {why}\ncorrect it until `{program} --file {file} up` succeeds"
            ))
        })?;
        Ok(project)
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the end of a service's log, which is unavailable once the project is removed.
    pub(super) async fn log(&self, service: &str) -> String {
        let args = ["logs", "--no-color", "--tail", "20", service];
        self.call(None, &args, QUERY_TIMEOUT)
            .await
            .unwrap_or_else(|error| error.to_string())
    }

    /// Stops and removes the project. Returns what could not be removed.
    pub(super) async fn down(self) -> Vec<String> {
        // Lets services close data from `use_existing` cleanly. Removal kills any that are still running.
        let _ = self.call(None, &["stop", "--timeout", "5"], STOP_TIMEOUT).await;
        // Services that are not nodes have no log of their own.
        if let Ok(output) = self
            .call(None, &["logs", "--no-color", "--timestamps"], QUERY_TIMEOUT)
            .await
        {
            let _ = std::fs::write(Path::new(&self.overrides).with_file_name("compose.log"), output);
        }
        let left = take_down(&self.name, Path::new(&self.file), self.clock).await;
        if left.is_empty() {
            guard::settle(&self.journal, self.undo).await;
        }
        left
    }

    async fn call(&self, run: Option<&str>, args: &[&str], timeout: Duration) -> Result<String, CommandError> {
        let (name, file, overrides) = (&*self.name, &*self.file, &*self.overrides);
        let project = ["--project-name", name, "--file", file, "--file", overrides];
        let profiles = Vec::from_iter(self.profiles.iter().map(String::as_str));
        call(self.compose, run, &[&project, &*profiles, args].concat(), timeout).await
    }
}

/// Removes a project, which may belong to an earlier run. Returns what could not be removed.
pub(super) async fn take_down(name: &str, file: &Path, clock: RunClock) -> Vec<String> {
    let removed = async {
        let left = engine::remove_labelled(&[engine::project(name)], false, clock).await?;
        engine::remove_tags(name).await.map(|()| left)
    };
    match removed.await {
        Ok(left) => left,
        Err(error) => vec![format!("project {name} of {}: {error}", file.display())],
    }
}

/// Returns what is missing to use `services` of a compose file as nodes, and the remedy. May block briefly.
#[must_use]
pub fn compose_lacks(file: &Path, services: &[&str], use_existing: &[String]) -> Option<String> {
    engine::block_on_thread(|| async {
        isolate(find().await?, "firedrill", file, services, use_existing)
            .await
            .map(drop)
    })
    .err()
    .map(|requirement| requirement.to_string())
}

/// Resolves `file` for `project`, and checks that it has `services`.
/// The error completes the sentence "this needs ...".
async fn isolate(
    compose: Invocation,
    project: &str,
    file: &Path,
    services: &[&str],
    use_existing: &[String],
) -> Result<Resolved, Requirement> {
    let path = file.display().to_string();
    let invalid = |source: BoxError| Requirement::ValidFile {
        path: path.clone(),
        source,
    };
    let base = ["--project-name", project, "--file", &path];
    let query = |args: &[&str]| {
        let args = Vec::from_iter(base.iter().chain(args).map(ToString::to_string));
        async move {
            call(
                compose,
                None,
                &Vec::from_iter(args.iter().map(String::as_str)),
                QUERY_TIMEOUT,
            )
            .await
        }
    };
    let parse = |output: Result<String, CommandError>| -> Result<Value, Requirement> {
        let output = output.map_err(|error| invalid(error.into()))?;
        serde_saphyr::from_str(&output).map_err(|error| invalid(error.into()))
    };
    let mut config = parse(query(&["config"]).await)?;
    let has_default = entries(&config["services"]).next().is_some();
    let mut profiles = Vec::new();
    // Compose 2 omits the services of inactive profiles, and Compose 1 lists them.
    if unknown(&replica_counts(&config), services).is_some() || !optional(&config, services).is_empty() {
        // Versions without profiles reject this option.
        let names = query(&["config", "--profiles"]).await.unwrap_or_default();
        profiles.extend(names.lines().map(|name| format!("--profile={name}")));
        let args = Vec::from_iter(profiles.iter().map(String::as_str).chain(["config"]));
        config = parse(query(&args).await)?;
    }
    if let Some(missing) = unknown(&replica_counts(&config), services) {
        return Err(Requirement::Service { missing, path });
    }
    let mut dir = std::path::absolute(file).map_err(|error| invalid(error.into()))?;
    dir.pop();
    let overrides = overrides(&config, project, &dir, use_existing);
    Ok(Resolved {
        overrides: overrides.map_err(|source| Requirement::Permission { path, source })?,
        has_default,
        optional: optional(&config, services),
        profiles,
    })
}

/// Returns each service of a resolved file with its number of replicas.
fn replica_counts(config: &Value) -> Vec<(&str, u64)> {
    let replicas = |service: &Value| service["deploy"]["replicas"].as_u64().or(service["scale"].as_u64());
    let services = entries(&config["services"]);
    services
        .map(|(name, service)| (name, replicas(service).unwrap_or(1)))
        .collect()
}

/// Returns the services that have a profile and run one of `nodes`.
fn optional(config: &Value, nodes: &[&str]) -> Vec<String> {
    let is_node = |service: &(&str, u64)| nodes.iter().any(|node| unknown(&[*service], &[node]).is_none());
    let listed = replica_counts(config).into_iter().filter(is_node);
    let optional = listed.filter(|(name, _)| config["services"][name]["profiles"].get(0).is_some());
    optional.map(|(name, _)| name.to_owned()).collect()
}

/// Splits a node name such as `store-2` into a service and a replica number.
pub(super) fn replica(node: &str) -> Option<(&str, u64)> {
    let (service, number) = node.rsplit_once('-')?;
    Some((service, number.parse().ok()?))
}

/// Describes the first of `nodes` that is not among the `services`, given their replica counts. Each replica is a node.
/// Node names use dashes in place of underscores.
fn unknown(services: &[(&str, u64)], nodes: &[&str]) -> Option<String> {
    let names = |(service, replicas): &(&str, u64)| match (service.replace('_', "-"), replicas) {
        (service, 1) => vec![service],
        (service, _) => (1..=*replicas.min(&100)).map(|n| format!("{service}-{n}")).collect(),
    };
    let known: Vec<String> = services.iter().flat_map(names).collect();
    let missing = nodes.iter().find(|name| !known.iter().any(|known| known == *name))?;
    Some(format!(
        "the service or replica `{missing}`, but found only {}",
        known.join(", ")
    ))
}

/// Detects how Compose is invoked on this machine.
async fn find() -> Result<Invocation, Requirement> {
    for compose in INVOCATIONS {
        if call(compose, None, &["version"], QUERY_TIMEOUT).await.is_ok() {
            return Ok(compose);
        }
    }
    Err(Requirement::Compose)
}

/// Runs Compose and returns its output, or the end of its error output. If `run` is given, the process carries its
/// marker so that a sweep can kill it.
async fn call(
    compose: Invocation,
    run: Option<&str>,
    args: &[&str],
    timeout: Duration,
) -> Result<String, CommandError> {
    let (program, first) = compose;
    let mut command = Command::new(program);
    command
        .args(first)
        .args(args)
        .envs(run.map(|run| (MARKER, run)))
        // Keep Ctrl-C from reaching Compose. The harness handles it and removes the project.
        .process_group(0)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(timeout, command.output()).await;
    let command = command_line(compose);
    match output {
        Err(_) => Err(CommandError::TimedOut { command, timeout }),
        Ok(Err(source)) => Err(CommandError::Spawn { command, source }),
        Ok(Ok(done)) if done.status.success() => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
        Ok(Ok(done)) => Err(CommandError::Failed {
            stderr: tail(&String::from_utf8_lossy(&done.stderr)),
        }),
    }
}

fn command_line((program, first): Invocation) -> String {
    [&[program][..], first].concat().join(" ")
}

/// Returns the last lines of `text`, where the cause of an error usually is.
fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.trim().lines().collect();
    firedrill_core::base::log_text::printable_lines(&lines[lines.len().saturating_sub(LINES)..].join("\n"))
}

/// Builds a valid project name: lowercase letters, digits, dashes and underscores.
fn project_name(run: &str, system: &str) -> String {
    let name = format!("firedrill-{run}-{system}").to_ascii_lowercase();
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    name.chars().map(|c| if allowed(c) { c } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn project_name_is_valid_for_compose() {
        assert_eq!(project_name("a::Test-7-9", "main"), "firedrill-a__test-7-9-main");
    }

    #[test]
    fn unknown_service_error_lists_known_services() {
        let services = [("web", 2), ("key_value", 1)];
        assert_eq!(unknown(&services, &["web-2", "key-value"]), None);
        for node in ["store", "web", "web-3"] {
            let message = unknown(&services, &[node]).unwrap();
            assert!(
                message.ends_with(&format!("`{node}`, but found only web-1, web-2, key-value")),
                "{message}"
            );
        }
    }

    #[test]
    fn only_listed_services_with_a_profile_are_started_by_name() {
        let config = serde_json::json!({ "services": {
            "web": {},
            "key_value": { "profiles": ["tools"], "scale": 2 },
            "reset": { "profiles": ["tools"] },
        }});
        assert_eq!(optional(&config, &["web", "key-value-2"]), ["key_value"]);
    }

    #[tokio::test]
    async fn call_reports_end_of_stderr_and_times_out() {
        let shell =
            |script: &'static str| async move { call(("sh", &["-c"]), None, &[script], Duration::from_secs(20)).await };
        assert_eq!(shell("echo web").await.unwrap(), "web\n");
        let message = shell("seq 100 >&2; exit 1").await.unwrap_err().to_string();
        assert!(message.starts_with("89\n") && message.ends_with("\n100"), "{message}");
        let late = call(("sleep", &[]), None, &["60"], Duration::from_millis(50)).await;
        assert!(late.unwrap_err().to_string().contains("timed out"));
    }
}
