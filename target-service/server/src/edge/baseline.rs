//! Persists the status page's baseline: the session count when the service was last healthy.

use std::sync::Arc;

use chat_state::env::{Disk, DiskResult, read_all, replace};

/// File name within the page's data directory.
const FILE: &str = "sessions_before";
/// Maximum file size, well above a number and its checksum.
const BYTES_MAX: u64 = 100;

/// The stored baseline. Without a disk, nothing is persisted.
#[derive(Clone, Debug, Default)]
pub(super) struct Baseline {
    disk: Option<Arc<dyn Disk>>,
    written: Option<u64>,
}

impl Baseline {
    /// Creates a store on `disk`, if there is one.
    pub(super) const fn new(disk: Option<Arc<dyn Disk>>) -> Self {
        Self { disk, written: None }
    }

    /// Reads the stored baseline. Returns 0 on a first start, and `None` if the file is unreadable or corrupt.
    pub(super) fn read(&mut self) -> Option<u64> {
        let Some(disk) = &self.disk else { return Some(0) };
        match read_file(&**disk) {
            Ok(Some(text)) => {
                self.written = parse(&text);
                if self.written.is_none() {
                    tracing::warn!(
                        file = FILE,
                        ?text,
                        "the session baseline is corrupt; delete it and restart"
                    );
                }
                self.written
            }
            Ok(None) => Some(0),
            Err(error) => {
                tracing::warn!(%error, "failed to read the session baseline; delete it and restart");
                None
            }
        }
    }

    /// Writes the baseline if it changed. A failed write is retried on the next call.
    pub(super) fn save(&mut self, sessions: Option<u64>) {
        let (Some(disk), Some(sessions)) = (&self.disk, sessions) else {
            return;
        };
        if self.written == Some(sessions) {
            return;
        }
        match replace(&**disk, FILE, text(sessions).as_bytes()) {
            Ok(()) => self.written = Some(sessions),
            Err(error) => tracing::warn!(%error, "failed to write the session baseline"),
        }
    }
}

fn read_file(disk: &dyn Disk) -> DiskResult<Option<String>> {
    if !disk.exists(FILE)? {
        return Ok(None);
    }
    let file = disk.open(FILE)?;
    if file.len()? > BYTES_MAX {
        return Ok(Some(String::new()));
    }
    Ok(Some(String::from_utf8_lossy(&read_all(&*file)?).into_owned()))
}

/// Formats the count with a checksum, because a wrong baseline is worse than none.
fn text(sessions: u64) -> String {
    let check = xxhash_rust::xxh3::xxh3_64(&sessions.to_le_bytes());
    format!("{sessions} {check:016x}\n")
}

fn parse(written: &str) -> Option<u64> {
    let sessions = written.split(' ').next()?.parse().ok()?;
    (written == text(sessions)).then_some(sessions)
}

#[cfg(test)]
mod tests {
    use chat_state::env::SimDisk;

    use super::*;

    #[test]
    fn round_trips_and_detects_corruption() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let mut first = Baseline::new(Some(Arc::clone(&disk)));
        assert_eq!(first.read(), Some(0), "first start");
        first.save(None);
        assert!(!disk.exists(FILE).unwrap());
        for sessions in [100, 99, 12_345] {
            first.save(Some(sessions));
            assert_eq!(Baseline::new(Some(Arc::clone(&disk))).read(), Some(sessions));
        }
        for damaged in ["", "100", "12346 0000000000000000\n", &"1".repeat(200), "x"] {
            replace(&*disk, FILE, damaged.as_bytes()).unwrap();
            assert_eq!(Baseline::new(Some(Arc::clone(&disk))).read(), None, "{damaged:?}");
        }
        let mut diskless = Baseline::new(None);
        diskless.save(Some(100));
        assert_eq!(diskless.read(), Some(0));
    }
}
