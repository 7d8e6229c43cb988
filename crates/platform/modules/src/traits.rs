//! What a library's file says about the way its code must be run.

use elf::ElfBytes;
use elf::abi::{DT_NEEDED, PT_TLS};
use elf::endian::AnyEndian;

/// Beginnings of the C library's functions whose effect depends on the calling thread. With `dl…` and
/// `syscall`, a module could reach any of the others.
const PER_THREAD: &[&str] = &[
    "__cxa_thread",
    "__res_",
    "__tls_",
    "dl",
    "feenable",
    "feset",
    "gettid",
    "mtx_",
    "prctl",
    "pthread_",
    "sched_",
    "sigaltstack",
    "sigprocmask",
    "syscall",
    "thrd_",
    "tss_",
    "uselocale",
];

/// Beginnings of the functions that take a lock. Rust's locks use `syscall`.
const LOCKING: &[&str] = &[
    "__cxa_guard",
    "mtx_",
    "pthread_mutex_",
    "pthread_rwlock_",
    "pthread_spin_",
    "sem_",
    "syscall",
];

/// Libraries that have no per-thread state or locks but those behind the functions above.
const SYSTEM_LIBRARIES: &[&str] =
    &["ld-linux", "libasan.", "libc.", "libdl.", "libgcc_s.", "libm.", "libpthread.", "librt."];

/// Properties of a module's code. In doubt, the first two are set.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Traits {
    /// It could tell threads apart, so all of its code must run on the same one.
    pub(crate) needs_one_thread: bool,
    /// It may hold locks of its own, which stay locked if a callback is cut short.
    pub(crate) has_locks: bool,
    /// It is written in Rust, and a panic releases its locks before it aborts.
    pub(crate) unwinds: bool,
}

impl Traits {
    const UNKNOWN: Traits = Traits { needs_one_thread: true, has_locks: true, unwinds: false };

    /// Reads the library at `path`. A bare name is left to the dynamic linker's search.
    pub(crate) fn of(path: &str) -> Traits {
        let file = path.contains('/').then(|| std::fs::read(path).ok()).flatten();
        file.and_then(|file| Traits::parse(&file)).unwrap_or(Traits::UNKNOWN)
    }

    fn parse(file: &[u8]) -> Option<Traits> {
        let elf = ElfBytes::<AnyEndian>::minimal_parse(file).ok()?;
        let (symbols, names) = elf.dynamic_symbol_table().ok()??;
        let mut imports = Vec::new();
        for symbol in symbols.iter().filter(elf::symbol::Symbol::is_undefined) {
            imports.push(names.get(symbol.st_name as usize).ok()?);
        }
        let mut has_other_libraries = false;
        for entry in elf.dynamic().ok()??.iter().filter(|entry| entry.d_tag == DT_NEEDED) {
            let library = names.get(entry.d_val() as usize).ok()?;
            has_other_libraries |= !starts_with_any(library, SYSTEM_LIBRARIES);
        }
        let has_thread_locals = elf.segments()?.iter().any(|segment| segment.p_type == PT_TLS);
        let imports_any = |prefixes| imports.iter().any(|name| starts_with_any(name, prefixes));
        let compilers = match elf.section_header_by_name(".comment").ok()? {
            Some(header) => String::from_utf8_lossy(elf.section_data(&header).ok()?.0),
            None => "".into(),
        };
        let has_locks = has_other_libraries || imports_any(LOCKING);
        Some(Traits {
            needs_one_thread: has_thread_locals || has_locks || imports_any(PER_THREAD),
            has_locks,
            unwinds: compilers.contains("rustc") && imports_any(&["_Unwind_RaiseException"]),
        })
    }
}

fn starts_with_any(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}
