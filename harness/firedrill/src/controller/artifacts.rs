//! The files of a finished run that callers may download.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

/// Returns the sizes of the files in the run directory and in `logs/SYSTEM`, by relative path. The nodes' own
/// directories are left out, and so are links, which could lead out of the run directory.
pub(super) fn list(dir: &Path) -> io::Result<BTreeMap<String, u64>> {
    let mut files = BTreeMap::new();
    let mut pending = vec![String::new()];
    while let Some(prefix) = pending.pop() {
        for entry in fs::read_dir(dir.join(&prefix))? {
            let entry = entry?;
            let (name, metadata) = (format!("{prefix}{}", entry.file_name().display()), entry.metadata()?);
            if metadata.is_file() {
                files.insert(name, metadata.len());
            } else if metadata.is_dir() && (name == "logs" || prefix == "logs/") {
                pending.push(name + "/");
            }
        }
    }
    Ok(files)
}

/// Opens a file that [`list`] returns. Any other name is [`io::ErrorKind::NotFound`].
pub(super) fn open(dir: &Path, name: &str) -> io::Result<File> {
    if !list(dir)?.contains_key(name) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let mut options = File::options();
    options.read(true).custom_flags(nix::libc::O_NOFOLLOW);
    options.open(dir.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reports_and_logs_can_be_opened() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("run");
        for name in ["run.json", "logs/main/n1.log", "systems/main/data", "../beside"] {
            fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
            fs::write(dir.join(name), "text").unwrap();
        }
        std::os::unix::fs::symlink("../beside", dir.join("link")).unwrap();
        std::os::unix::fs::symlink(top.path(), dir.join("logs/linked")).unwrap();
        let expected = [("logs/main/n1.log".to_owned(), 4), ("run.json".to_owned(), 4)];
        assert_eq!(list(&dir).unwrap(), expected.into());
        assert!(open(&dir, "logs/main/n1.log").is_ok());
        for name in ["../beside", "link", "logs/linked/beside", "systems/main/data", ""] {
            assert_eq!(open(&dir, name).unwrap_err().kind(), io::ErrorKind::NotFound, "{name}");
        }
    }
}
