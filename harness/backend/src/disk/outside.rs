//! Finds data that survives a power loss because it is not on the node's disk.
//!
//! A node may write its logs anywhere. What tells data from a log is that the node reads it again.

use std::{
    collections::BTreeSet,
    fs,
    mem::MaybeUninit,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    time::SystemTime,
};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// Maximum directory entries that are examined per node.
const ENTRIES_MAX: usize = 10_000;

/// The files that a node had changed outside its disk when it lost power.
#[derive(Debug, Default)]
pub(crate) struct OutsideFiles {
    files: Vec<File>,
    /// Sees reads where access times are off, and of files that are then deleted. It does not see mappings.
    inotify: Option<OwnedFd>,
}

#[derive(Debug)]
struct File {
    path: PathBuf,
    bytes: u64,
    /// Its modification time. A later access time shows a read.
    modified: SystemTime,
    watch: Option<i32>,
    is_read: bool,
}

impl OutsideFiles {
    /// Watches the files that changed after `since`: those in `open`, and those below `dir` but not below `excluded`.
    pub(crate) fn watch(open: Vec<PathBuf>, dir: &Path, excluded: &[PathBuf], since: SystemTime) -> Self {
        let is_outside = |path: &Path| !excluded.iter().any(|it| path.starts_with(it));
        let mut paths: BTreeSet<PathBuf> = open.into_iter().collect();
        let (mut dirs, mut budget) = (vec![dir.to_owned()], 0..ENTRIES_MAX);
        while let Some(dir) = dirs.pop() {
            for (entry, _) in fs::read_dir(dir).into_iter().flatten().flatten().zip(&mut budget) {
                match is_outside(&entry.path()).then(|| entry.file_type()) {
                    Some(Ok(kind)) if kind.is_dir() => dirs.push(entry.path()),
                    Some(Ok(kind)) if kind.is_file() => drop(paths.insert(entry.path())),
                    _ => {}
                }
            }
        }
        let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok();
        let file = |path: PathBuf| {
            let meta = fs::metadata(&path).ok()?;
            let modified = meta.modified().ok().filter(|at| *at > since)?;
            let watch = |fd| inotify::add_watch(fd, &path, WatchFlags::ACCESS | WatchFlags::ONESHOT).ok();
            Some(File {
                bytes: meta.len(),
                modified,
                watch: inotify.as_ref().and_then(watch),
                is_read: false,
                path,
            })
        };
        let files = paths.into_iter().filter_map(file).collect();
        Self { files, inotify }
    }

    /// Returns the largest of the files that have been read since, and the bytes that all of those had.
    pub(super) fn read_again(&mut self) -> Option<(PathBuf, u64)> {
        let (mut buffer, mut accessed) = ([MaybeUninit::uninit(); 4096], BTreeSet::new());
        if let Some(fd) = &self.inotify {
            let mut events = inotify::Reader::new(fd, &mut buffer);
            while let Ok(event) = events.next() {
                accessed.extend(event.events().contains(ReadFlags::ACCESS).then(|| event.wd()));
            }
        }
        for file in &mut self.files {
            // A file that replaced it, as in log rotation, gets an access time when it is created.
            let is_accessed = |meta: fs::Metadata| {
                let written = meta.created().map_or(file.modified, |at| at.max(file.modified));
                meta.accessed().is_ok_and(|at| at > written)
            };
            let is_read = fs::metadata(&file.path).is_ok_and(is_accessed);
            file.is_read |= is_read || file.watch.is_some_and(|it| accessed.contains(&it));
        }
        let read = self.files.iter().filter(|it| it.is_read);
        let largest = read.clone().max_by_key(|it| it.bytes)?;
        Some((largest.path.clone(), read.map(|it| it.bytes).sum()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn only_changed_files_that_are_read_again_hold_data() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir_all(path("node/disk")).unwrap();
        fs::create_dir_all(path("node/store")).unwrap();
        let names = [
            "node/log",
            "node/config",
            "node/disk/wal",
            "node/store/wal",
            "elsewhere",
        ];
        for (name, bytes) in names.into_iter().zip([10_000, 1000, 100, 10, 1]) {
            fs::write(path(name), vec![0; bytes]).unwrap();
        }
        let config = fs::File::options().write(true).open(path("node/config")).unwrap();
        config.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let (open, excluded) = (vec![path("elsewhere")], [path("node/disk")]);
        let mut files = OutsideFiles::watch(open, &path("node"), &excluded, SystemTime::UNIX_EPOCH);
        let mut log = fs::File::options().append(true).open(path("node/log")).unwrap();
        log.write_all(b"restarted").unwrap();
        assert_eq!(files.read_again(), None);

        names[1..].iter().for_each(|name| drop(fs::read(path(name)).unwrap()));
        fs::remove_file(path("elsewhere")).unwrap();
        assert_eq!(files.read_again(), Some((path("node/store/wal"), 11)));
    }
}
