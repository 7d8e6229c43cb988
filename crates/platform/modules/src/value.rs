//! Data types that modules define, and their values.
//!
//! A snapshot does not call a module under the keyspace's locks. It takes a frozen view, and saves
//! it later. An outstanding view is saved before its value is changed or freed. So a view
//! does not keep a deleted value alive, whose `free` the module expects before the key is used again.

use std::any::Any;
use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use slotward_types::{ModuleObject, ModuleType, ModuleValue, Parts, SavedValue};

use crate::api::digest::Sequences;
use crate::api::io::Io;
use crate::api::memory;
use crate::api::strings::{OwnedString, StringRef};
use crate::module::Module;

/// `RedisModuleTypeMethods`. Callbacks that are never used are declared as addresses.
#[repr(C)]
#[derive(Default, Clone, Copy)]
pub(crate) struct TypeMethods {
    version: u64,
    rdb_load: Option<extern "C" fn(*mut Io, c_int) -> *mut c_void>,
    rdb_save: Option<extern "C" fn(*mut Io, *mut c_void)>,
    aof_rewrite: usize,
    mem_usage: Option<extern "C" fn(*mut c_void) -> usize>,
    digest: Option<extern "C" fn(*mut Sequences, *mut c_void)>,
    free: Option<extern "C" fn(*mut c_void)>,
    // Since version 2.
    aux_load: usize,
    aux_save: usize,
    aux_save_triggers: c_int,
    // Since version 3.
    free_effort: usize,
    unlink: usize,
    copy: Option<extern "C" fn(StringRef, StringRef, *mut c_void) -> *mut c_void>,
    defrag: usize,
    // Since version 4.
    mem_usage2: usize,
    free_effort2: usize,
    unlink2: usize,
    copy2: usize,
    // Since version 5.
    aux_save2: usize,
}

impl TypeMethods {
    /// Copies the fields that the module's version of the structure has.
    ///
    /// # Safety
    /// `methods` points to a structure of the version in its first field.
    pub(crate) unsafe fn read(methods: *const TypeMethods) -> Option<TypeMethods> {
        let mut copy = TypeMethods::default();
        // SAFETY: guaranteed by the caller. Each version is a prefix of the next.
        unsafe {
            let bytes = match methods.cast::<u64>().as_ref()? {
                0 => return None,
                1 => std::mem::offset_of!(TypeMethods, aux_load),
                2 => std::mem::offset_of!(TypeMethods, free_effort),
                3 => std::mem::offset_of!(TypeMethods, mem_usage2),
                4 => std::mem::offset_of!(TypeMethods, aux_save2),
                _ => size_of::<TypeMethods>(),
            };
            std::ptr::copy_nonoverlapping(methods.cast::<u8>(), (&raw mut copy).cast(), bytes);
        }
        Some(copy)
    }

    /// A callback that is never called, and without which the module would lose or corrupt state.
    pub(crate) fn unsupported_callback(&self) -> Option<&'static str> {
        if self.aux_save_triggers != 0 && (self.aux_save != 0 || self.aux_save2 != 0) {
            return Some("aux_save");
        }
        (self.unlink != 0 || self.unlink2 != 0).then_some("unlink")
    }

    /// A callback that the type lacks, and without which its values cannot be stored.
    pub(crate) fn missing_callback(&self) -> Option<&'static str> {
        if self.rdb_save.is_none() {
            return Some("rdb_save");
        }
        self.rdb_load.is_none().then_some("rdb_load")
    }
}

/// A registered type. Its module cannot be unloaded.
pub(crate) struct DataType {
    pub(crate) module: &'static Module,
    pub(crate) name: &'static str,
    pub(crate) version: u64,
    pub(crate) methods: TypeMethods,
    /// Whether any value has been saved.
    pub(crate) has_saved: AtomicBool,
}

impl DataType {
    /// Takes ownership of a module's value.
    ///
    /// # Safety
    /// `pointer` is a value of this type that has no other owner: the type's callbacks get it, and free it.
    pub(crate) unsafe fn adopt(&'static self, pointer: *mut c_void) -> ModuleValue {
        let object = Object { data_type: self, pointer: pointer.into(), frozen: Mutex::default() };
        ModuleValue { object: Arc::new(object), bytes: size_of::<Object>() }
    }

    /// `pointer` is a live value of this type.
    fn save(&'static self, pointer: *mut c_void) -> Result<SavedValue, String> {
        let DataType { module, name, version, methods, has_saved } = self;
        let mut io = Io::new(Parts::default());
        let rdb_save = methods.rdb_save.expect("checked when the type was created");
        module.run_if_loaded(|| rdb_save(&raw mut io, pointer)).map_err(|reason| {
            format!("a value of the module type {name} cannot be saved: {reason}")
        })?;
        has_saved.store(true, Ordering::Relaxed);
        Ok(SavedValue { type_name: name, version: *version, parts: Arc::new(io.into_parts()) })
    }

    /// `pointer` is a live value of this type.
    fn digest(&'static self, pointer: *mut c_void) -> Option<Parts> {
        let digest = self.methods.digest?;
        let mut sequences = Sequences::default();
        self.module.run_if_loaded(|| digest(&raw mut sequences, pointer)).ok()?;
        Some(sequences.ended)
    }
}

impl ModuleType for DataType {
    fn load(&'static self, version: u64, parts: Parts) -> Result<ModuleValue, String> {
        let rdb_load = self.methods.rdb_load.expect("checked when the type was created");
        let saved_bytes = parts.bytes();
        let mut io = Io::new(parts);
        let (pointer, allocated_bytes) = memory::measure(|| {
            self.module.run_if_loaded(|| rdb_load(&raw mut io, version as c_int))
        });
        let pointer = pointer?;
        let module = self.module.name();
        if pointer.is_null() {
            return Err(format!("the module '{module}' rejected it (encoding version {version})"));
        }
        // SAFETY: the type's `rdb_load` has just created the value.
        let mut value = unsafe { self.adopt(pointer) };
        if !io.is_fully_read() {
            return Err(format!("the module '{module}' did not read what was saved"));
        }
        // The module may use an allocator of its own.
        value.bytes += saved_bytes.max(allocated_bytes.max(0) as usize);
        Ok(value)
    }
}

/// A value that is no longer used.
pub(crate) struct Garbage(&'static DataType, AtomicPtr<c_void>, Weak<Frozen>);

impl Garbage {
    pub(crate) fn free(self) {
        let Garbage(data_type, pointer, frozen) = self;
        Frozen::detach(&frozen);
        let Some(free) = data_type.methods.free else { return };
        let module = data_type.module;
        if let Err(error) = module.run_if_loaded(|| free(pointer.into_inner()))
            && module.is_loaded()
        {
            tracing::warn!("a value was not freed: {error}");
        }
    }
}

/// A live value.
pub(crate) struct Object {
    pub(crate) data_type: &'static DataType,
    pub(crate) pointer: AtomicPtr<c_void>,
    /// The view of the current contents, if a snapshot has one.
    frozen: Mutex<Weak<Frozen>>,
}

impl Object {
    /// `None` for a value that was stored without its module.
    pub(crate) fn of(value: &ModuleValue) -> Option<&Object> {
        (&*value.object as &dyn Any).downcast_ref()
    }

    pub(crate) fn pointer(&self) -> *mut c_void {
        self.pointer.load(Ordering::Relaxed)
    }
}

impl ModuleObject for Object {
    fn type_name(&self) -> &'static str {
        self.data_type.name
    }

    fn save(&self) -> Result<SavedValue, String> {
        self.data_type.save(self.pointer())
    }

    fn check_type(&self) -> Result<(), String> {
        if self.data_type.has_saved.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.save().map(drop)
    }

    fn detach_views(&self) {
        let frozen = std::mem::take(&mut *self.frozen.lock());
        Frozen::detach(&frozen);
    }

    fn freeze(self: Arc<Self>) -> Arc<dyn ModuleObject> {
        let mut current = self.frozen.lock();
        let frozen = current.upgrade().unwrap_or_else(|| {
            Arc::new(Frozen {
                data_type: self.data_type,
                pointer: self.pointer().into(),
                object: Arc::downgrade(&self),
                detached: OnceLock::new(),
            })
        });
        *current = Arc::downgrade(&frozen);
        frozen
    }

    fn copy(&self, from_key: &[u8], to_key: &[u8]) -> Option<Arc<dyn ModuleObject>> {
        let copy = self.data_type.methods.copy?;
        let from = OwnedString::new(from_key);
        let to = OwnedString::new(to_key);
        let pointer = self
            .data_type
            .module
            .run_if_loaded(|| copy(from.get(), to.get(), self.pointer()))
            .ok()?;
        // SAFETY: the type's `copy` has just created the value.
        (!pointer.is_null()).then(|| unsafe { self.data_type.adopt(pointer) }.object)
    }

    fn digest_parts(&self) -> Option<Parts> {
        self.data_type.digest(self.pointer())
    }

    fn reported_bytes(&self) -> Option<usize> {
        let mem_usage = self.data_type.methods.mem_usage?;
        self.data_type.module.run_if_loaded(|| mem_usage(self.pointer())).ok()
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        let frozen = std::mem::take(self.frozen.get_mut());
        self.data_type.module.discard(Garbage(self.data_type, self.pointer().into(), frozen));
    }
}

/// A snapshot's view of a value.
struct Frozen {
    data_type: &'static DataType,
    /// Valid and unchanged under the module's lock, for as long as `detached` is not set.
    pointer: AtomicPtr<c_void>,
    object: Weak<Object>,
    detached: OnceLock<Detached>,
}

/// What a view needs of a value that has changed or is gone.
struct Detached {
    saved: Result<SavedValue, String>,
    digest: Option<Parts>,
}

impl Frozen {
    fn pointer(&self) -> *mut c_void {
        self.pointer.load(Ordering::Relaxed)
    }

    /// Makes the view independent of its value, if it is still in use. Its snapshot reports a failure.
    fn detach(view: &Weak<Frozen>) {
        let Some(view) = view.upgrade() else { return };
        let data_type = view.data_type;
        data_type.module.locked(|| {
            view.detached.get_or_init(|| Detached {
                saved: data_type.save(view.pointer()),
                digest: data_type.digest(view.pointer()),
            });
        });
    }

    /// Calls `live` with the value, or `detached` with what was kept of it.
    fn read<R>(&self, live: impl FnOnce(*mut c_void) -> R, detached: impl Fn(&Detached) -> R) -> R {
        if let Some(kept) = self.detached.get() {
            return detached(kept);
        }
        self.data_type.module.locked_when_idle(|| match self.detached.get() {
            Some(kept) => detached(kept),
            None => live(self.pointer()),
        })
    }
}

impl ModuleObject for Frozen {
    fn type_name(&self) -> &'static str {
        self.data_type.name
    }

    fn save(&self) -> Result<SavedValue, String> {
        self.read(|pointer| self.data_type.save(pointer), |kept| kept.saved.clone())
    }

    fn digest_parts(&self) -> Option<Parts> {
        self.read(|pointer| self.data_type.digest(pointer), |kept| kept.digest.clone())
    }

    fn freeze(self: Arc<Self>) -> Arc<dyn ModuleObject> {
        self
    }
}

impl Drop for Frozen {
    /// A weak reference would keep this view's allocation for as long as the value lives.
    fn drop(&mut self) {
        let Some(object) = self.object.upgrade() else { return };
        let mut current = object.frozen.lock();
        if current.strong_count() == 0 {
            *current = Weak::new();
        }
    }
}
