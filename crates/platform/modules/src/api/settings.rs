//! Registers settings, and gives them their first values.

// The ABI determines the signatures.
#![allow(clippy::too_many_arguments)]

use std::ffi::{CString, c_int, c_uint};

use super::ffi::{Array, ERR, Text, status};
use super::strings::StringRef;
use super::{Context, is_identifier, register};
use crate::setting::{
    Accessors, Applier, Getter, PrivateData, Setter, Setting, UNPREFIXED, find_setting,
    format_bool, format_choice,
};

functions! {
    RegisterBoolConfig => register_bool,
    RegisterNumericConfig => register_number,
    RegisterStringConfig => register_text,
    RegisterEnumConfig => register_choice,
    LoadConfigs => load,
}

fn add(
    name: Text,
    default: Vec<u8>,
    flags: c_uint,
    accessors: Accessors,
    applier: Applier,
    data: PrivateData,
) -> c_int {
    let added = register(|module, registered| {
        let given = name.lossy();
        let (name, alias) = match given.split_once('|') {
            Some((name, alias)) if flags & UNPREFIXED != 0 => (name, Some(alias.to_owned())),
            _ => (&*given, None),
        };
        let (full_name, is_valid) = match flags & UNPREFIXED {
            0 => (format!("{}.{name}", module.name()), is_identifier(name)),
            _ => (name.to_owned(), given.split(['.', '|']).all(is_identifier)),
        };
        let name = CString::new(name).expect("it is part of a C string");
        let setting =
            Setting { full_name, alias, default, module, name, flags, accessors, applier, data };
        let exists = |name: &str| {
            slotward_config::find(name).is_some()
                || find_setting(name).is_some()
                || registered.settings.iter().any(|known| known.is_named(name))
        };
        if !is_valid || setting.names().any(exists) {
            return Err(format!(
                "the setting {:?} is invalid or already exists",
                setting.full_name
            ));
        }
        registered.settings.push(Box::leak(Box::new(setting)));
        Ok(())
    });
    status(added.is_some())
}

extern "C" fn register_bool(
    _: Context,
    name: Text,
    default: c_int,
    flags: c_uint,
    get: Getter<c_int>,
    set: Setter<c_int>,
    applier: Applier,
    data: PrivateData,
) -> c_int {
    add(name, format_bool(default), flags, Accessors::Bool(get, set), applier, data)
}

extern "C" fn register_number(
    _: Context,
    name: Text,
    default: i64,
    flags: c_uint,
    min: i64,
    max: i64,
    get: Getter<i64>,
    set: Setter<i64>,
    applier: Applier,
    data: PrivateData,
) -> c_int {
    add(
        name,
        default.to_string().into_bytes(),
        flags,
        Accessors::Number(get, set, min..=max),
        applier,
        data,
    )
}

extern "C" fn register_text(
    _: Context,
    name: Text,
    default: Text,
    flags: c_uint,
    get: Getter<StringRef>,
    set: Setter<StringRef>,
    applier: Applier,
    data: PrivateData,
) -> c_int {
    add(name, default.bytes().to_vec(), flags, Accessors::Text(get, set), applier, data)
}

/// # Safety
/// `names` and `values` are each null or have `count` items.
unsafe extern "C" fn register_choice(
    _: Context,
    name: Text,
    default: c_int,
    flags: c_uint,
    names: Array<Text>,
    values: Array<c_int>,
    count: c_int,
    get: Getter<c_int>,
    set: Setter<c_int>,
    applier: Applier,
    data: PrivateData,
) -> c_int {
    let count = count.try_into().unwrap_or(0);
    // SAFETY: guaranteed by the caller.
    let names = unsafe { names.items(count) }.iter().map(|name| name.lossy().into_owned());
    // SAFETY: guaranteed by the caller.
    let choices = Vec::from_iter(names.zip(unsafe { values.items(count) }.iter().copied()));
    add(
        name,
        format_choice(&choices, default),
        flags,
        Accessors::Choice(get, set, choices),
        applier,
        data,
    )
}

extern "C" fn load(_: Context) -> c_int {
    let Some(module) = register(|module, _| Ok(module)) else { return ERR };
    let outcome = module.settings().into_iter().try_for_each(|setting| {
        let configured = module.request.settings.iter().rfind(|(name, _)| setting.is_named(name));
        let value = configured.map_or(&setting.default, |(_, value)| value);
        setting
            .set(value)
            .map_err(|reason| format!("invalid value for {}: {reason}", setting.full_name))
    });
    let loaded = register(|_, registered| {
        registered.has_loaded_settings = outcome.is_ok();
        outcome
    });
    status(loaded.is_some())
}
