//! Finds code whose calls for the time bypass libfaketime.
//!
//! A library that is loaded with `RTLD_DEEPBIND` or `dlmopen` prefers the C library's functions to preloaded ones. The dynamic linker
//! writes the address of each imported function into a slot of the importing file, so those slots show which function it calls.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Mutex,
};

use elf::{
    ElfStream,
    abi::{PT_LOAD, SHT_RELA},
    endian::AnyEndian,
};
use firedrill_core::base::lock;
use procfs::process::{MMPermissions, MMapPath, MemoryMap};

/// The functions of the C library that return the wall-clock time.
const FUNCTIONS: [&str; 5] = ["clock_gettime", "gettimeofday", "time", "timespec_get", "ftime"];
/// How many files' slots are remembered.
const CACHED_MAX: usize = 4096;

/// Returns a file of process `pid`, other than `library`, whose clock functions are bound to the real ones. Files below `disk` are
/// not opened.
pub(super) fn file_with_real_clock(pid: u32, library: &Path, disk: Option<&Path>) -> Option<PathBuf> {
    let process = crate::procfs::process(pid)?;
    let (maps, memory) = (process.maps().ok()?.0, process.mem().ok()?);
    let code = || maps.iter().filter(|it| it.perms.contains(MMPermissions::EXECUTE));
    let real = Vec::from_iter(
        code()
            .filter(|it| has_real_clock(it))
            .map(|it| it.address.0..it.address.1),
    );
    let is_real = |slot: u64| {
        let mut address = [0; 8];
        let is_read = memory.read_exact_at(&mut address, slot).is_ok();
        is_read && real.iter().any(|it| it.contains(&u64::from_ne_bytes(address)))
    };
    let programs = BTreeSet::from_iter(code().map(|it| it.inode));
    let mut starts = maps.iter().filter(|it| it.offset == 0 && programs.contains(&it.inode));
    starts.find_map(|start| match &start.pathname {
        MMapPath::Path(path) if path != library && !disk.is_some_and(|disk| path.starts_with(disk)) => {
            let mut slots = cached_slots(pid, path, start.inode).into_iter();
            slots.any(|slot| is_real(start.address.0 + slot)).then(|| path.clone())
        }
        _ => None,
    })
}

fn has_real_clock(map: &MemoryMap) -> bool {
    match &map.pathname {
        MMapPath::Vdso => true,
        MMapPath::Path(path) => ["/libc.so", "/libc-2."]
            .iter()
            .any(|it| path.to_string_lossy().contains(it)),
        _ => false,
    }
}

fn cached_slots(pid: u32, path: &Path, inode: u64) -> Vec<u64> {
    static CACHE: Mutex<BTreeMap<(PathBuf, u64), Vec<u64>>> = Mutex::new(BTreeMap::new());
    let key = (path.to_owned(), inode);
    if let Some(slots) = lock(&CACHE).get(&key) {
        return slots.clone();
    }
    // The process may have exited, which says nothing about the file.
    let Ok(file) = File::open(format!("/proc/{pid}/root{}", path.display())) else {
        return Vec::new();
    };
    let (slots, mut cache) = (slots(file).unwrap_or_default(), lock(&CACHE));
    if cache.len() == CACHED_MAX {
        cache.clear();
    }
    cache.entry(key).or_insert(slots).clone()
}

/// Returns the slot of each imported clock function, in bytes from the start of the loaded file.
fn slots(file: File) -> Option<Vec<u64>> {
    let mut elf = ElfStream::<AnyEndian, _>::open_stream(file).ok()?;
    let start = elf.segments().iter().find(|it| it.p_type == PT_LOAD)?.p_vaddr;
    let (symbols, names) = elf.dynamic_symbol_table().ok()??;
    let is_clock = |name: u32| names.get(name as usize).is_ok_and(|it| FUNCTIONS.contains(&it));
    let imported = (0..)
        .zip(symbols.iter())
        .filter(|(_, it)| it.is_undefined() && is_clock(it.st_name));
    let imported: Vec<u32> = imported.map(|(index, _)| index).collect();
    let tables = elf.section_headers().iter().filter(|it| it.sh_type == SHT_RELA);
    let mut slots = Vec::new();
    for table in Vec::from_iter(tables.filter(|_| !imported.is_empty()).copied()) {
        let relocations = elf.section_data_as_relas(&table).ok()?;
        let bound = relocations.filter(|it| imported.contains(&it.r_sym));
        slots.extend(bound.filter_map(|it| it.r_offset.checked_sub(start)));
    }
    Some(slots)
}
