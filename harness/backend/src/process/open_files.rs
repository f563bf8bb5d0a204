//! Lists the files that a process has open.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// Returns the regular files that `pid` has open for writing. It leaves out deleted files, those below `excluded`, which
/// are never accessed, and those inherited from this process, such as the output of `time -o FILE`. Empty if the
/// process has ended.
pub(super) fn writable(pid: u32, excluded: &[PathBuf]) -> impl Iterator<Item = PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    descriptors.filter_map(move |entry| {
        let link = entry.ok()?.path();
        let inherited = fs::read_link(Path::new("/proc/self/fd").join(link.file_name()?)).ok();
        let path = fs::read_link(&link)
            .ok()
            .filter(|path| inherited.as_ref() != Some(path));
        let path = path.filter(|path| !excluded.iter().any(|dir| path.starts_with(dir)))?;
        // The link's own permissions are the mode in which the file was opened; see proc_pid_fd(5).
        let is_writable = fs::symlink_metadata(&link).ok()?.mode() & 0o200 != 0;
        let file = fs::metadata(&link).ok()?;
        (is_writable && file.is_file() && file.nlink() > 0).then_some(path)
    })
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read as _,
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn inherited_file_is_not_the_childs_own() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().canonicalize().unwrap();
        // Unlike the original, the duplicate stays open in the child.
        let _inherited = nix::unistd::dup(fs::File::create(dir.join("inherited")).unwrap()).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "exec 2>own; echo; read line"]).current_dir(&dir);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let open = Vec::from_iter(writable(child.id(), &[]).filter(|path| path.starts_with(&dir)));
        child.wait().unwrap();
        assert_eq!(open, [dir.join("own")]);
    }
}
