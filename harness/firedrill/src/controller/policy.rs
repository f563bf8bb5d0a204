//! Limits on what the callers of a shared controller may start, and where their runs are written.

use std::path::{Component, Path};

use firedrill_backend::{BackendInfo, NodeKind, Revision};
use firedrill_fault::{FaultSpec, PodStep, ProcedureStep};
use firedrill_system::{CommandSpec, SystemKind, SystemSpec};

use super::{error::RunError, run_dir::RUNS_DIR};

/// What a controller's operator allows. The default allows only systems that are part of this executable.
///
/// An allowed program runs with the caller's arguments, so callers can do whatever that program can.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// Programs that may be the first word of a `command` or a hook, spelled as in the scenario.
    pub programs: Vec<String>,
    /// Container images, spelled as in the scenario. Any command may run in them.
    pub images: Vec<String>,
    /// Running Compose projects. Callers can send load to their containers and inject faults, except into this process's.
    pub projects: Vec<String>,
    /// Allows every program, image, mount, Compose file and existing container.
    pub any: bool,
}

impl Policy {
    /// Checks a scenario before it is parsed. Errors quote a preset file, so naming one could disclose any file.
    pub(super) fn check_text(&self, yaml: &str) -> Result<(), RunError> {
        match crate::scenario::preset_file(yaml).filter(|_| !self.any) {
            None => Ok(()),
            Some(file) => Err(RunError::NotAllowed(format!(
                "the scenario uses the preset file `{file}`, which this controller does not allow; send the system \
                 itself, as `firedrill run --controller` does"
            ))),
        }
    }

    /// Checks a run before planning reads any file that it names. `dir` is its directory, if the caller chose one.
    pub(super) fn check(&self, systems: &[SystemSpec], backend: &str, dir: Option<&Path>) -> Result<(), RunError> {
        if let Some(dir) = dir.filter(|dir| !is_below(dir, Path::new(RUNS_DIR))) {
            return Err(RunError::PathNotAllowed(dir.to_owned()));
        }
        let backend = firedrill_backend::find(backend);
        let uses_images = backend.is_some_and(BackendInfo::runs_images);
        let existing = backend.is_some_and(|it| it.nodes == NodeKind::ExistingContainers);
        for system in systems.iter().filter(|_| !self.any) {
            let of_command = || match &system.kind {
                SystemKind::Command(spec) => {
                    let operations = &spec.operations;
                    let commands: Vec<&[String]> = operations.commands().map(|(_, command)| command).collect();
                    spec.variants(&commands).into_iter().find_map(|mut variant| {
                        variant.env.extend(operations.join_env.clone());
                        self.refusal(&variant, uses_images)
                    })
                }
                _ => None,
            };
            if let Some((what, option)) = self.project_refusal(system, existing).or_else(of_command) {
                return Err(RunError::NotAllowed(format!(
                    "system `{}` uses {what}, which this controller does not allow; its operator can start it with \
                     `firedrill serve {option}`",
                    system.name
                )));
            }
        }
        Ok(())
    }

    /// Checks a planned or injected fault. The program of an `exec` must be allowed even if it runs in an image.
    pub(super) fn check_fault(&self, fault: &FaultSpec) -> Result<(), RunError> {
        for step in fault.procedure().iter().filter(|_| !self.any) {
            let (what, name, note) = match step {
                ProcedureStep::Pod(PodStep::Update(Revision::New(Some(image)))) if !self.images.contains(image) => {
                    ("image", image, "")
                }
                ProcedureStep::Exec(command) => match command.first().filter(|it| !self.programs.contains(it)) {
                    Some(program) => ("program", program, ", which also lets callers run it on the host"),
                    None => continue,
                },
                _ => continue,
            };
            return Err(RunError::NotAllowed(format!(
                "`{}` uses the {what} `{name}`, which this controller does not allow; its operator can start it with \
                 `firedrill serve --allow-{what} {name}`{note}",
                fault.kind()
            )));
        }
        Ok(())
    }

    /// Like [`Self::refusal`], for the existing containers of `system`. `existing` is whether the backend uses any.
    fn project_refusal(&self, system: &SystemSpec, existing: bool) -> Option<(String, String)> {
        let Some(project) = &system.project else {
            let what = "existing containers without naming their `project`";
            return existing.then(|| (what.to_owned(), "--allow-any".to_owned()));
        };
        let refusal = (
            format!("the Compose project `{project}`"),
            format!("--allow-project {project}"),
        );
        (!self.projects.contains(project)).then_some(refusal)
    }

    /// Returns what is not allowed in `spec`, and the option that would allow it.
    fn refusal(&self, spec: &CommandSpec, uses_images: bool) -> Option<(String, String)> {
        let needs_any = |what: String| Some((what, "--allow-any".to_owned()));
        if spec.compose.is_some() || !spec.use_existing.is_empty() {
            return needs_any("`compose` or `use_existing`".to_owned());
        }
        // Even below its own directory, a node could replace the source of a mount with a link.
        if !spec.volumes.is_empty() || spec.tls.as_ref().is_some_and(|tls| tls.ca.is_some()) {
            return needs_any("a host path in `volumes` or `tls.ca`".to_owned());
        }
        // The caller could have any variable of the controller sent to a node.
        if spec.credentials.is_some() {
            return needs_any("`credentials`".to_owned());
        }
        // A driver runs on the host, even if the nodes run in containers.
        let driver = spec.driver.as_ref().and_then(|driver| driver.first());
        if let Some(program) = driver.filter(|program| !self.programs.contains(program)) {
            return Some((format!("the driver `{program}`"), format!("--allow-program {program}")));
        }
        if let Some(image) = spec.image.as_ref().filter(|_| uses_images) {
            let refusal = (format!("the image `{image}`"), format!("--allow-image {image}"));
            return (!self.images.contains(image)).then_some(refusal);
        }
        // These choose which code an allowed name runs.
        if let Some(name) = spec
            .env
            .keys()
            .find(|name| *name == "PATH" || name.starts_with("LD_") || name.contains('='))
        {
            return needs_any(format!("the variable `{name}`"));
        }
        let program = spec.command.first()?;
        let refusal = (format!("the program `{program}`"), format!("--allow-program {program}"));
        (!self.programs.contains(program)).then_some(refusal)
    }
}

/// Returns whether `path`, which need not exist, lies strictly below the existing directory `top`.
fn is_below(path: &Path, top: &Path) -> bool {
    let (Ok(path), Ok(top)) = (std::path::absolute(path), top.canonicalize()) else {
        return false;
    };
    let Some(existing) = path.ancestors().find(|it| it.symlink_metadata().is_ok()) else {
        return false;
    };
    let is_inside = |real: std::path::PathBuf| real.starts_with(&top) && (real != top || existing != path);
    !path.components().any(|it| it == Component::ParentDir) && existing.canonicalize().is_ok_and(is_inside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preset_files_are_not_read_for_restricted_callers() {
        for (yaml, is_allowed) in [
            ("system: { preset: etcd }", true),
            ("system: { preset: /etc/shadow }", false),
            ("systems: { a: { preset: ours.yaml } }", false),
        ] {
            assert_eq!(Policy::default().check_text(yaml).is_ok(), is_allowed, "{yaml}");
        }
    }

    #[test]
    fn only_paths_that_resolve_below_the_directory_are_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().join("runs");
        std::fs::create_dir(&top).unwrap();
        std::os::unix::fs::symlink(dir.path(), top.join("link")).unwrap();
        for (path, expected) in [
            ("runs/new/deeper", true),
            ("runs", false),
            ("runs-2/new", false),
            ("runs/new/../../beside", false),
            ("runs/link/beside", false),
        ] {
            assert_eq!(is_below(&dir.path().join(path), &top), expected, "{path}");
        }
    }

    #[cfg(feature = "docker")]
    #[test]
    fn existing_containers_need_an_allowed_project() {
        let policy = Policy {
            projects: vec!["shop".to_owned()],
            ..Policy::default()
        };
        let refusal = |project: Option<&str>, compose: Option<&str>| {
            let system = SystemSpec {
                depends_on: Vec::new(),
                milestones: Default::default(),
                name: "main".to_owned(),
                kind: SystemKind::Command(CommandSpec {
                    attach: [("web".to_owned(), 80)].into(),
                    compose: compose.map(Into::into),
                    ..CommandSpec::default()
                }),
                lifecycle: firedrill_system::Lifecycle::default(),
                project: project.map(str::to_owned),
            };
            policy.check(&[system], "existing", None).err().map(|it| it.to_string())
        };
        assert_eq!(refusal(Some("shop"), None), None);
        assert!(refusal(Some("bank"), None).unwrap().contains("--allow-project bank"));
        assert!(refusal(None, None).unwrap().contains("--allow-any"));
        assert!(
            refusal(Some("shop"), Some("other.yml"))
                .unwrap()
                .contains("--allow-any")
        );
    }

    #[test]
    fn roles_hooks_releases_and_exec_need_allowed_programs() {
        let policy = Policy {
            programs: vec!["store".to_owned()],
            ..Policy::default()
        };
        let is_allowed = |admin: &str| {
            let system = SystemSpec {
                depends_on: Vec::new(),
                milestones: Default::default(),
                name: "main".to_owned(),
                kind: SystemKind::Command(CommandSpec {
                    nodes: [("n1".to_owned(), String::new())].into(),
                    command: vec!["store".to_owned()],
                    ..serde_saphyr::from_str(admin).unwrap()
                }),
                lifecycle: firedrill_system::Lifecycle::default(),
                project: None,
            };
            policy.check(&[system], "process", None).is_ok()
        };
        assert!(is_allowed("init: [store, format]"));
        for admin in [
            "init: [sh]",
            "setup: [sh]",
            "roles: { a: { nodes: [n1], command: [sh] } }",
            "releases: { a: { program: sh } }",
            "releases: { a: { env: { PATH: . } } }",
            "operations: { after_join: [sh] }",
            "operations: { join_env: { LD_PRELOAD: a.so } }",
        ] {
            assert!(!is_allowed(admin), "{admin}");
        }
        let exec = |program| serde_saphyr::from_str(&format!("exec: {{ on: all, command: [{program}] }}")).unwrap();
        assert!(policy.check_fault(&exec("store")).is_ok() && policy.check_fault(&exec("sh")).is_err());
    }

    #[test]
    fn allowed_program_or_image_does_not_open_the_rest_of_the_host() {
        let policy = Policy {
            programs: vec!["store".to_owned()],
            images: vec!["store:1".to_owned()],
            ..Policy::default()
        };
        let pair = |key: &str, value: &str| [(key.to_owned(), value.to_owned())].into();
        let allowed = CommandSpec {
            command: vec!["store".to_owned()],
            image: Some("store:1".to_owned()),
            ..CommandSpec::default()
        };
        let option = |uses_images, change: &dyn Fn(&mut CommandSpec)| {
            let mut spec = allowed.clone();
            change(&mut spec);
            policy.refusal(&spec, uses_images).map(|it| it.1).unwrap_or_default()
        };
        assert_eq!(option(false, &|_| ()), "");
        assert_eq!(option(true, &|it| it.command = vec!["true".to_owned()]), "");
        // Without containers the image is ignored, and the command runs on the host.
        assert_eq!(
            option(false, &|it| it.command = vec!["true".to_owned()]),
            "--allow-program true"
        );
        assert_eq!(
            option(true, &|it| it.image = Some("store:2".to_owned())),
            "--allow-image store:2"
        );
        assert_eq!(option(false, &|it| it.env = pair("PATH", "/opt")), "--allow-any");
        assert_eq!(
            option(true, &|it| it.volumes = pair("/data", "{dir}/data")),
            "--allow-any"
        );
        assert_eq!(option(true, &|it| it.use_existing.push("db".to_owned())), "--allow-any");
        let account = r#"{ "username": "app", "password_env": "APP_PASSWORD" }"#;
        assert_eq!(
            option(false, &|it| it.credentials = serde_json::from_str(account).unwrap()),
            "--allow-any"
        );
        let tls = firedrill_system::TlsSpec {
            ca: Some("ca.pem".into()),
            server_name: None,
        };
        assert_eq!(option(false, &|it| it.tls = Some(tls.clone())), "--allow-any");
    }
}
