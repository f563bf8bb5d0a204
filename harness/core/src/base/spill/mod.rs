//! Keeps the analysis of a long history in a temporary file instead of in memory.
//!
//! A thread that *spills* allocates from a memory-mapped file. The kernel caches as much of that file as fits, and evicts
//! the rest instead of killing the process. The analysis reads its lists in order, so it stays fast enough. Other
//! threads, such as those of a run in progress, are not affected.
//!
//! This works only in a program that installs the allocator:
//!
//! ```
//! #[global_allocator]
//! static ALLOCATOR: firedrill_core::base::spill::Allocator = firedrill_core::base::spill::Allocator(std::alloc::System);
//! ```

mod file;

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    path::Path,
    sync::OnceLock,
};

use file::SpillFile;

/// All threads share one file, which lasts as long as the process.
static FILE: OnceLock<SpillFile> = OnceLock::new();

thread_local! {
    static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
}

/// Makes this thread spill. The first call creates the file, without a name, in `dir` or else in the temporary directory.
/// If neither works, the thread keeps using memory.
pub fn start(dir: &Path) {
    if FILE.get().is_none()
        && let Ok(file) = tempfile::tempfile_in(dir)
            .or_else(|_| tempfile::tempfile())
            .and_then(SpillFile::map)
    {
        let _ = FILE.set(file);
    }
    set_active(true);
}

/// Returns whether this thread spills.
#[must_use]
pub fn is_active() -> bool {
    IS_ACTIVE.get()
}

/// Sets whether this thread spills. It can only after some thread has called [`start`].
pub fn set_active(is_active: bool) {
    IS_ACTIVE.set(is_active && FILE.get().is_some());
}

/// The allocator `A`, except on threads that spill. Those return to it when the disk is nearly full.
#[derive(Clone, Copy, Debug)]
pub struct Allocator<A = System>(pub A);

/// Allocates from the file if this thread spills and the file can grow.
#[inline]
fn spilled(layout: Layout, zeroed: bool) -> Option<*mut u8> {
    if !is_active() {
        return None;
    }
    let block = FILE.get()?.allocate(layout, zeroed);
    IS_ACTIVE.set(block.is_some());
    block
}

#[inline]
fn file_of(block: *mut u8) -> Option<&'static SpillFile> {
    FILE.get().filter(|file| file.contains(block))
}

// SAFETY: Each block is returned to the allocator that its address belongs to. Nothing here allocates or panics.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Allocator<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        spilled(layout, false).unwrap_or_else(|| unsafe { self.0.alloc(layout) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        spilled(layout, true).unwrap_or_else(|| unsafe { self.0.alloc_zeroed(layout) })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: The caller passes a live block with its layout.
        unsafe {
            match file_of(block) {
                Some(file) => file.free(block, layout),
                None => self.0.dealloc(block, layout),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: The caller passes a live block with its layout, and a size that is valid for its alignment.
        unsafe {
            match file_of(block) {
                None if !is_active() => return self.0.realloc(block, layout, size),
                Some(file) if file.resize(block, layout.size(), size) => return block,
                _ => {}
            }
            let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, layout.size().min(size));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests;
