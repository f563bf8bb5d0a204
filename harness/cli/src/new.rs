//! `firedrill new`: creates a commented scenario file from a template.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
};

use clap::ValueEnum;
use firedrill::scenario::{Name, Preset};
use firedrill_core::base::Exit;

use crate::{
    error::{Ended, OrExit as _},
    output::out,
};

const EXAMPLES: &str = "\
Examples:
  firedrill new my-drill                           writes my-drill.yaml
  firedrill new --system nats                      writes nats-drill.yaml; see `firedrill list presets`
  firedrill new --app patroni shop                 writes shop.yaml, for your application on that preset
  firedrill new --driver python chat               writes chat.yaml and chat_driver.py
  firedrill new --kind command --out drills/db.yaml db-drill
An existing file is never overwritten.";

/// Arguments of `new`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The scenario's name: lower-case letters, digits and dashes; defaults to PRESET-drill, app-on-PRESET or pubsub
    #[arg(required_unless_present_any = ["system", "driver", "app"])]
    name: Option<String>,
    /// Start from a built-in system, such as nats
    #[arg(long, value_name = "PRESET", conflicts_with = "kind", value_parser = Preset::named)]
    system: Option<&'static Preset>,
    /// Start from your own application, which depends on a built-in system such as patroni
    #[arg(long, value_name = "PRESET", conflicts_with_all = ["kind", "system", "driver"], value_parser = Preset::named)]
    app: Option<&'static Preset>,
    /// Also write a driver in this language, beside the scenario
    #[arg(long, value_enum, value_name = "LANGUAGE", conflicts_with_all = ["kind", "system"])]
    driver: Option<Language>,
    /// Kind of system under test
    #[arg(long, value_enum, default_value_t)]
    kind: Kind,
    /// File to write; defaults to NAME.yaml
    #[arg(long)]
    out: Option<PathBuf>,
}

/// The templates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// The bundled messaging service
    #[default]
    Messaging,
    /// An external service, started by a command
    Command,
}

/// The languages with a template for a driver.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Language {
    /// A driver for Redis pub/sub, to adapt to your system
    Python,
}

const MESSAGING: &str = include_str!("templates/messaging.yaml");
const COMMAND: &str = include_str!("templates/command.yaml");
const PRESET: &str = include_str!("templates/preset.yaml");
const APPLICATION: &str = include_str!("templates/application.yaml");
const SESSIONS: &str = include_str!("templates/sessions.yaml");
const PYTHON_DRIVER: &str = include_str!("templates/pubsub_driver.py");
const PYTHON_SCENARIO: &str = include_str!("templates/pubsub_driver.yaml");
/// PostgreSQL does not fail over by itself.
const PROMOTION: &str = "  - { at: 2s, exec: { on: { node: n2 }, command: [sh, promote] } }\n";

/// Returns the template with the scenario name filled in.
pub(crate) fn template(kind: Kind, name: &str) -> String {
    let text = match kind {
        Kind::Messaging => MESSAGING,
        Kind::Command => COMMAND,
    };
    text.replace("NAME", name)
}

pub(crate) fn main(args: &Args) -> Ended {
    let default_name = args.system.map(|preset| format!("{}-drill", preset.name));
    let name = args
        .name
        .clone()
        .or(default_name)
        .or(args.app.map(|preset| format!("app-on-{}", preset.name)));
    let name = name.unwrap_or_else(|| "pubsub".to_owned());
    name.parse::<Name>().or_exit(Exit::Usage)?;
    let path = args.out.clone().unwrap_or_else(|| format!("{name}.yaml").into());
    if let Some(Language::Python) = args.driver {
        return with_python_driver(&name, &path);
    }
    let text = match args.system {
        Some(preset) => {
            let promotion = if preset.name == "postgres" { PROMOTION } else { "" };
            let text = if preset.has_sessions() { SESSIONS } else { PRESET }.replace("PROMOTION", promotion);
            let text = match preset.name {
                // A proxy has no leader, and Patroni needs up to 30 s to replace its own.
                "haproxy" | "pgbouncer" => text
                    .replace("kill: leader", "kill: db.leader")
                    .replace("15s", "45s")
                    .replace("14s", "44s"),
                // It takes few messages per second.
                "synapse" => text
                    .replace("users: 100", "users: 4")
                    .replace("100/s", "6/s")
                    .replace("    probe: 20/s\n", ""),
                _ => text,
            };
            text.replace("NAME", &name).replace("PRESET", preset.name)
        }
        None => match args.app {
            Some(preset) => application(&name, preset)?,
            None => template(args.kind, &name),
        },
    };
    create_all(&[(&path, &text)])?;
    out(&format!("next: firedrill plan {}\n", path.display()));
    Ok(Exit::Pass)
}

fn application(name: &str, preset: &Preset) -> Ended<String> {
    let alone = firedrill::scenario::system_alone(preset.name)
        .or_exit(Exit::Internal)?
        .scenario;
    if alone.systems.is_some() || alone.system.is_none_or(|it| it.command().is_none()) {
        let name = preset.name;
        return crate::error::fail(
            Exit::Usage,
            format!("`{name}` is an application or a proxy itself; name a database or a broker"),
        );
    }
    Ok(APPLICATION.replace("NAME", name).replace("PRESET", preset.name))
}

fn with_python_driver(name: &str, path: &Path) -> Ended {
    // The suffix keeps a scenario named `redis` from shadowing that module.
    let driver = path.with_file_name(format!("{}_driver.py", name.replace('-', "_")));
    // A JSON string is valid YAML, whatever the path contains.
    let quoted = serde_json::Value::from(driver.to_string_lossy()).to_string();
    let scenario = PYTHON_SCENARIO
        .replace("name: pubsub-driver", &format!("name: {name}"))
        .replace("python/examples/pubsub_driver.py", &quoted);
    create_all(&[(path, &scenario), (&driver, PYTHON_DRIVER)])?;
    let (path, driver) = (path.display(), driver.display());
    out(&format!(
        "next: install redis-server, and the Python packages redis and firedrill-chaos (see docs/install.md)
      firedrill driver test -- python3 {driver}
      firedrill run {path}
then: replace the calls in {driver} and the `command` in {path} with those of your system
"
    ));
    Ok(Exit::Pass)
}

/// Creates all of the files or none, and overwrites nothing.
fn create_all(files: &[(&Path, &str)]) -> Ended {
    let mut created = Vec::new();
    for &(path, text) in files {
        let written = std::fs::File::create_new(path).and_then(|mut file| {
            created.push(path);
            file.write_all(text.as_bytes())
        });
        if written.is_err() {
            for path in &created {
                // The first error is the one to report.
                let _ = std::fs::remove_file(path);
            }
        }
        written.or_fail_to(format!("write {}", path.display()), Exit::Usage)?;
    }
    for path in created {
        out(&format!("wrote {}\n", path.display()));
    }
    Ok(Exit::Pass)
}
