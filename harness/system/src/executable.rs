//! Finds executables on the host.

use std::{
    env,
    ffi::OsStr,
    fs::File,
    io::Read as _,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// How many bytes of a `#!` line Linux reads, see execve(2).
const SHEBANG_MAX: u64 = 256;

/// Resolves `program` to an absolute path, relative to the working directory or through PATH.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    find_in(program, &env::var_os("PATH").unwrap_or_default())
}

/// Finds `program` by its path or in PATH, and otherwise beside this executable, where `cargo install` puts both.
#[must_use]
pub fn find_program(program: &str) -> Option<PathBuf> {
    find(program).or_else(|| {
        let beside = std::env::current_exe().ok()?.with_file_name(program);
        (!program.contains('/') && beside.is_file()).then_some(beside)
    })
}

/// Names the interpreter and the remedy, if `program` is a script whose `#!` line names a program that is missing.
pub(crate) fn missing_interpreter(program: &str, has_own_path: bool) -> Option<String> {
    let (script, mut start) = (find_program(program)?, Vec::new());
    File::open(&script)
        .ok()?
        .take(SHEBANG_MAX)
        .read_to_end(&mut start)
        .ok()?;
    // To the kernel, a carriage return is part of the name.
    let line = std::str::from_utf8(start.strip_prefix(b"#!")?.split(|it| *it == b'\n').next()?).ok()?;
    let words = Vec::from_iter(line.split([' ', '\t']).filter(|it| !it.is_empty()));
    let missing = match words[..] {
        [first, ..] if first.starts_with('/') && !is_program(Path::new(first)) => first,
        // Anything else depends on the node's directory or environment.
        ["/usr/bin/env", name] if !has_own_path && !name.contains(['/', '=']) && !name.starts_with('-') => {
            find(name).is_none().then_some(name)?
        }
        _ => return None,
    };
    Some(format!(
        "the interpreter {missing:?}; install it, or correct line 1 of {}",
        script.display()
    ))
}

fn find_in(program: &str, path: &OsStr) -> Option<PathBuf> {
    if program.contains('/') {
        return std::path::absolute(program).ok().filter(|path| is_program(path));
    }
    env::split_paths(path)
        .map(|directory| directory.join(program))
        .find(|path| is_program(path))
}

fn is_program(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn finds_only_executables_by_name_or_path() {
        let dir = tempfile::tempdir().unwrap();
        let (program, text) = (dir.path().join("server"), dir.path().join("notes"));
        for path in [&program, &text] {
            fs::write(path, "").unwrap();
        }
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&text, fs::Permissions::from_mode(0o644)).unwrap();
        let path = dir.path().as_os_str();
        assert_eq!(find_in("server", path), Some(program.clone()));
        assert_eq!(find_in("notes", path), None);
        assert_eq!(find_in(program.to_str().unwrap(), OsStr::new("")), Some(program));
        assert_eq!(find_in("absent", path), None);
    }
}
