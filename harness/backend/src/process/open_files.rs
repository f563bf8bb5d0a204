//! Lists the files that a process has open.

use std::{fs, os::unix::fs::MetadataExt as _, path::PathBuf};

/// Returns the regular files that `pid` has open for writing, except deleted ones and those below `excluded`, which
/// are never accessed. Empty if the process has ended.
pub(super) fn writable(pid: u32, excluded: &[PathBuf]) -> impl Iterator<Item = PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    descriptors.filter_map(move |entry| {
        let link = entry.ok()?.path();
        let path = fs::read_link(&link).ok();
        let path = path.filter(|path| !excluded.iter().any(|dir| path.starts_with(dir)))?;
        // The link's own permissions are the mode in which the file was opened; see proc_pid_fd(5).
        let is_writable = fs::symlink_metadata(&link).ok()?.mode() & 0o200 != 0;
        let file = fs::metadata(&link).ok()?;
        (is_writable && file.is_file() && file.nlink() > 0).then_some(path)
    })
}
