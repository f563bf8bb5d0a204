//! Runs a command in a node's namespaces, under a supervisor of its own.

use std::sync::{Arc, atomic::Ordering};

use firedrill_core::base::lock;
use nix::sys::signal::Signal;

use super::{
    backend::{ProcessBackend, SIGNAL_TIMEOUT},
    child::{Process, Spawned},
    supervisor::Launch,
};
use crate::{BackendError, ExecSpec, StopPolicy};

/// Kills a command if its caller is cancelled.
struct KillOnDrop(Arc<Process>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.signal(Signal::SIGKILL);
    }
}

impl ProcessBackend {
    pub(super) async fn run_command(&self, command: &ExecSpec) -> Result<String, BackendError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(BackendError::Closed);
        }
        let (spec, failed) = (&command.process, || BackendError::os(&command.action()));
        let with_disk = spec.clone();
        self.disks(move |disks, journal| disks.mount(&with_disk, journal))
            .await??;
        let _paused = self.disks.faults(&spec.name).map(|disk| disk.pause_counting());
        let launch = Launch {
            ends_with_first: true,
            ..self.launch_request(spec)?
        };
        let log = command.log(&self.config).map_err(failed())?;
        let (output, errors) = (log.append().map_err(failed())?, log.append().map_err(failed())?);
        let log_from = log.len();
        let spawned = tokio::task::spawn_blocking(move || {
            Spawned::new(&launch, |supervisor| {
                supervisor.stdout(output).stderr(errors);
            })
        });
        let spawned = spawned.await.map_err(|_| BackendError::Closed)?.map_err(failed())?;
        let watched = Process::watch(spawned, StopPolicy::default(), self.config.clock, |_, _| {});
        let process = KillOnDrop(watched.map_err(failed())?);
        {
            let mut commands = lock(&self.commands);
            commands.retain(|(_, process)| !process.has_ended());
            commands.push((spec.name.clone(), Arc::clone(&process.0)));
        }
        let exit_within = |limit| tokio::time::timeout(limit, process.0.until_ended());
        let exit = exit_within(command.timeout).await.ok().map(|(_, exit, _)| exit);
        if exit.is_none() {
            process.0.signal(Signal::SIGKILL);
            let _ = exit_within(SIGNAL_TIMEOUT).await;
        }
        command.result(exit, log.tail(log_from))
    }
}
