//! Looks for the marker that every plaintext contains.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

use firedrill_core::{
    base::{lock, virtual_time},
    history,
};
use memchr::memmem;

use super::devices::Devices;
use crate::history::{Observation, Place};

pub(super) const CANARY: &str = "firedrill-canary";
/// Starts each encrypted message. Finding it shows that a search reads what it should. It is as long as the canary.
pub(super) const ENVELOPE: &str = "firedrill-olm-v1";
const BLOCK_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct Search {
    bytes: u64,
    ciphertexts: u64,
    leak: Option<String>,
}

impl Search {
    pub(super) fn add(&mut self, data: &[u8], name: impl FnOnce() -> String) {
        self.bytes += data.len() as u64;
        self.ciphertexts += memmem::find_iter(data, ENVELOPE).count() as u64;
        if memmem::find(data, CANARY.as_bytes()).is_some() {
            self.leak.get_or_insert_with(name);
        }
    }

    fn add_path(&mut self, path: &Path) -> io::Result<()> {
        let kind = fs::symlink_metadata(path)?.file_type();
        if kind.is_dir() {
            for entry in fs::read_dir(path)? {
                // The nodes are still running, and may remove a file.
                self.add_path(&entry?.path()).or_else(|it| {
                    if it.kind() == io::ErrorKind::NotFound {
                        Ok(())
                    } else {
                        Err(it)
                    }
                })?;
            }
        } else if kind.is_file() {
            let (file, mut block) = (File::open(path)?, Vec::new());
            while (&file).take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
                self.add(&block, || path.display().to_string());
                block.drain(..block.len().saturating_sub(CANARY.len() - 1));
            }
        }
        Ok(())
    }

    fn of(self, place: Place) -> Observation {
        Observation::Searched {
            place,
            bytes: self.bytes,
            ciphertexts: self.ciphertexts,
            leak: self.leak,
        }
    }
}

/// Records what was on the wire and what is in the run's files, if the load has plaintext.
pub(super) async fn search(devices: &Devices) -> io::Result<()> {
    let Some(wire) = &devices.wire else { return Ok(()) };
    let (began, own) = (devices.now(), &devices.chat.plan.dir);
    devices.record(began, std::mem::take(&mut *lock(wire)).of(Place::Wire));
    let run = own
        .ancestors()
        .find(|it| it.join(history::FILE_NAME).exists())
        .unwrap_or(own)
        .to_owned();
    let files = virtual_time::blocking(move || {
        let mut files = Search::default();
        files.add_path(&run).map(|()| files)
    });
    devices.record(began, files.await.map_err(io::Error::other)??.of(Place::Files));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_canary_across_two_blocks() {
        let (dir, mut search) = (tempfile::tempdir().unwrap(), Search::default());
        let padding = " ".repeat(BLOCK_BYTES as usize - ENVELOPE.len() - 1);
        fs::write(dir.path().join("wal"), format!("{padding}{ENVELOPE}{CANARY}")).unwrap();
        search.add_path(dir.path()).unwrap();
        assert!(search.ciphertexts == 1 && search.leak.unwrap().ends_with("wal"));
    }
}
