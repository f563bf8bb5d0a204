//! Finds programs on the host and suggests how to install missing ones.

use std::path::Path;

use firedrill_backend as backend;
use firedrill_backend::disk;

use crate::{
    CommandSpec, SystemKind, SystemSpec,
    clients::Tls,
    executable::{find, find_program, missing_interpreter},
};

/// Install hints for the programs that the bundled scenarios use.
const INSTALL: &[(&str, &str)] = &[
    (
        "etcd",
        "on Debian and Ubuntu `apt-get install etcd-server`, elsewhere from etcd.io",
    ),
    ("etcdctl", "on Debian and Ubuntu `apt-get install etcd-client`"),
    ("redis-server", "on Debian and Ubuntu `apt-get install redis-server`"),
];
/// Shells whose `-c` script is searched for the program that the node executes.
const SHELLS: &[&str] = &["sh", "bash", "dash"];

/// Returns what `spec` needs but the host lacks, with the remedy, or `None` if nothing is missing.
#[must_use]
pub fn missing(spec: &SystemSpec) -> Option<String> {
    let SystemKind::Command(command) = &spec.kind else {
        return None;
    };
    if let Some(Err(error)) = command.tls.as_ref().map(Tls::load) {
        return Some(format!("system `{}`: {error}", spec.name));
    }
    #[cfg(feature = "docker")]
    if let Some(file) = &command.compose {
        let nodes: Vec<&str> = command.nodes.keys().map(String::as_str).collect();
        let reason = firedrill_backend::docker::compose_lacks(Path::new(file), &nodes, &command.use_existing)?;
        return Some(format!("system `{}` needs {reason}", spec.name));
    }
    missing_program(&spec.name, command).or_else(|| {
        command.disk?;
        let reason = disk::available().err()?;
        Some(format!(
            "system `{}` needs emulated disks (volatile_disk), but {reason}",
            spec.name
        ))
    })
}

/// Returns the remedy if the driver of `spec` is not installed or lacks its password. It runs on the host with every
/// backend.
#[must_use]
pub fn missing_driver(spec: &SystemSpec) -> Option<String> {
    let SystemKind::Command(command) = &spec.kind else {
        return None;
    };
    let driver = command.driver.as_ref()?;
    if let Some(Err(problem)) = command.credentials.as_ref().map(|it| it.password()) {
        return Some(format!("system `{}`: {problem}", spec.name));
    }
    let program = driver.first()?;
    if let Some(interpreter) = missing_interpreter(program, false) {
        return Some(format!("the driver of system `{}` needs {interpreter}", spec.name));
    }
    if let Some(script) = driver
        .get(1)
        .filter(|it| it.ends_with(".py") && !std::path::Path::new(it).is_file())
    {
        return Some(format!(
            "the driver of system `{}` needs the file `{script}`, which does not exist; its path is relative to the working directory",
            spec.name
        ));
    }
    let remedy = match program.as_str() {
        "firedrill-driver" => {
            "it comes with firedrill's packages; in its repository, run `cargo install --locked --profile dist --path drivers`"
        }
        "firedrill-driver-mongodb" => "run `firedrill-install ~/servers mongodb`, and add ~/servers/bin to PATH",
        "firedrill-driver-matrix" => "run `firedrill-install ~/servers synapse`, and add ~/servers/bin to PATH",
        "firedrill-driver-valkey-cluster" => {
            "run `firedrill-install ~/servers valkey-cluster`, and add ~/servers/bin to PATH"
        }
        _ => "install it, or give its path",
    };
    let is_missing = find_program(program).is_none();
    is_missing.then(|| {
        format!(
            "system `{}` needs the driver `{program}`, which is not installed; {remedy}",
            spec.name
        )
    })
}

/// Returns why the clocks of the nodes of `spec` cannot be shifted on this host, if that is known before the run.
#[must_use]
pub fn missing_for_clock_faults(spec: &SystemSpec) -> Option<String> {
    let unsupported = || {
        let SystemKind::Command(command) = &spec.kind else {
            return None;
        };
        let command = &command.of_node(command.nodes.keys().next()?, command.first_release());
        let describe = |name: &str| Some(format!("`{name}` {}", backend::clock::unsupported(&find(name)?)?));
        // A script may choose among several programs, so it is refused only if none of them can work.
        let executed: Option<Vec<String>> = exec_targets(command).into_iter().map(describe).collect();
        describe(command.command.first()?).or_else(|| executed?.into_iter().next())
    };
    let reason = unsupported().or_else(|| Some(backend::clock::available().err()?.to_string()))?;
    Some(format!(
        "the clocks of system `{}` cannot be shifted: {reason}",
        spec.name
    ))
}

fn missing_program(system: &str, command: &CommandSpec) -> Option<String> {
    if let Some(interpreter) = command
        .command
        .first()
        .and_then(|it| missing_interpreter(it, command.env.contains_key("PATH")))
    {
        return Some(format!("system `{system}` needs {interpreter}"));
    }
    let program = first_missing_program(command, |program| find_program(program).is_some());
    let mut required = command.requires.iter().map(String::as_str);
    let Some(program) = program else {
        let program = required.find(|program| find(program).is_none())?;
        let how = command
            .install
            .as_ref()
            .map(|how| format!(". The server's own tools come with: {}", how.trim()));
        return Some(format!(
            "system `{system}` needs the program `{program}`, which is not in PATH; install it{}",
            how.unwrap_or_default()
        ));
    };
    let remedy = INSTALL
        .iter()
        .find(|(name, _)| *name == program)
        .map_or("install it, or give its path", |(_, how)| how);
    let install = command.install.as_ref();
    let remedy = install.map_or_else(|| remedy.to_owned(), |how| format!("install it with: {}", how.trim()));
    let containers = backend::ALL
        .iter()
        .find(|it| it.runs_images() && command.image.is_some());
    let or = containers.map_or_else(String::new, |it| {
        format!("; or use `--backend {}`, which runs it from the image", it.name)
    });
    // Debian puts servers there, and leaves it out of an ordinary user's PATH.
    let nearby = find(&format!("/usr/sbin/{program}"))
        .map_or("", |_| "; or use the one in /usr/sbin: `export PATH=$PATH:/usr/sbin`");
    Some(format!(
        "system `{system}` needs the program `{program}`, which is not installed; {remedy}{nearby}{or}"
    ))
}

/// Returns the missing program, if any: the node's own program or, for a shell, the one that its script executes.
fn first_missing_program(command: &CommandSpec, is_installed: impl Fn(&str) -> bool) -> Option<&str> {
    let program = command.command.first()?;
    // A path with placeholders is not known until the run starts.
    if program.contains('{') {
        return None;
    }
    if !is_installed(program) {
        return Some(program);
    }
    // A script may choose among several programs, so one is enough. Anything but a plain name cannot be checked in
    // advance.
    let exec_targets = exec_targets(command);
    let none_installed = exec_targets
        .iter()
        .all(|&program| is_name(program) && !is_installed(program));
    exec_targets.first().copied().filter(|_| none_installed)
}

/// Returns the words that follow `exec` in a node's shell script. Returns nothing if the node sets its own PATH.
fn exec_targets(command: &CommandSpec) -> Vec<&str> {
    let [shell, flag, script, ..] = command.command.as_slice() else {
        return Vec::new();
    };
    let is_shell = SHELLS.iter().any(|name| Path::new(shell).ends_with(name));
    if !is_shell || flag != "-c" || script.contains("PATH=") || command.env.contains_key("PATH") {
        return Vec::new();
    }
    let is_separator = |letter: char| letter.is_whitespace() || ";&|()`'\"".contains(letter);
    let mut targets = Vec::new();
    for line in script.lines() {
        let words = line.split(is_separator).filter(|word| !word.is_empty());
        // Skip comments.
        let mut words = words.take_while(|word| !word.starts_with('#'));
        while words.any(|word| word == "exec") {
            // `unshare` only changes the user of the program that follows its options.
            targets.extend(words.find(|word| *word != "unshare" && !word.starts_with("--")));
        }
    }
    targets
}

/// Returns whether `word` is a plain program name that is looked up in PATH.
fn is_name(word: &str) -> bool {
    let plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.+".contains(letter);
    word.chars().all(plain) && !word.starts_with('-')
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::CommandSpec;

    fn spec(command: &[&str]) -> CommandSpec {
        CommandSpec {
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            ..CommandSpec::default()
        }
    }

    #[test]
    fn missing_program_is_reported_with_remedy() {
        let message = |command: CommandSpec| {
            missing(&SystemSpec {
                depends_on: Vec::new(),
                milestones: Default::default(),
                name: "main".to_owned(),
                kind: SystemKind::Command(command),
                lifecycle: Default::default(),
                project: None,
            })
        };
        let mut absent = spec(&["no-such-program-anywhere"]);
        let text = message(absent.clone()).unwrap();
        assert!(
            text.contains("`no-such-program-anywhere`") && text.ends_with("install it, or give its path"),
            "{text}"
        );
        absent.image = Some("server:local".to_owned());
        let text = message(absent).unwrap();
        assert_eq!(text.contains("`--backend docker`"), cfg!(feature = "docker"), "{text}");
        assert_eq!(message(spec(&["/bin/sh"])), None);
        let script = tempfile::Builder::new()
            .permissions(PermissionsExt::from_mode(0o700))
            .tempfile()
            .unwrap();
        for (line, is_missing) in [
            ("#! /bin/sh -e\n", false),
            ("#!/absent/sh\n", true),
            ("#!/usr/bin/env sh\n", false),
            ("#!/usr/bin/env absent-sh\n", true),
            ("#!/bin/sh\r\n", true),
        ] {
            std::fs::write(&script, line).unwrap();
            let text = message(spec(&[script.path().to_str().unwrap()]));
            assert_eq!(
                text.is_some_and(|it| it.contains("needs the interpreter")),
                is_missing,
                "{line}"
            );
        }
    }

    #[test]
    fn detects_missing_exec_target_in_shell_script() {
        let lacks = |script: &str| {
            let spec = spec(&["/bin/sh", "-c", script]);
            first_missing_program(&spec, |program| ["/bin/sh", "here"].contains(&program)).map(str::to_owned)
        };
        let absent = Some("absent".to_owned());
        for script in [
            "exec absent --port 1",
            "cd /tmp; exec absent;",
            "case {name} in\n  s*) exec absent --sentinel ;;\n  *) exec other ;;\nesac",
            "# This is to exec here.\nexec absent # and not to exec here",
        ] {
            assert_eq!(lacks(script), absent, "{script}");
        }
        for script in [
            "exec here",
            "absent || true",
            "command -v absent && exec absent; exec here",
            "exec \"$SERVER\"",
            "exec {dir}/absent",
            "exec 2>&1; exec absent",
            "PATH=$PATH:/opt/server/bin; exec absent",
        ] {
            assert_eq!(lacks(script), None, "{script}");
        }
        // `-c` introduces a script only for a shell.
        let server = spec(&["here", "-c", "exec absent"]);
        assert_eq!(first_missing_program(&server, |program| program == "here"), None);
    }
}
