//! A guard process that undoes Docker changes if the harness dies.
//!
//! The kernel kills process nodes together with the harness, but containers belong to the Docker engine. A shell
//! therefore waits for end-of-file on a pipe held only by the harness, and then cleans up with the `docker` command. If
//! that command is missing, the next run's sweep removes the run's resources.

use std::{
    io::{self, Write as _},
    process::{Child, Command, Stdio},
};

use tokio::sync::OwnedMutexGuard;

use crate::{
    BackendError,
    docker_api::engine::{self, Owner},
    journal::{Journal, JournalAction},
};

/// Waits on the pipe, and exits if the guard is dismissed.
const WAIT: &str = r#"while read -r word; do [ "$word" = over ] && exit 0; done"#;
/// Removes the labelled resources. It repeats, because a container whose creation was in flight when the harness died
/// appears later.
const REMOVE: &str = r#"
for look in 1 2 3 4 5 6 7 8 9 10; do
  containers=$(docker ps --all --quiet --no-trunc --filter "label=$1" --filter "label=$2")
  [ -z "$containers" ] || docker rm --force --volumes $containers
  networks=$(docker network ls --quiet --no-trunc --filter "label=$1" --filter "label=$2")
  [ -z "$networks" ] || docker network rm $networks
  volumes=$(docker volume ls --quiet --filter "label=$1" --filter "label=$2")
  [ -z "$volumes" ] || docker volume rm $volumes
  sleep 1
done"#;

/// Records an action in the undo journal before it is performed. Returns its sequence number.
pub(super) async fn journal_action(journal: &Journal, act: JournalAction) -> Result<u64, BackendError> {
    let journal = journal.clone();
    let begun = tokio::task::spawn_blocking(move || journal.begin(act)).await;
    Ok(begun.map_err(|_| BackendError::Closed)??)
}

/// Stops `guard` and closes its journal record, once nothing is left to clean up.
pub(super) async fn settle(journal: &Journal, (seq, guard): (u64, Guard)) {
    let journal = journal.clone();
    let settle = move || {
        guard.dismiss();
        // If this record is lost, a sweep repeats the cleanup, which is harmless.
        let _ = journal.done(seq);
    };
    let _ = tokio::task::spawn_blocking(settle).await;
}

/// A shell that runs a cleanup command when this value is dropped or the harness dies.
#[derive(Debug)]
pub(super) struct Guard {
    shell: Option<Child>,
    /// Released when the shell exits.
    held: Option<OwnedMutexGuard<()>>,
}

impl Guard {
    /// Starts a guard that removes the resources of `owner`.
    pub(super) fn remove(owner: &Owner) -> io::Result<Self> {
        Self::start(REMOVE, &owner.filters())
    }

    /// Starts a guard that removes the resources of a Compose project.
    pub(super) fn take_down(project: &str) -> io::Result<Self> {
        let label = engine::project(project);
        Self::start(REMOVE, &[label.clone(), label])
    }

    /// Starts a guard that runs `docker` once with `args`.
    pub(super) fn call(args: &[String]) -> io::Result<Self> {
        Self::start(r#"exec docker "$@""#, args)
    }

    /// Holds `lock` until the shell exits, so that the cleanup cannot undo a later change.
    pub(super) fn holding(mut self, lock: OwnedMutexGuard<()>) -> Self {
        self.held = Some(lock);
        self
    }

    fn start(script: &str, args: &[String]) -> io::Result<Self> {
        use std::os::unix::process::CommandExt as _;
        let mut command = Command::new("/bin/sh");
        let script = format!("{WAIT}\n{script}");
        command.args(["-c", &script, "firedrill-guard"]).args(args);
        // Use a separate process group, so that the guard survives signals to the harness's group, such as Ctrl-C.
        command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Self {
            shell: Some(command.spawn()?),
            held: None,
        })
    }

    /// Stops the guard without running its cleanup. Blocks briefly.
    pub(super) fn dismiss(mut self) {
        if let Some(mut shell) = self.shell.take() {
            // Errors are ignored, because the shell may already have exited.
            let _ = shell.stdin.take().map(|mut pipe| pipe.write_all(b"over\n"));
            let _ = shell.wait();
        }
    }
}

impl Drop for Guard {
    /// Triggers the cleanup in the background.
    fn drop(&mut self) {
        if let Some(mut shell) = self.shell.take() {
            drop(shell.stdin.take());
            let held = self.held.take();
            let waits = std::thread::Builder::new().name("guard".to_owned());
            let _ = waits.spawn(move || {
                let _ = shell.wait();
                drop(held);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::OpenOptions, sync::Arc, time::Duration};

    use firedrill_core::base::RunClock;
    use nix::sys::stat::Mode;
    use tokio::sync::Mutex;

    use super::*;

    #[tokio::test]
    async fn lock_is_released_when_shell_exits() {
        let dir = tempfile::tempdir().unwrap();
        let fifo = dir.path().join("go");
        nix::unistd::mkfifo(&fifo, Mode::S_IRWXU).unwrap();
        // Opening a FIFO for both reading and writing does not block.
        let mut go = OpenOptions::new().read(true).write(true).open(&fifo).unwrap();
        let lock = Arc::new(Mutex::new(()));
        let held = Arc::clone(&lock).try_lock_owned().unwrap();
        let guard = Guard::start(r#"read -r word <"$1""#, &[fifo.display().to_string()]).unwrap();
        drop(guard.holding(held));
        assert!(lock.try_lock().is_err(), "the shell is still running");
        go.write_all(b"on\n").unwrap();
        let clock = RunClock::start();
        tokio::select! {
            biased;
            _ = lock.lock() => {}
            () = clock.sleep(Duration::from_secs(20)) => panic!("the lock was never released"),
        }
    }
}
