//! Registers data types, and accesses their values.

use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::atomic::Ordering;

use slotward_commands::Flags;
use slotward_keyspace::ValueRef;
use slotward_types::{ModuleObject, ModuleType, ModuleTypes, ModuleValue, Parts};

use super::ffi::{ERR, OK, Out, Text};
use super::keys::KeyHandle;
use super::{Context, is_identifier, register};
use crate::fiber::{abandon, fail, on_caller, request, with_state};
use crate::host::ValueAccess;
use crate::library::find_type;
use crate::lock::running;
use crate::value::{DataType, Object, TypeMethods};

functions! {
    CreateDataType => create,
    ModuleTypeGetType => type_of,
    ModuleTypeGetValue => get_value,
    ModuleTypeSetValue => set_value,
    ModuleTypeReplaceValue => replace_value,
}

const NAME_LEN: usize = 9;
const VERSION_MAX: c_int = 1023;

/// # Safety
/// `methods` is null, or points to a structure of the version in its first field.
unsafe extern "C" fn create(
    _: Context,
    name: Text,
    version: c_int,
    methods: *const TypeMethods,
) -> Option<&'static DataType> {
    // SAFETY: guaranteed by the caller.
    let methods = unsafe { TypeMethods::read(methods) }?;
    let name = name.leak();
    if let Some(callback) = methods.unsupported_callback() {
        fail(format_args!("gives the type {name} the callback {callback}, which is not supported"));
        return None;
    }
    // Its first value would make every snapshot and full sync fail, or be lost in the next restart.
    if let Some(callback) = methods.missing_callback() {
        fail(format_args!("gives the type {name} no {callback} callback, which snapshots need"));
        return None;
    }
    // Its commands would fail on those values, and a replica would miss writes.
    if ModuleTypes::was_opaque(name) && find_type(name).is_none() {
        fail(format_args!(
            "needs a restart, because values of its type {name} were stored without it"
        ));
        return None;
    }
    register(|module, registered| {
        if name.len() != NAME_LEN || !is_identifier(name) || !(0..=VERSION_MAX).contains(&version) {
            return Err(format!("the name or version of the type {name:?} is invalid"));
        }
        let is_taken = slotward_rdb::is_built_in_type(name) || find_type(name).is_some();
        if is_taken || registered.types.iter().any(|known| known.name == name) {
            return Err(format!("the type {name} already exists"));
        }
        let (version, has_saved) = (version as u64, false.into());
        let data_type: &DataType =
            Box::leak(Box::new(DataType { module, name, version, methods, has_saved }));
        registered.types.push(data_type);
        Ok(data_type)
    })
}

extern "C" fn type_of(key: KeyHandle) -> Option<&'static DataType> {
    key.inspect(|value, _| match value {
        ValueRef::Module(value) => Some(Object::of(value)?.data_type),
        _ => None,
    })?
}

/// Shows the key's value to `visit`, and keeps it alive until the command ends.
fn with_object<R>(key: KeyHandle, visit: impl FnOnce(&Object) -> R) -> Option<R> {
    type_of(key)?;
    let name = key.name()?;
    let flags = with_state(|state| state.command)?.row.flags;
    let access = match key.is_writable() {
        // Many modules open every key for writing, even in a read-only command.
        _ if flags.contains(Flags::READ) => ValueAccess::Read,
        true => ValueAccess::Write,
        false if flags.contains(Flags::WRITE) => ValueAccess::MaybeWrite,
        false => ValueAccess::Read,
    };
    let value = match request(|host| host.value(name.bytes(), access)) {
        Ok(value) => value?,
        Err(_) => substitute(key)?,
    };
    let object = Object::of(&value)?;
    if access != ValueAccess::Read {
        // The value may be another module's, whose lock only the caller can wait for.
        on_caller(|_| object.detach_views());
    }
    let result = visit(object);
    with_state(|state| state.values.push(value));
    Some(result)
}

/// What a failed command gets instead of a value that it must not change. The module has seen the type,
/// and would use the result without a check. So it is either ended, or works on a copy.
fn substitute(key: KeyHandle) -> Option<ModuleValue> {
    let copy = || {
        let value = key.inspect(|value, _| match value {
            ValueRef::Module(value) => Some(value.clone()),
            _ => None,
        })??;
        on_caller(move |_| {
            let saved = value.object.save().ok()?;
            Object::of(&value)?.data_type.load(saved.version, Parts::clone(&saved.parts)).ok()
        })
    };
    let copy = running().is_some_and(|module| module.traits.has_locks).then(copy).flatten();
    if copy.is_none() {
        abandon(format_args!("was denied a key"));
    }
    copy
}

extern "C" fn get_value(key: KeyHandle) -> *mut c_void {
    with_object(key, Object::pointer).unwrap_or_default()
}

/// # Safety
/// `pointer` is a value of this type, which the module gives up.
unsafe extern "C" fn set_value(
    key: KeyHandle,
    data_type: &'static DataType,
    pointer: *mut c_void,
) -> c_int {
    let Some(name) = key.name().filter(|_| key.is_writable()) else { return ERR };
    key.write_back();
    // SAFETY: guaranteed by the caller.
    let value = unsafe { data_type.adopt(pointer) };
    // If this is refused, the command fails, and the value is freed when it ends.
    let _stored = request(|host| host.set_value(name.bytes(), value.clone()));
    with_state(|state| state.values.push(value));
    OK
}

/// # Safety
/// `new` is a value of this type, which the module gives up if the call succeeds.
unsafe extern "C" fn replace_value(
    key: KeyHandle,
    data_type: &DataType,
    new: *mut c_void,
    old: Out<*mut c_void>,
) -> c_int {
    if !key.is_writable() || !type_of(key).is_some_and(|current| ptr::eq(current, data_type)) {
        return ERR;
    }
    old.set_some(with_object(key, |object| object.pointer.swap(new, Ordering::Relaxed)))
}
