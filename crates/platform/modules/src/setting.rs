//! Settings that modules register. The module stores the value, and has callbacks to access it.

use std::ffi::{CString, c_char, c_int, c_uint};

use slotward_types::number::parse_integer;

use crate::api::strings::{OwnedString, StringRef};
use crate::api::{Context, OK};
use crate::library::loaded;
use crate::module::Module;

const IMMUTABLE: c_uint = 1;
const HIDDEN: c_uint = 1 << 4;
const PROTECTED: c_uint = 1 << 5;
const MEMORY: c_uint = 1 << 7;
const BITFLAGS: c_uint = 1 << 8;
pub(crate) const UNPREFIXED: c_uint = 1 << 9;

/// A pointer that is only passed back to the module.
pub(crate) type PrivateData = usize;
pub(crate) type Getter<T> = extern "C" fn(*const c_char, PrivateData) -> T;
pub(crate) type Setter<T> = extern "C" fn(*const c_char, T, PrivateData, *mut StringRef) -> c_int;
pub(crate) type Applier = Option<extern "C" fn(Context, PrivateData, *mut StringRef) -> c_int>;

pub(crate) enum Accessors {
    Bool(Getter<c_int>, Setter<c_int>),
    Number(Getter<i64>, Setter<i64>, std::ops::RangeInclusive<i64>),
    Text(Getter<StringRef>, Setter<StringRef>),
    Choice(Getter<c_int>, Setter<c_int>, Vec<(String, c_int)>),
}

/// A module's setting.
pub struct Setting {
    /// `module.name`, or the name alone if the module has asked for that.
    pub full_name: String,
    /// Another name, which only a setting without a prefix can have.
    pub alias: Option<String>,
    /// The default value, as `CONFIG GET` shows it.
    pub default: Vec<u8>,
    pub(crate) module: &'static Module,
    pub(crate) name: CString,
    pub(crate) flags: c_uint,
    pub(crate) accessors: Accessors,
    pub(crate) applier: Applier,
    pub(crate) data: PrivateData,
}

/// Looks up a setting of a loaded module, ignoring case.
pub fn find_setting(name: &str) -> Option<&'static Setting> {
    loaded().into_iter().flat_map(Module::settings).find(|setting| setting.is_named(name))
}

pub(crate) fn format_bool(value: c_int) -> Vec<u8> {
    if value == 0 { b"no".to_vec() } else { b"yes".to_vec() }
}

/// The name of a value, or else the names of its bits.
pub(crate) fn format_choice(choices: &[(String, c_int)], value: c_int) -> Vec<u8> {
    if let Some((name, _)) = choices.iter().find(|(_, known)| *known == value) {
        return name.clone().into_bytes();
    }
    let included = choices.iter().filter(|(_, bits)| *bits != 0 && value & bits == *bits);
    Vec::from_iter(included.map(|(name, _)| name.as_str())).join(" ").into_bytes()
}

impl Setting {
    /// Its full name, and its alias.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.full_name.as_str()).chain(self.alias.as_deref())
    }

    /// Whether this is one of its names, ignoring case.
    pub fn is_named(&self, name: &str) -> bool {
        self.names().any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Whether it is set only when the module is loaded.
    pub fn is_immutable(&self) -> bool {
        self.flags & IMMUTABLE != 0
    }

    /// Whether patterns do not match it.
    pub fn is_hidden(&self) -> bool {
        self.flags & HIDDEN != 0
    }

    /// Whether a change needs `enable-protected-configs`.
    pub fn is_protected(&self) -> bool {
        self.flags & PROTECTED != 0
    }

    /// Returns the value.
    ///
    /// # Errors
    /// If the module's callback fails.
    pub fn get(&self) -> Result<Vec<u8>, String> {
        let name = self.name.as_ptr();
        self.module.run_if_loaded(|| match &self.accessors {
            Accessors::Bool(get, _) => format_bool(get(name, self.data)),
            Accessors::Number(get, ..) => get(name, self.data).to_string().into_bytes(),
            Accessors::Text(get, _) => get(name, self.data).bytes().to_vec(),
            Accessors::Choice(get, _, choices) => format_choice(choices, get(name, self.data)),
        })
    }

    /// Stores a value. Call [`Setting::apply`] once all settings of a change are stored.
    ///
    /// # Errors
    /// If the value is invalid, or the module rejects it.
    pub fn set(&self, value: &[u8]) -> Result<(), String> {
        let text = String::from_utf8_lossy(value).to_ascii_lowercase();
        match &self.accessors {
            Accessors::Bool(_, set) => match text.as_str() {
                "yes" => self.store(*set, 1),
                "no" => self.store(*set, 0),
                _ => Err("argument must be 'yes' or 'no'".into()),
            },
            Accessors::Number(_, set, range) => {
                let number = if self.flags & MEMORY != 0 {
                    slotward_config::parse_memory(&text)
                        .map_err(|_| "argument must be a memory value")?
                } else {
                    parse_integer(value).ok_or("argument couldn't be parsed into an integer")?
                };
                if !range.contains(&number) {
                    return Err(format!(
                        "argument must be between {} and {} inclusive",
                        range.start(),
                        range.end()
                    ));
                }
                self.store(*set, number)
            }
            Accessors::Text(_, set) => self.store(*set, OwnedString::new(value).get()),
            Accessors::Choice(_, set, choices) => {
                self.store(*set, self.parse_choice(choices, &text)?)
            }
        }
    }

    /// Tells the module that the value has changed.
    ///
    /// # Errors
    /// If the module rejects the change.
    pub fn apply(&self) -> Result<(), String> {
        self.applier
            .map_or(Ok(()), |apply| self.call(&|error| apply(Context::CURRENT, self.data, error)))
    }

    fn parse_choice(&self, choices: &[(String, c_int)], text: &str) -> Result<c_int, String> {
        let words =
            if self.flags & BITFLAGS != 0 { text.split_whitespace().collect() } else { vec![text] };
        let mut value = 0;
        for word in words {
            let Some((_, bits)) = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(word))
            else {
                let names =
                    Vec::from_iter(choices.iter().map(|(name, _)| name.as_str())).join(", ");
                return Err(format!("argument(s) must be one of the following: {names}"));
            };
            value |= bits;
        }
        Ok(value)
    }

    fn store<T: Copy>(&self, set: Setter<T>, value: T) -> Result<(), String> {
        self.call(&|error| set(self.name.as_ptr(), value, self.data, error))
    }

    /// Runs a callback that returns a status, and may hand over a string with the reason.
    fn call(&self, callback: &dyn Fn(*mut StringRef) -> c_int) -> Result<(), String> {
        self.module.run_if_loaded(|| {
            let mut error = StringRef::default();
            let status = callback(&raw mut error);
            let reason = String::from_utf8_lossy(error.bytes()).into_owned();
            // SAFETY: the callback has left the string null, or handed over its reference.
            unsafe { crate::api::strings::slotward_free_string(Context::CURRENT, error) };
            if status == OK { Ok(()) } else { Err(reason) }
        })?
    }
}
