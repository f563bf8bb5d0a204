//! What the backends share to run a command on a node and to erase a node's data.

use std::{fs, io, time::Duration};

use crate::{BackendConfig, BackendError, NodeSpec, node::Exit, node_log::NodeLog};

/// Lines from the end of a failed command's output that are included in the error.
const ERROR_LINES: usize = 10;

/// A command to run on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExecSpec {
    /// Its name in errors, such as `init`. Its output is appended to the log `NODE.NAME.log`.
    pub name: &'static str,
    /// The node's spec, with the command as its program and arguments.
    pub process: NodeSpec,
    /// The time after which it is killed.
    pub timeout: Duration,
}

impl ExecSpec {
    pub(crate) fn action(&self) -> String {
        let NodeSpec { name, program, .. } = &self.process;
        format!("run `{}` ({}) on {name}", self.name, program.display())
    }

    pub(crate) fn log(&self, config: &BackendConfig) -> io::Result<NodeLog> {
        let node = &self.process.name;
        NodeLog::new(
            &config.logs_of(node),
            &format!("{}.{}", config.locate(node).1, self.name),
        )
    }

    /// Returns `output` if the command succeeded. `exit` is `None` after a timeout.
    pub(crate) fn result(&self, exit: Option<Exit>, output: String) -> Result<String, BackendError> {
        let how = match exit {
            Some(Exit::SUCCESS) => return Ok(output),
            Some(exit) => format!("failed with {exit}"),
            None => format!("did not finish within {:.1} s", self.timeout.as_secs_f64()),
        };
        let lines: Vec<&str> = output.lines().collect();
        Err(BackendError::ExecFailed {
            name: self.name.to_owned(),
            node: self.process.name.clone(),
            how,
            output: firedrill_core::base::log_text::printable_lines(
                &lines[lines.len().saturating_sub(ERROR_LINES)..].join("\n"),
            ),
        })
    }
}

/// Replaces the directory of `node` with an empty one. Symbolic links are not followed.
pub(crate) async fn empty_directory(node: &NodeSpec) -> Result<(), BackendError> {
    let dir = node.dir.clone();
    let emptied = tokio::task::spawn_blocking(move || fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir)));
    let emptied = emptied.await.map_err(|_| BackendError::Closed)?;
    emptied.map_err(BackendError::os(&format!("erase {}", node.dir.display())))
}
