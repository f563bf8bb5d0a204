//! `firedrill new`: creates a commented scenario file from a template.

use std::{io::Write as _, path::PathBuf};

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
  firedrill new --kind command --out drills/db.yaml db-drill
An existing file is never overwritten.";

/// Arguments of `new`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The scenario's name: lower-case letters, digits and dashes; defaults to PRESET-drill
    #[arg(required_unless_present = "system")]
    name: Option<String>,
    /// Start from a built-in system, such as nats
    #[arg(long, value_name = "PRESET", conflicts_with = "kind", value_parser = Preset::named)]
    system: Option<&'static Preset>,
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

const MESSAGING: &str = include_str!("templates/messaging.yaml");
const COMMAND: &str = include_str!("templates/command.yaml");
const PRESET: &str = include_str!("templates/preset.yaml");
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
    let name = args.name.clone().or(default_name).unwrap_or_default();
    name.parse::<Name>().or_exit(Exit::Usage)?;
    let path = args.out.clone().unwrap_or_else(|| format!("{name}.yaml").into());
    let text = match args.system {
        Some(preset) => {
            let promotion = if preset.name == "postgres" { PROMOTION } else { "" };
            let text = PRESET.replace("PROMOTION", promotion);
            text.replace("NAME", &name).replace("PRESET", preset.name)
        }
        None => template(args.kind, &name),
    };
    let written = std::fs::File::create_new(&path).and_then(|mut file| file.write_all(text.as_bytes()));
    let path = path.display();
    written.or_fail_to(format!("write {path}"), Exit::Usage)?;
    out(&format!("wrote {path}\nnext: firedrill plan {path}\n"));
    Ok(Exit::Pass)
}
