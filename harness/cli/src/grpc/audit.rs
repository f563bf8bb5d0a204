//! The audit log of a shared controller: one JSON line for each call that changes something, and one for its result.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    sync::Mutex,
};

use firedrill::controller::RunError;
use firedrill_core::base::lock;
use serde_json::{Value, json};

/// The log's name in the runs directory.
pub(crate) const FILE_NAME: &str = "audit.jsonl";

/// An append-only log. The default records nothing.
#[derive(Debug, Default)]
pub(crate) struct AuditLog(Option<Mutex<File>>);

impl AuditLog {
    /// Opens the log. It contains scenarios, so only this user can read a new one.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        Ok(Self(Some(Mutex::new(file))))
    }

    /// Records a call, runs it and records its result as `describe` gives it. If a call that `adds_faults` cannot be
    /// recorded, it is not run. A heal always is.
    pub(super) async fn record<T>(
        &self,
        call: Call,
        work: impl Future<Output = Result<T, RunError>>,
        describe: impl FnOnce(&T) -> Value,
    ) -> Result<T, RunError> {
        if let Err(error) = self.append(&call, "request", &call.request)
            && call.adds_faults
        {
            return Err(RunError::Failure(format!("failed to write {FILE_NAME}: {error}")));
        }
        let result = work.await;
        // The call has happened, and its request is on record.
        let _ = match &result {
            Ok(response) => self.append(&call, "response", &describe(response)),
            Err(error) => self.append(&call, "error", &error.to_string().into()),
        };
        result
    }

    fn append(&self, call: &Call, key: &str, value: &Value) -> io::Result<()> {
        let Some(file) = &self.0 else { return Ok(()) };
        let time = jiff::Timestamp::now().to_string();
        let line = json!({ "time": time, "peer": call.peer, "method": call.method, key: value });
        lock(file).write_all(format!("{line}\n").as_bytes())
    }
}

/// One call to the controller.
pub(super) struct Call {
    pub(super) method: &'static str,
    pub(super) peer: Option<SocketAddr>,
    pub(super) request: Value,
    pub(super) adds_faults: bool,
}
