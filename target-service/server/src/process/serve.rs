//! The command line of the long-running processes: a node, a gateway, the discovery service or the status page.

use std::{ffi::OsString, process::ExitCode};

use clap::Parser;

use super::{
    args::Args,
    edge::{self, Edge},
    exit::{USAGE, with_args},
    lifecycle::run,
};

/// Help for the admin subcommands, which are dispatched before these arguments are parsed.
pub(super) const ADMIN_HELP: &str = "\
Admin commands, each with its own --help:
  target-service status   show a node's status and the active operations
  target-service backup   back up a running cluster
  target-service restore  restore an initial member from a backup";

/// Runs a node of a replicated messaging service, or one of its edge processes.
#[derive(Debug, Parser)]
#[command(
    name = "target-service",
    version,
    args_conflicts_with_subcommands = true,
    arg_required_else_help = true,
    after_help = ADMIN_HELP
)]
pub(super) struct Command {
    #[command(flatten)]
    pub(super) args: Option<Args>,
    #[command(subcommand)]
    pub(super) edge: Option<Edge>,
}

/// Runs a node, or the edge process that `args` select, until it stops or fails. `args` starts with the program name.
/// Must be called from the main thread, outside any runtime.
pub fn run_from_args<I>(args: I) -> ExitCode
where
    I: IntoIterator,
    I::Item: Into<OsString> + Clone,
{
    with_args(
        args.into_iter().map(Into::into).collect(),
        |command: Command| match command {
            Command { edge: Some(edge), .. } => edge::run(&edge),
            Command { args: Some(args), .. } => run(&args),
            _ => ExitCode::from(USAGE),
        },
    )
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    const TEXT: &str = r#"
node = 1
client_listen = "127.0.0.1:7001"
peer_listen = "127.0.0.1:7101"
data_dir = "data/1"
shards = 2
[peers]
1 = "127.0.0.1:7101"
2 = "127.0.0.1:7102"
"#;

    fn args(dir: &Path, text: &str) -> Args {
        let file = dir.join("node.toml");
        fs::write(&file, text).unwrap();
        let line = ["target-service", "--config", file.to_str().unwrap()];
        Command::try_parse_from(line).unwrap().args.unwrap()
    }

    #[test]
    fn errors_name_the_file_and_the_value() {
        let dir = tempfile::tempdir().unwrap();
        for (text, expected) in [
            ("shards = 2", "node.toml"),
            (&TEXT.replace("shards = 2", "shards = 0"), "shards is 0"),
        ] {
            let error = args(dir.path(), text).node_config().unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("node.toml"), "{error}");
        }
        let mut absent = args(dir.path(), TEXT);
        absent.config = dir.path().join("absent.toml");
        assert!(absent.node_config().unwrap_err().to_string().contains("absent.toml"));
    }
}
