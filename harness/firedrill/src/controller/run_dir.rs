//! Creates the output directory of a run.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The default parent of run directories, relative to the working directory.
pub const RUNS_DIR: &str = "runs";
/// The subdirectory of a run that holds the nodes' own directories.
pub const NODE_DATA: &str = "systems";
/// Maximum number of directories for one scenario and seed.
const NUMBERS_MAX: u32 = 10_000;
/// Maximum number of run directories kept for one test.
const KEPT_MAX: u32 = 1000;

/// Why the directory of a run could not be created.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum RunDirError {
    #[error("failed to create the run directory {}: {source}", .dir.display())]
    Create { dir: PathBuf, source: io::Error },
    #[error("{} is not empty and earlier runs are never overwritten; choose a new directory", .0.display())]
    NotEmpty(PathBuf),
    #[error(
        "{} already holds {NUMBERS_MAX} runs of this seed; remove some, or choose a directory with --out",
        .0.display()
    )]
    Full(PathBuf),
}

/// Creates the run directory: `requested` if given, otherwise `runs/<scenario>/<seed>`, with a numeric suffix if that
/// exists.
///
/// # Errors
/// Fails if the directory cannot be created, or if `requested` is not empty: earlier runs are never overwritten.
pub fn create(requested: Option<PathBuf>, scenario: &str, seed: u64) -> Result<PathBuf, RunDirError> {
    let failed = |dir: &Path, source| RunDirError::Create {
        dir: dir.to_owned(),
        source,
    };
    if let Some(dir) = requested {
        fs::create_dir_all(&dir).map_err(|error| failed(&dir, error))?;
        let mut entries = fs::read_dir(&dir).map_err(|error| failed(&dir, error))?;
        if entries.next().is_some() {
            return Err(RunDirError::NotEmpty(dir));
        }
        return dir.canonicalize().map_err(|error| failed(&dir, error));
    }
    let parent = Path::new(RUNS_DIR).join(scenario);
    let names = (2..=NUMBERS_MAX).map(|number| format!("{seed}-{number}"));
    let dir = create_first(&parent, [seed.to_string()].into_iter().chain(names));
    let dir = dir
        .map_err(|error| failed(&parent, error))?
        .ok_or(RunDirError::Full(parent))?;
    dir.canonicalize().map_err(|error| failed(&dir, error))
}

/// Creates the first of the directories `names` that `parent` does not have yet.
fn create_first(parent: &Path, names: impl Iterator<Item = String>) -> io::Result<Option<PathBuf>> {
    fs::create_dir_all(parent)?;
    for dir in names.map(|name| parent.join(name)) {
        match fs::create_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => return created.map(|()| Some(dir)),
        }
    }
    Ok(None)
}

/// Returns whether `path`, which need not exist, is the canonical directory `dir` or lies below it.
pub(super) fn is_inside(path: &Path, dir: &Path) -> bool {
    let existing = path.ancestors().find_map(|it| it.canonicalize().ok());
    existing.is_some_and(|it| it.starts_with(dir))
}

/// Removes the nodes' directories from the run directory `dir`, which must be canonical. Symbolic links are not
/// followed.
///
/// # Errors
/// Fails without removing anything if something is mounted below them, because the run may not have created that.
pub fn remove_node_data(dir: &Path) -> io::Result<()> {
    let data = dir.join(NODE_DATA);
    let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
    match is_mounted_below(&String::from_utf8_lossy(&mounts), &data) {
        true => Err(io::Error::other("a file system is mounted there")),
        false => fs::remove_dir_all(data),
    }
}

/// `mounts` has the format of fstab(5), which writes white space and backslashes in octal.
fn is_mounted_below(mounts: &str, dir: &Path) -> bool {
    let escape = |c| match c {
        ' ' | '\t' | '\n' | '\\' => format!("\\{:03o}", u32::from(c)),
        _ => c.to_string(),
    };
    let dir: String = dir.to_string_lossy().chars().map(escape).collect();
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    points.any(|point| Path::new(point).starts_with(&dir))
}

/// Creates a directory for a test run under `firedrill/<name>` in Cargo's target directory, or next to the executable
/// if it is not in one.
///
/// # Errors
/// Fails if the directory cannot be created or too many already exist.
pub fn create_test_run_dir(name: &str) -> io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    // Cargo marks its target directory with this file.
    let mut target_dirs = program.ancestors().filter(|dir| dir.join("CACHEDIR.TAG").is_file());
    let exe_dir = program.parent().unwrap_or(Path::new("."));
    let top = target_dirs.next().unwrap_or(exe_dir).join("firedrill").join(name);
    let full = || io::Error::other(format!("{} already holds {KEPT_MAX} runs; remove some", top.display()));
    create_first(&top, (1..=KEPT_MAX).map(|number| number.to_string()))?.ok_or_else(full)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_mounts_below_the_node_data_only() {
        let mounts = "tmpfs /a\\040run/systems/main/n1 tmpfs rw 0 0\ntmpfs /other/systems-2 tmpfs rw 0 0\n";
        assert!(is_mounted_below(mounts, Path::new("/a run/systems")));
        assert!(!is_mounted_below(mounts, Path::new("/other/systems")));
    }

    #[test]
    fn non_empty_directory_is_rejected() {
        let top = tempfile::tempdir().expect("a temporary directory");
        let fresh = top.path().join("a/b");
        assert!(create(Some(fresh.clone()), "x", 1).is_ok());
        fs::write(fresh.join("run.json"), "{}").expect("the directory exists");
        let refused = create(Some(fresh), "x", 1).expect_err("not empty").to_string();
        assert!(refused.contains("not empty"), "{refused}");
    }
}
