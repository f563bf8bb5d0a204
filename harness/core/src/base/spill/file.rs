//! A sparse file that is mapped once and divided into equal slots. The first slot is a heap of small blocks. Each other
//! slot holds one large block, which can therefore grow without being copied.
//!
//! Disk space is reserved before it is handed out, because writing to a hole on a full disk raises `SIGBUS`.

use std::{
    alloc::Layout,
    cell::Cell,
    fs::File,
    io,
    num::NonZero,
    ptr,
    sync::{Arc, Mutex},
};

use dlmalloc::Dlmalloc;
use nix::{
    fcntl::{FallocateFlags, fallocate},
    sys::{
        mman::{MapFlags, MmapAdvise, ProtFlags, madvise, mmap, munmap},
        resource::{Resource, getrlimit},
        statvfs::fstatvfs,
    },
};

use crate::base::lock;

const SLOTS: usize = 128;
const SLOT_BYTES: usize = 64 << 30;
const FILE_BYTES: usize = SLOTS * SLOT_BYTES;
/// Disk space is reserved and released in multiples of this, which is a multiple of every page size.
const UNIT_BYTES: usize = 4 << 20;
const ALIGNMENT_MAX: usize = 4096;
/// Blocks from this size get a slot of their own while one is free.
pub(super) const LARGE_BYTES: usize = 32 << 20;
/// Disk space that is left for reports and other programs.
const DISK_FREE_MIN: u64 = 256 << 20;

pub(super) struct SpillFile {
    mapping: Arc<Mapping>,
    heap: Mutex<Dlmalloc<HeapSlot>>,
    /// Whether each slot is in use.
    slots: Mutex<[bool; SLOTS]>,
}

impl SpillFile {
    /// Maps an empty file.
    pub(super) fn map(file: File) -> io::Result<Self> {
        let mapping = Arc::new(Mapping::new(file)?);
        let mut heap = Dlmalloc::new_with_allocator(HeapSlot {
            mapping: Arc::clone(&mapping),
            used: Cell::new(0),
        });
        heap.set_granularity(UNIT_BYTES);
        Ok(Self {
            mapping,
            heap: Mutex::new(heap),
            slots: Mutex::new(std::array::from_fn(|slot| slot == 0)),
        })
    }

    #[inline]
    pub(super) fn contains(&self, block: *mut u8) -> bool {
        self.mapping.offset(block) < FILE_BYTES
    }

    /// Returns `None` if the disk is nearly full.
    #[inline(never)]
    pub(super) fn allocate(&self, layout: Layout, zeroed: bool) -> Option<*mut u8> {
        let (size, align) = (layout.size(), layout.align());
        if (LARGE_BYTES..=SLOT_BYTES).contains(&size) && align <= ALIGNMENT_MAX {
            let mut slots = lock(&self.slots);
            if let Some(slot) = slots.iter().position(|is_used| !is_used) {
                // A free slot is a hole, which reads as zeros.
                slots[slot] = self.mapping.resize(slot, 0, size);
                return slots[slot].then(|| self.mapping.address(slot * SLOT_BYTES));
            }
        }
        let mut heap = lock(&self.heap);
        // SAFETY: The size and alignment come from a valid layout.
        let block = unsafe {
            match zeroed {
                true => heap.calloc(size, align),
                false => heap.malloc(size, align),
            }
        };
        (!block.is_null()).then_some(block)
    }

    /// Returns whether the block could be resized in place.
    pub(super) fn resize(&self, block: *mut u8, from: usize, to: usize) -> bool {
        let slot = self.mapping.offset(block) / SLOT_BYTES;
        slot > 0 && self.mapping.resize(slot, from, to)
    }

    /// # Safety
    /// `block` must be a live block of this file, with this layout.
    #[inline(never)]
    pub(super) unsafe fn free(&self, block: *mut u8, layout: Layout) {
        match self.mapping.offset(block) / SLOT_BYTES {
            // SAFETY: The first slot's blocks come from the heap.
            0 => unsafe { lock(&self.heap).free(block, layout.size(), layout.align()) },
            // A slot that still holds data is never used again.
            slot => lock(&self.slots)[slot] = !self.mapping.resize(slot, layout.size(), 0),
        }
    }
}

struct Mapping {
    file: File,
    start: usize,
}

impl Mapping {
    fn new(file: File) -> io::Result<Self> {
        // Beyond this limit, reserving space raises SIGXFSZ.
        if getrlimit(Resource::RLIMIT_FSIZE)?.0 < FILE_BYTES as u64 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let length = const { NonZero::new(FILE_BYTES).unwrap() };
        let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: The kernel chooses the address, and the file has no name by which another program could change it. The
        // advice is only a hint, and covers only the new mapping.
        let start = unsafe {
            let start = mmap(None, length, access, MapFlags::MAP_SHARED, &file, 0)?;
            let _ = madvise(start, FILE_BYTES, MmapAdvise::MADV_DONTDUMP);
            // Large blocks are read in order, so large reads pay off.
            let large = start.byte_add(SLOT_BYTES);
            let _ = madvise(large, FILE_BYTES - SLOT_BYTES, MmapAdvise::MADV_HUGEPAGE);
            start.as_ptr().expose_provenance()
        };
        Ok(Self { file, start })
    }

    fn address(&self, offset: usize) -> *mut u8 {
        ptr::with_exposed_provenance_mut(self.start + offset)
    }

    #[inline]
    fn offset(&self, block: *mut u8) -> usize {
        block.addr().wrapping_sub(self.start)
    }

    /// Reserves or releases disk space, so that a slot holds `to` instead of `from` bytes. Returns whether it worked.
    #[expect(clippy::cast_possible_wrap, reason = "offsets are below `FILE_BYTES`")]
    fn resize(&self, slot: usize, from: usize, to: usize) -> bool {
        if to > SLOT_BYTES {
            return false;
        }
        let (from, to) = (from.next_multiple_of(UNIT_BYTES), to.next_multiple_of(UNIT_BYTES));
        let (offset, length) = (slot * SLOT_BYTES + from.min(to), from.abs_diff(to));
        let change = |flags| fallocate(&self.file, flags, offset as i64, length as i64).is_ok();
        let release = || change(FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE);
        if to <= from {
            return to == from || release();
        }
        let free = fstatvfs(&self.file).map_or(0, |it| it.blocks_available().saturating_mul(it.fragment_size()));
        let is_reserved = free >= length as u64 + DISK_FREE_MIN && change(FallocateFlags::empty());
        if !is_reserved {
            // A failed reservation may have taken some space.
            release();
        }
        is_reserved
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        if let Some(start) = ptr::NonNull::new(self.address(0)) {
            // SAFETY: Only a mapping that was never allocated from is dropped.
            let _ = unsafe { munmap(start.cast(), FILE_BYTES) };
        }
    }
}

/// Grows and shrinks the heap at its end.
struct HeapSlot {
    mapping: Arc<Mapping>,
    used: Cell<usize>,
}

impl HeapSlot {
    fn resize(&self, to: usize) -> bool {
        let is_resized = self.mapping.resize(0, self.used.get(), to);
        if is_resized {
            self.used.set(to);
        }
        is_resized
    }
}

// SAFETY: Each region is reserved on disk, and directly follows the previous one. The heap therefore has one segment.
unsafe impl dlmalloc::Allocator for HeapSlot {
    fn alloc(&self, size: usize) -> (*mut u8, usize, u32) {
        let end = self.used.get();
        match self.resize(end.saturating_add(size)) {
            true => (self.mapping.address(end), size, 0),
            false => (ptr::null_mut(), 0, 0),
        }
    }

    fn free_part(&self, segment: *mut u8, _: usize, size: usize) -> bool {
        self.resize(self.mapping.offset(segment) + size)
    }

    fn can_release_part(&self, _: u32) -> bool {
        true
    }

    fn remap(&self, _: *mut u8, _: usize, _: usize, _: bool) -> *mut u8 {
        ptr::null_mut()
    }

    fn free(&self, _: *mut u8, _: usize) -> bool {
        false
    }

    fn allocates_zeros(&self) -> bool {
        false
    }

    fn page_size(&self) -> usize {
        ALIGNMENT_MAX
    }
}
