//! Converts errors of the backing directory to errno values.

use std::io;

use nix::errno::Errno;

/// Converts an I/O error from the backing directory to an errno.
pub(super) trait ToErrno<T> {
    fn errno(self) -> Result<T, Errno>;
}

impl<T> ToErrno<T> for io::Result<T> {
    fn errno(self) -> Result<T, Errno> {
        self.map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
    }
}
