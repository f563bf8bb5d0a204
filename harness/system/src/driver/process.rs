//! Starts and ends a driver's process.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read, Seek as _, SeekFrom, Write as _},
    net::SocketAddr,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
};

use firedrill_backend::ClientNamespace;
use nix::{
    sys::{
        signal::{Signal, killpg},
        wait::{Id, WaitPidFlag, WaitStatus, waitid},
    },
    unistd::Pid,
};
use tokio::sync::oneshot;

use crate::executable::find_program;
use firedrill_core::base::log_text::{printable_lines, redact};

/// A longer line of output is copied in pieces, in bytes.
const LINE_MAX: u64 = 1 << 20;
/// How much of the end of its output an error quotes, in bytes.
const TAIL_BYTES: u64 = 1000;

/// A running driver. Dropping it kills its process group.
pub struct DriverProcess {
    child: Child,
}

impl DriverProcess {
    /// Starts `command` with its output in `log`. The receiver gets the first loopback address that it prints.
    ///
    /// # Errors
    /// Fails if the program or the file cannot be opened.
    pub fn spawn(
        command: &[String],
        log: &Path,
        namespace: Option<&ClientNamespace>,
    ) -> std::io::Result<(Self, oneshot::Receiver<SocketAddr>)> {
        let program = command.first().and_then(|program| find_program(program));
        let dir = log.parent().and_then(|dir| std::path::absolute(dir).ok());
        let log = File::options().create(true).append(true).open(log)?;
        let mut prepared = Command::new(program.ok_or(std::io::ErrorKind::NotFound)?);
        prepared
            .args(&command[1..])
            .envs(dir.map(|dir| ("FIREDRILL_SYSTEM_DIR", dir)))
            // The pipe ends when this process does, however it ends.
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Ctrl-C must not end the driver while the run is healing.
            .process_group(0);
        let mut child = match namespace {
            Some(namespace) => namespace.spawn(&mut prepared)?,
            None => prepared.spawn()?,
        };
        let (stdout, stderr, errors) = (child.stdout.take(), child.stderr.take(), log.try_clone()?);
        let process = Self { child };
        let (found, address) = oneshot::channel();
        let reader = || std::thread::Builder::new().name("driver output".to_owned());
        reader().spawn(move || stdout.map(|stdout| copy_output(stdout, log, Some(found))))?;
        reader().spawn(move || stderr.map(|stderr| copy_output(stderr, errors, None)))?;
        Ok((process, address))
    }

    pub(super) fn close_input(&mut self) {
        self.child.stdin = None;
    }

    /// Describes how the process ended, if it has. It is not reaped, so that its id stays reserved until the drop.
    #[must_use]
    pub fn exit_status(&self) -> Option<String> {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        match waitid(Id::Pid(self.pid()), flags).ok()? {
            WaitStatus::Exited(_, code) => Some(format!("exited with status {code}")),
            WaitStatus::Signaled(_, signal, _) => Some(format!("was ended by {signal}")),
            _ => None,
        }
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }
}

impl Drop for DriverProcess {
    fn drop(&mut self) {
        // These fail only if the process is already gone.
        let _ = killpg(self.pid(), Signal::SIGKILL);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Copies `output` to `log` without passwords. The first line that is a loopback address goes to `found` instead.
fn copy_output(
    output: impl Read,
    mut log: File,
    mut found: Option<oneshot::Sender<SocketAddr>>,
) -> std::io::Result<()> {
    let (mut output, mut bytes) = (BufReader::new(output), Vec::new());
    while (&mut output).take(LINE_MAX).read_until(b'\n', &mut bytes)? > 0 {
        let line = String::from_utf8_lossy(&bytes);
        let address = line.trim().parse::<SocketAddr>().ok();
        if let Some(address) = address.filter(|address| address.ip().is_loopback())
            && let Some(found) = found.take()
        {
            // The receiver is gone if the start has timed out.
            let _ = found.send(address);
        } else {
            // A full disk must not end the driver by closing its pipe.
            let _ = log.write_all(redact(&line).as_bytes());
        }
        bytes.clear();
    }
    Ok(())
}

/// Returns the end of the file `log` as further lines of an error, or nothing if it is empty.
#[must_use]
pub fn output_tail(log: &Path) -> String {
    let mut tail = Vec::new();
    let read = File::open(log).and_then(|mut file| {
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
        file.take(TAIL_BYTES).read_to_end(&mut tail)
    });
    // The rest of a password in a cut line could no longer be recognised.
    if tail.len() as u64 == TAIL_BYTES {
        tail = tail
            .splitn(2, |byte| *byte == b'\n')
            .nth(1)
            .unwrap_or_default()
            .to_vec();
    }
    match read {
        Ok(1..) => format!(
            "\nits output ends with:\n{}",
            printable_lines(String::from_utf8_lossy(&tail).trim_end())
        ),
        Ok(0) | Err(_) => String::new(),
    }
}
