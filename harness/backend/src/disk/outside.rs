//! Finds data that survives a power loss because it is not on the node's disk.
//!
//! A node may write its logs anywhere. What tells data from a log is that the node reads it again.

use std::{
    collections::{BTreeSet, VecDeque},
    fs,
    mem::MaybeUninit,
    os::{fd::OwnedFd, unix::fs::MetadataExt as _},
    path::PathBuf,
    time::SystemTime,
};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// Maximum directory entries that are examined per node.
const ENTRIES_MAX: usize = 100_000;

/// The files that a node had changed outside its disk when it lost power.
#[derive(Debug, Default)]
pub(crate) struct OutsideFiles {
    files: Vec<File>,
    /// Sees reads where access times are off, and of files that are then deleted. It does not see mappings.
    inotify: Option<OwnedFd>,
    /// Why there may be more such files.
    pub(super) incomplete: Option<String>,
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
    /// Returns the result of a search that failed for this reason.
    pub(crate) fn unknown(reason: String) -> Self {
        Self {
            incomplete: Some(reason),
            ..Self::default()
        }
    }

    /// Watches the files at or below `roots` that changed after `since`, except those below `excluded`. The first roots
    /// are searched first. Symbolic links are followed.
    pub(crate) fn watch(roots: Vec<PathBuf>, excluded: &[PathBuf], since: SystemTime) -> Self {
        Self::watch_at_most(ENTRIES_MAX, roots, excluded, since)
    }

    fn watch_at_most(entries_max: usize, roots: Vec<PathBuf>, excluded: &[PathBuf], since: SystemTime) -> Self {
        let is_outside = |path: &PathBuf| !excluded.iter().any(|it| path.starts_with(it));
        let (mut queue, mut paths) = (VecDeque::from(roots), BTreeSet::new());
        let (mut room, mut incomplete) = (entries_max, None);
        while let Some(path) = queue.pop_front() {
            // Checked before it is resolved too, because that would call this process's own FUSE server.
            let target = Some(path).filter(is_outside).and_then(|it| match fs::read_link(&it) {
                Ok(target) => Some(it.parent()?.join(target)).filter(is_outside),
                Err(_) => Some(it),
            });
            let Some(path) = target.and_then(|it| it.canonicalize().ok()).filter(is_outside) else {
                continue;
            };
            // Other programs also write to a directory like /tmp, which is sticky.
            let is_private = fs::metadata(&path).is_ok_and(|it| it.is_dir() && it.mode() & 0o1000 == 0);
            if paths.insert(path.clone()) && is_private {
                for entry in fs::read_dir(&path).into_iter().flatten().flatten() {
                    if room == 0 {
                        let at = path.display();
                        incomplete.get_or_insert(format!("reached its limit of {entries_max} entries in {at}"));
                        break;
                    }
                    room -= 1;
                    queue.push_front(entry.path());
                }
            }
        }
        let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok();
        let file = |path: PathBuf| {
            let meta = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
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
        Self {
            files,
            inotify,
            incomplete,
        }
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
        for (link, target) in [
            ("node/link", "elsewhere"),
            ("node/loop", "node"),
            ("node/data", "node/disk"),
        ] {
            std::os::unix::fs::symlink(path(target), path(link)).unwrap();
        }
        let mut files = OutsideFiles::watch(vec![path("node")], &[path("node/disk")], SystemTime::UNIX_EPOCH);
        let mut log = fs::File::options().append(true).open(path("node/log")).unwrap();
        log.write_all(b"restarted").unwrap();
        assert_eq!((files.read_again(), &files.incomplete), (None, &None));

        names[1..].iter().for_each(|name| drop(fs::read(path(name)).unwrap()));
        fs::remove_file(path("elsewhere")).unwrap();
        assert_eq!(files.read_again(), Some((path("node/store/wal"), 11)));
    }

    #[test]
    fn search_that_reaches_its_limit_is_incomplete() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["a", "b", "c"] {
            fs::write(dir.path().join(name), "data").unwrap();
        }
        let search = |max| OutsideFiles::watch_at_most(max, vec![dir.path().into()], &[], SystemTime::UNIX_EPOCH);
        assert_eq!(search(3).incomplete, None);
        let reason = search(2).incomplete.unwrap();
        assert!(reason.starts_with("reached its limit of 2 entries in /"), "{reason}");
    }
}
