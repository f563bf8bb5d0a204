//! Finds code whose calls for the time bypass libfaketime.
//!
//! Such code has the address of a real clock function in its static data. The dynamic linker puts it there for a library that is loaded
//! with `RTLD_DEEPBIND` or `dlmopen`. Other code looks the function up itself, with `dlsym` or in the vDSO, as a Go library does.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{Cursor, Read, Seek},
    ops::Range,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::Path,
    sync::Mutex,
};

use elf::{
    ElfStream,
    abi::{EI_NIDENT, PF_W, PT_LOAD},
    endian::AnyEndian,
    file::{Elf64_Ehdr, FileHeader, parse_ident},
    segment::{ProgramHeader, SegmentTable},
};
use firedrill_core::base::lock;
use memchr::memmem::Finder;
use procfs::process::{MMPermissions, MMapPath, MemoryMap};

/// The functions of the C library and the vDSO that return the wall-clock time. libfaketime does not replace the last two.
const FUNCTIONS: [&str; 7] = [
    "clock_gettime",
    "gettimeofday",
    "time",
    "timespec_get",
    "ftime",
    "ntp_gettime",
    "ntp_gettimex",
];
/// Parts of the names of the C library, and of the dynamic linker. Both hold real addresses without bypassing anything.
const C_LIBRARY: [&str; 2] = ["/libc.so", "/libc-2."];
const LINKER: [&str; 2] = ["/ld-linux", "/ld-2."];
/// How many bytes are read at once.
const CHUNK: u64 = 1 << 20;
/// How many C libraries' functions are remembered.
const CACHED_MAX: usize = 64;

/// A process that loads no library is searched at one in this many inspections.
const SEARCH_PERIOD: u32 = 8;

/// The state of [`WallClocks::unaffected`](super::WallClocks::unaffected) for one process.
#[derive(Debug, Default)]
pub struct ProcessWatch {
    /// The size of the code of its libraries at the last inspection.
    libraries_kib: Option<u64>,
    /// The inspections since that size changed.
    inspections: u32,
}

impl ProcessWatch {
    /// Counts an inspection of process `pid`, and returns whether it should include a search.
    pub(super) fn is_due(&mut self, pid: u32) -> bool {
        let status = crate::procfs::process(super::program::live_thread(pid)).and_then(|it| it.status().ok());
        self.count(status.and_then(|it| it.vmlib))
    }

    fn count(&mut self, libraries_kib: Option<u64>) -> bool {
        let is_same = std::mem::replace(&mut self.libraries_kib, libraries_kib) == libraries_kib;
        self.inspections = if is_same { self.inspections.wrapping_add(1) } else { 0 };
        // The first search may come before the dynamic linker has bound the new library.
        self.inspections == 1 || self.inspections.is_multiple_of(SEARCH_PERIOD)
    }
}

/// Describes a file of process `pid` that bypasses `library`, or may do so. Files below `disk` are not read, because the harness serves
/// that file system itself.
pub(super) fn bypass(pid: u32, library: &Path, disk: Option<&Path>) -> Option<String> {
    let thread = super::program::live_thread(pid);
    let process = crate::procfs::process(thread)?;
    let (maps, memory) = (process.maps().ok()?.0, process.mem().ok()?);
    // A process without the library has either not started yet, or is reported for that.
    let preloaded = MMapPath::Path(library.to_owned());
    maps.iter().find(|it| it.pathname == preloaded)?;
    let code = maps.iter().filter(|it| it.perms.contains(MMPermissions::EXECUTE));
    let programs = BTreeSet::from_iter(code.map(|it| it.inode));
    let starts = maps.iter().filter(|it| it.offset == 0 && programs.contains(&it.inode));
    let (mut real, mut files) = (Vec::new(), Vec::new());
    let describe = |path: &Path, problem: &str| Some(format!("process {pid} has loaded {}, {problem}", path.display()));
    let is_one_of = |path: &Path, names: [&str; 2]| names.iter().any(|it| path.to_string_lossy().contains(it));
    for start in starts {
        let (base, end) = start.address;
        let functions = match &start.pathname {
            MMapPath::Vdso => clock_functions(Cursor::new(read(&memory, base, end - base)?))?,
            MMapPath::Path(path) if disk.is_some_and(|disk| path.starts_with(disk)) => {
                return describe(path, "which is on the FUSE disk and cannot be inspected");
            }
            MMapPath::Path(path) if is_one_of(path, C_LIBRARY) => match functions_of_c_library(thread, path, start) {
                Some(functions) => functions,
                None => return describe(path, "which cannot be inspected; it may have been replaced"),
            },
            MMapPath::Path(path) if path != library && !is_one_of(path, LINKER) => {
                files.push((path, start));
                continue;
            }
            _ => continue,
        };
        real.extend(functions.iter().map(|offset| (base + offset).to_ne_bytes()));
    }
    let finders = Vec::from_iter(real.iter().map(Finder::new));
    let has_real_address = |data: Vec<u8>| finders.iter().any(|it| it.find(&data).is_some());
    let pages = process.open_relative("pagemap").ok();
    let is_bypassing = |start: &MemoryMap| {
        let segments = static_data(&memory, start, &maps).into_iter().flatten();
        let used = segments.flat_map(chunks).filter(|it| !is_unused(pages.as_ref(), it));
        let mut data = used.filter_map(|it| read(&memory, it.start, it.end - it.start));
        data.any(has_real_address)
    };
    let (path, _) = files.into_iter().find(|(_, start)| is_bypassing(start))?;
    describe(
        path,
        "which bypasses libfaketime; it must not be loaded with RTLD_DEEPBIND or dlmopen, use ntp_gettime, or look up a clock function \
         in the C library or the vDSO itself",
    )
}

fn read(file: &File, at: u64, length: u64) -> Option<Vec<u8>> {
    let mut bytes = vec![0; length.try_into().ok()?];
    let read = file.read_at(&mut bytes, at).ok()?;
    bytes.truncate(read);
    Some(bytes)
}

fn chunks(addresses: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    // Aligned, so that no address is split between two chunks.
    let starts = (addresses.start & !7..addresses.end).step_by(CHUNK as usize);
    starts.map(move |start| start..addresses.end.min(start + CHUNK))
}

/// Returns whether `/proc/PID/pagemap` shows that no page of a whole chunk is in memory or in swap. A program may reserve gigabytes of
/// zeroed data, and use little of it.
fn is_unused(pages: Option<&File>, chunk: &Range<u64>) -> bool {
    const PRESENT_OR_SWAPPED: u64 = 0b11 << 62;
    let size = procfs::page_size();
    let (first, end) = (chunk.start / size, chunk.end.div_ceil(size));
    let is_absent = |entry: &[u8; 8]| u64::from_ne_bytes(*entry) & PRESENT_OR_SWAPPED == 0;
    let pages = pages.filter(|_| chunk.end - chunk.start == CHUNK);
    let entries = pages.and_then(|pages| read(pages, first * 8, (end - first) * 8));
    entries.is_some_and(|it| it.as_chunks().0.iter().all(is_absent))
}

/// Returns the addresses of the writable segments of the ELF file whose first mapping is `start`. Memory shows them even if the file has
/// been deleted.
fn static_data(memory: &File, start: &MemoryMap, maps: &[MemoryMap]) -> Option<Vec<Range<u64>>> {
    let base = start.address.0;
    let bytes = read(memory, base, size_of::<Elf64_Ehdr>() as u64)?;
    let (ident, rest) = bytes.split_at_checked(EI_NIDENT)?;
    let header = FileHeader::parse_tail(parse_ident::<AnyEndian>(ident).ok()?, rest).ok()?;
    let length = u64::from(header.e_phnum) * u64::from(header.e_phentsize);
    let table = read(memory, base + header.e_phoff, length)?;
    let segments = SegmentTable::new(header.endianness, header.class, &table).into_iter();
    let loaded = Vec::from_iter(segments.filter(|it| it.p_type == PT_LOAD));
    let origin = base.checked_sub(loaded.first()?.p_vaddr)?;
    // A small file has its first page in several mappings. Counted from any but the first, the segments are not where the file is mapped.
    let is_mapped = |segment: &ProgramHeader| {
        let at = origin + segment.p_vaddr;
        let map = maps.iter().find(|it| (it.address.0..it.address.1).contains(&at));
        map.is_some_and(|it| it.inode == start.inode && it.offset + (at - it.address.0) == segment.p_offset)
    };
    let writable = loaded.iter().filter(|it| it.p_flags & PF_W != 0);
    let is_start = writable.clone().filter(|it| it.p_filesz > 0).all(is_mapped);
    is_start.then(|| Vec::from_iter(writable.map(|it| origin + it.p_vaddr..origin + it.p_vaddr + it.p_memsz)))
}

fn functions_of_c_library(pid: u32, path: &Path, map: &MemoryMap) -> Option<Vec<u64>> {
    type DeviceAndInode = ((i32, i32), u64);
    static CACHE: Mutex<BTreeMap<DeviceAndInode, Vec<u64>>> = Mutex::new(BTreeMap::new());
    let (key, mut cache) = ((map.dev, map.inode), lock(&CACHE));
    if !cache.contains_key(&key) {
        // The path counts from the process's root if it has its own mounts, and from ours if it is in a chroot.
        let paths = [format!("/proc/{pid}/root{}", path.display()).into(), path.to_owned()];
        let mut files = paths.iter().filter_map(|path| File::open(path).ok());
        let file = files.find(|file| file.metadata().is_ok_and(|it| it.ino() == map.inode))?;
        if cache.len() == CACHED_MAX {
            cache.clear();
        }
        cache.insert(key, clock_functions(file)?);
    }
    cache.get(&key).cloned()
}

/// Returns the position of each clock function that a shared library defines, in bytes from the start of the loaded file.
fn clock_functions(file: impl Read + Seek) -> Option<Vec<u64>> {
    let mut elf = ElfStream::<AnyEndian, _>::open_stream(file).ok()?;
    let start = elf.segments().iter().find(|it| it.p_type == PT_LOAD)?.p_vaddr;
    let (symbols, names) = elf.dynamic_symbol_table().ok()??;
    let is_clock = |name: &str| FUNCTIONS.contains(&name.trim_start_matches("__vdso_").trim_start_matches("__kernel_"));
    let defined = symbols.iter().filter(|it| !it.is_undefined());
    let clocks = defined.filter(|it| names.get(it.st_name as usize).is_ok_and(is_clock));
    let positions = BTreeSet::from_iter(clocks.filter_map(|it| it.st_value.checked_sub(start)));
    Some(Vec::from_iter(positions))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_library_is_searched_at_once_and_again() {
        let mut watch = ProcessWatch::default();
        let due = (0..20).filter(|at| watch.count(Some(if *at < 11 { 100 } else { 104 })));
        assert_eq!(Vec::from_iter(due), [0, 1, 8, 11, 12, 19]);
    }
}
