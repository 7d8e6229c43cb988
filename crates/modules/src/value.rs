//! Data types that modules define, and their values.
//!
//! A snapshot does not call a module under the keyspace's locks. It takes a frozen view, and saves
//! it later. A command that is about to change the value saves the outstanding views first.

use std::any::Any;
use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};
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
}

/// A registered type. Its module cannot be unloaded.
pub(crate) struct DataType {
    pub(crate) module: &'static Module,
    pub(crate) name: &'static str,
    pub(crate) version: u64,
    pub(crate) methods: TypeMethods,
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
}

impl ModuleType for DataType {
    fn load(&'static self, version: u64, parts: Parts) -> Result<ModuleValue, String> {
        let rdb_load = self.methods.rdb_load.ok_or("the type has no rdb_load callback")?;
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
pub(crate) struct Garbage(&'static DataType, AtomicPtr<c_void>);

impl Garbage {
    pub(crate) fn free(self) {
        let Garbage(data_type, pointer) = self;
        let Some(free) = data_type.methods.free else { return };
        let module = data_type.module;
        // Measured apart, so that the running command's values are not credited with it.
        if let (Err(error), _) =
            memory::measure(|| module.run_if_loaded(|| free(pointer.into_inner())))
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

    /// Call before the value may change.
    pub(crate) fn detach_snapshots(&self) {
        let frozen = std::mem::take(&mut *self.frozen.lock());
        if let Some(frozen) = frozen.upgrade() {
            // The snapshot reports a failure.
            let _saved = frozen.save();
        }
    }
}

impl ModuleObject for Object {
    fn type_name(&self) -> &'static str {
        self.data_type.name
    }

    fn save(&self) -> Result<SavedValue, String> {
        let DataType { module, name, version, methods } = self.data_type;
        let mut io = Io::new(Parts::default());
        let outcome = match methods.rdb_save {
            Some(rdb_save) => module.run_if_loaded(|| rdb_save(&raw mut io, self.pointer())),
            None => Err("the type has no rdb_save callback".into()),
        };
        outcome.map_err(|reason| {
            format!("a value of the module type {name} cannot be saved: {reason}")
        })?;
        Ok(SavedValue { type_name: name, version: *version, parts: Arc::new(io.into_parts()) })
    }

    fn freeze(self: Arc<Self>) -> Arc<dyn ModuleObject> {
        let mut current = self.frozen.lock();
        let frozen = current
            .upgrade()
            .unwrap_or_else(|| Arc::new(Frozen { object: self.clone(), saved: OnceLock::new() }));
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
        let digest = self.data_type.methods.digest?;
        let mut sequences = Sequences::default();
        self.data_type.module.run_if_loaded(|| digest(&raw mut sequences, self.pointer())).ok()?;
        Some(sequences.ended)
    }

    fn reported_bytes(&self) -> Option<usize> {
        let mem_usage = self.data_type.methods.mem_usage?;
        self.data_type.module.run_if_loaded(|| mem_usage(self.pointer())).ok()
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        self.data_type.module.discard(Garbage(self.data_type, self.pointer().into()));
    }
}

/// A snapshot's view of a value.
struct Frozen {
    object: Arc<Object>,
    saved: OnceLock<Result<SavedValue, String>>,
}

impl ModuleObject for Frozen {
    fn type_name(&self) -> &'static str {
        self.object.type_name()
    }

    fn save(&self) -> Result<SavedValue, String> {
        // The module's lock comes first, since a command holds it when it gets here.
        let save = || {
            self.object.data_type.module.locked(|| self.saved.get_or_init(|| self.object.save()))
        };
        self.saved.get().unwrap_or_else(save).clone()
    }

    fn digest_parts(&self) -> Option<Parts> {
        let data_type = self.object.data_type;
        data_type.methods.digest?;
        data_type.module.locked(|| {
            let Some(saved) = self.saved.get() else { return self.object.digest_parts() };
            // The value may have changed since, so the callback gets a copy of the saved one.
            let saved = saved.as_ref().ok()?;
            data_type.load(saved.version, Parts::clone(&saved.parts)).ok()?.object.digest_parts()
        })
    }

    fn freeze(self: Arc<Self>) -> Arc<dyn ModuleObject> {
        self
    }
}

impl Drop for Frozen {
    /// A weak reference would keep this view's allocation for as long as the value lives.
    fn drop(&mut self) {
        let mut current = self.object.frozen.lock();
        if current.strong_count() == 0 {
            *current = Weak::new();
        }
    }
}
