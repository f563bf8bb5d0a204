//! Decides how much stored state is verified at startup.
//!
//! Every read verifies the record's checksum, so a damaged record is never served. Reads do not verify the database
//! pages that lead to the record. Startup verifies those, up to a byte budget that bounds the startup time.
//!
//! Some page damage makes the database panic. The node then leaves a marker file, and the next start verifies
//! everything regardless of the budget. Otherwise it would crash repeatedly without learning which replica to
//! quarantine.

use std::{sync::Arc, thread};

use chat_state::env::{Disk, DiskResult, replace};

use crate::startup::data_dir::{STATE_DIR, state_file};

/// The panic marker file.
const PANIC_MARKER: &str = "state/suspect";

/// The remaining verification budget of this start.
#[derive(Debug)]
pub(crate) struct StartupCheck {
    bytes: u64,
    /// Whether the previous run ended in a panic.
    after_panic: bool,
}

impl StartupCheck {
    /// Starts a check that reads at most `bytes`, or everything after a panic.
    pub(crate) fn begin(disk: &dyn Disk, bytes: u64) -> DiskResult<Self> {
        let after_panic = disk.exists(PANIC_MARKER)?;
        if after_panic {
            tracing::warn!("the previous run panicked: verifying all stored checksums, which may take a while");
        }
        Ok(Self { bytes, after_panic })
    }

    /// Returns whether the state of `shard` should be fully verified, and charges it to the budget.
    pub(crate) fn covers(&mut self, disk: &dyn Disk, shard: u32) -> DiskResult<bool> {
        let file = state_file(shard);
        if self.after_panic || !disk.exists(&file)? {
            return Ok(self.after_panic);
        }
        let left = self.bytes.checked_sub(disk.open(&file)?.len()?);
        self.bytes = left.unwrap_or(self.bytes);
        Ok(left.is_some())
    }

    /// Removes the panic marker. Call once all replicas are open or quarantined.
    pub(crate) fn end(self, disk: &dyn Disk) -> DiskResult<()> {
        if self.after_panic {
            disk.remove(PANIC_MARKER)?;
            disk.sync_dir(STATE_DIR)?;
        }
        Ok(())
    }
}

/// Writes the panic marker if dropped during a panic.
#[derive(Debug)]
pub(crate) struct PanicGuard(pub(crate) Arc<dyn Disk>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking()
            && let Err(error) = replace(&*self.0, PANIC_MARKER, b"")
        {
            tracing::error!(%error, "failed to write the panic marker");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use chat_state::env::SimDisk;

    use super::*;

    fn covered(disk: &SimDisk, bytes: u64) -> Vec<u32> {
        let mut check = StartupCheck::begin(disk, bytes).unwrap();
        let covered = (0..4).filter(|shard| check.covers(disk, *shard).unwrap()).collect();
        check.end(disk).unwrap();
        covered
    }

    #[test]
    fn verifies_within_budget_or_everything_after_panic() {
        let disk = SimDisk::new();
        disk.create_dir(STATE_DIR).unwrap();
        for (shard, bytes) in [(0, 100), (1, 5000), (2, 200)] {
            disk.create(&state_file(shard))
                .unwrap()
                .append(&vec![0; bytes])
                .unwrap();
        }
        assert_eq!(covered(&disk, 300), [0, 2]);
        assert_eq!(covered(&disk, 299), [0]);
        drop(PanicGuard(Arc::new(disk.clone())));
        assert_eq!(covered(&disk, 0), [0; 0], "a clean exit leaves no marker");
        let panics = catch_unwind(AssertUnwindSafe(|| {
            let _guard = PanicGuard(Arc::new(disk.clone()));
            std::panic::resume_unwind(Box::new("a damaged page"));
        }));
        assert!(panics.is_err());
        assert_eq!(covered(&disk, 0), [0, 1, 2, 3]);
        assert_eq!(covered(&disk, 0), [0; 0], "the marker is removed after one full check");
    }
}
