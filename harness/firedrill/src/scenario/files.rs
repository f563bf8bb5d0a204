//! Finds the scenario files in a directory.

use std::{
    io,
    path::{Path, PathBuf},
};

/// Maximum search depth.
const DEPTH_MAX: usize = 4;
/// Maximum number of files. Exceeding it is an error, so that no scenario is skipped silently.
const FILES_MAX: usize = 1000;

/// The name of directories that hold presets instead of scenarios.
pub const PRESETS_DIR: &str = "presets";

/// Returns the scenario files under `dir`, sorted by path. Subdirectories called [`PRESETS_DIR`] are skipped.
///
/// # Errors
/// Fails if a directory cannot be read or is more than 4 levels deep, or if there are more than 1000 files.
pub fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    walk(dir, DEPTH_MAX, &mut found)?;
    found.sort();
    Ok(found)
}

fn walk(dir: &Path, depth: usize, found: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            if path.ends_with(PRESETS_DIR) {
                continue;
            }
            if depth == 0 {
                return Err(io::Error::other(format!(
                    "{} is more than {DEPTH_MAX} levels deep: specify a subdirectory",
                    path.display()
                )));
            }
            walk(&path, depth - 1, found)?;
        } else if path
            .extension()
            .is_some_and(|extension| extension == "yaml" || extension == "yml")
        {
            if found.len() == FILES_MAX {
                return Err(io::Error::other(format!(
                    "found more than {FILES_MAX} scenarios: specify a subdirectory"
                )));
            }
            found.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deep_directory_is_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(root.path().join("1/2/3/4/5")).expect("subdirectories");
        assert!(files(root.path()).is_err_and(|error| error.to_string().contains("levels deep")));
    }

    #[test]
    fn lists_only_yaml_files_up_to_the_limit() {
        let dir = tempfile::tempdir().expect("create a directory");
        let write = |name: String| std::fs::write(dir.path().join(name), "").expect("write a file");
        for name in ["b.yaml", "a.yml", "notes.md"] {
            write(name.to_owned());
        }
        let expected = ["a.yml", "b.yaml"].map(|name| dir.path().join(name));
        assert_eq!(files(dir.path()).expect("list the files"), expected);
        for number in 2..FILES_MAX {
            write(format!("{number}.yaml"));
        }
        assert_eq!(files(dir.path()).expect("exactly the maximum").len(), FILES_MAX);
        write("one-more.yaml".to_owned());
        assert!(files(dir.path()).is_err_and(|error| error.to_string().contains("1000")));
    }
}
