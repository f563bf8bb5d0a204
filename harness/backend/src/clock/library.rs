//! Installs a node's copy of the preloaded library, and shares data with it.

use std::{
    fs::{self, File, Permissions},
    io::{self, Cursor, ErrorKind},
    mem::offset_of,
    num::NonZero,
    os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{
        LazyLock,
        atomic::{AtomicI64, Ordering},
    },
};

use elf::{
    ElfStream,
    abi::{PF_X, PT_LOAD},
    endian::AnyEndian,
};
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};
use procfs::{
    ProcError,
    process::{MMPermissions, MMapPath, MemoryMap, Process},
};

use super::preload::layout::{JUMP_BYTES, Settings, State, VDSO_FUNCTIONS};

/// What build.rs has compiled from `preload/`. It is empty on other platforms.
const BYTES: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/clock.so"));

/// The library, with the positions in this kernel's vDSO filled in.
static TEMPLATE: LazyLock<Result<Template, Unavailable>> = LazyLock::new(Template::new);

/// This host cannot shift clocks.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(&'static str);

/// Checks that this host can shift the clocks of processes.
///
/// # Errors
/// Fails unless it runs Linux with glibc on x86-64, and its kernel has a vDSO.
pub fn available() -> Result<(), Unavailable> {
    TEMPLATE.as_ref().map(drop).map_err(|error| *error)
}

struct Template {
    bytes: Vec<u8>,
    /// The position of the [`Settings`] in the file.
    settings: usize,
    /// The position of the [`State`], from the start of the mapping that holds the library's code.
    state: u64,
}

impl Template {
    fn new() -> Result<Self, Unavailable> {
        let symbols = symbols(BYTES).ok_or(Unavailable("clock faults need Linux with glibc on x86-64"))?;
        let position = |name| symbols.iter().find(|it| it.0 == name).expect("lib.rs exports it").1;
        // Read-only data is in the first segment, so its position is the same in the file and in memory.
        let (settings, state) = (position("FIREDRILL_SETTINGS") as usize, position("FIREDRILL_STATE"));
        let segments = ElfStream::<AnyEndian, _>::open_stream(Cursor::new(BYTES)).expect("it has symbols");
        let code = segments.segments().iter().find(|it| it.p_flags & PF_X != 0);
        let state = state - code.expect("it has code").p_vaddr / procfs::page_size() * procfs::page_size();
        let (size, functions) =
            own_vdso().ok_or(Unavailable("the kernel's vDSO is missing or has an unknown layout"))?;
        let mut bytes = BYTES.to_vec();
        let mut fill = |field: usize, values: &[u8]| bytes[settings + field..][..values.len()].copy_from_slice(values);
        fill(offset_of!(Settings, vdso_bytes), &size.to_ne_bytes());
        let functions = functions.map(u64::to_ne_bytes);
        fill(offset_of!(Settings, vdso_functions), functions.as_flattened());
        Ok(Self { bytes, settings, state })
    }

    fn get() -> io::Result<&'static Self> {
        TEMPLATE.as_ref().map_err(|error| io::Error::other(*error))
    }
}

/// Returns the symbols that a shared library exports, each with its position from the start of the loaded library.
fn symbols(library: &[u8]) -> Option<Vec<(String, u64)>> {
    let mut elf = ElfStream::<AnyEndian, _>::open_stream(Cursor::new(library)).ok()?;
    let start = elf.segments().iter().find(|it| it.p_type == PT_LOAD)?.p_vaddr;
    let (symbols, names) = elf.dynamic_symbol_table().ok()??;
    let named = symbols.iter().filter_map(|it| {
        let name = names.get(it.st_name as usize).ok()?;
        Some((name.to_owned(), it.st_value.checked_sub(start)?))
    });
    Some(named.collect())
}

/// Returns the size of the vDSO and the positions of its clock functions, which are the same in all 64-bit processes.
fn own_vdso() -> Option<(u64, [u64; VDSO_FUNCTIONS])> {
    let maps = Process::myself().ok()?.maps().ok()?;
    let (start, end) = maps.iter().find(|it| it.pathname == MMapPath::Vdso)?.address;
    // SAFETY: the vDSO is readable, and stays mapped.
    let symbols = symbols(unsafe { std::slice::from_raw_parts(start as *const u8, (end - start) as usize) })?;
    let position = |name| {
        let at = symbols.iter().find(|it| it.0 == name)?.1;
        let has_room = symbols.iter().all(|it| it.1 <= at || it.1 >= at + JUMP_BYTES as u64);
        has_room.then_some(at)
    };
    let [first, second, third] = ["__vdso_clock_gettime", "__vdso_gettimeofday", "__vdso_time"].map(position);
    Some((end - start, [first?, second?, third?]))
}

/// One node's copy of the library, which holds that node's offset.
#[derive(Debug)]
pub(super) struct Library {
    pub(super) path: PathBuf,
    file: File,
    inode: u64,
}

/// The [`State`] of one process.
pub(super) struct ProcessState {
    pub(super) version_read: u32,
    /// Why the library could not change the process's vDSO.
    pub(super) error: Option<io::Error>,
}

impl Library {
    /// Writes a copy with the offset 0 to `path`.
    pub(super) fn install(path: &Path) -> io::Result<Self> {
        if path.to_string_lossy().contains([' ', ':']) {
            return Err(io::Error::other(
                "LD_PRELOAD cannot hold a path with a space or colon; choose another `--out`",
            ));
        }
        fs::write(path, &Template::get()?.bytes)?;
        // A server may start programs as another user.
        fs::set_permissions(path, Permissions::from_mode(0o644))?;
        Self::open(path)
    }

    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        let (path, inode) = (path.to_owned(), file.metadata()?.ino());
        Ok(Self { path, file, inode })
    }

    /// Sets the offset that all processes of the node see from now on.
    pub(super) fn set(&self, offset_ns: i64, version: u32) -> io::Result<()> {
        let template = Template::get()?;
        let length = NonZero::new(template.bytes.len()).ok_or(ErrorKind::InvalidData)?;
        let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: both fields are aligned and inside the mapping. Unlike write(2), a store cannot be seen half done.
        unsafe {
            let file = mmap(None, length, access, MapFlags::MAP_SHARED, &self.file, 0)?;
            let field = |at: usize| AtomicI64::from_ptr(file.byte_add(template.settings + at).as_ptr().cast());
            field(offset_of!(Settings, offset_ns)).store(offset_ns, Ordering::SeqCst);
            field(offset_of!(Settings, version)).store(version.into(), Ordering::SeqCst);
            Ok(munmap(file, length.get())?)
        }
    }

    /// Returns whether the node's clock is wrong at the moment.
    pub(super) fn has_offset(&self) -> io::Result<bool> {
        let (mut offset_ns, at) = ([0; 8], Template::get()?.settings + offset_of!(Settings, offset_ns));
        self.file.read_exact_at(&mut offset_ns, at as u64)?;
        Ok(offset_ns != [0; 8])
    }

    /// Returns the address of this file's code in a process with these `maps`. A copy of the file does not count, because its offset never
    /// changes.
    pub(super) fn address_in(&self, maps: &[MemoryMap]) -> Option<u64> {
        let has_name =
            |it: &MemoryMap| matches!(&it.pathname, MMapPath::Path(path) if path.file_name() == self.path.file_name());
        let mut code = maps.iter().filter(|it| it.perms.contains(MMPermissions::EXECUTE));
        Some(code.find(|it| it.inode == self.inode && has_name(it))?.address.0)
    }

    /// Returns the library's state in the process of `thread`, or `None` if that process has not loaded the library or has exited.
    pub(super) fn state_in(&self, thread: u32) -> io::Result<Option<ProcessState>> {
        let opened = Process::new(thread.cast_signed()).and_then(|process| Ok((process.maps()?.0, process.mem()?)));
        let (maps, memory) = match opened {
            Ok(opened) => opened,
            Err(error @ ProcError::PermissionDenied(_)) => return Err(io::Error::other(error)),
            Err(_) => return Ok(None),
        };
        let state = Template::get()?.state;
        let read = |field: usize| {
            let (mut bytes, at) = ([0; 4], self.address_in(&maps)? + state + field as u64);
            memory.read_exact_at(&mut bytes, at).ok()?;
            Some(u32::from_ne_bytes(bytes))
        };
        let state = || {
            let error = read(offset_of!(State, error))?.cast_signed();
            Some(ProcessState {
                version_read: read(offset_of!(State, version_read))?,
                error: (error != 0).then(|| io::Error::from_raw_os_error(error)),
            })
        };
        Ok(state())
    }
}
