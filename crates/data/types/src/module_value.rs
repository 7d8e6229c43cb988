//! Values of the types that loadable modules define.
//!
//! The keyspace and the RDB format see them only through [`ModuleObject`], so neither depends on
//! the module ABI.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

/// One item that a module has saved.
#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(missing_docs)]
pub enum Part<'a> {
    Number(u64),
    Float(f32),
    Double(f64),
    String(&'a [u8]),
}

/// A saved value. Each part is a tag and eight bytes, followed by the contents of a string.
#[derive(Debug, Clone, Default)]
pub struct Parts(Vec<u8>);

impl Parts {
    /// Appends a part.
    pub fn push(&mut self, part: Part<'_>) {
        let (tag, word) = match part {
            Part::Number(number) => (b'n', number),
            Part::Float(number) => (b'f', number.to_bits().into()),
            Part::Double(number) => (b'd', number.to_bits()),
            Part::String(bytes) => (b's', bytes.len() as u64),
        };
        self.0.push(tag);
        self.0.extend_from_slice(&word.to_le_bytes());
        if let Part::String(bytes) = part {
            self.0.extend_from_slice(bytes);
        }
    }

    /// Reads the part at `offset`, and advances past it.
    pub fn read(&self, offset: &mut usize) -> Option<Part<'_>> {
        let (tag, rest) = self.0.get(*offset..)?.split_first()?;
        let (word, rest) = rest.split_first_chunk::<8>()?;
        *offset += 1 + word.len();
        let word = u64::from_le_bytes(*word);
        Some(match tag {
            b'n' => Part::Number(word),
            b'f' => Part::Float(f32::from_bits(word as u32)),
            b'd' => Part::Double(f64::from_bits(word)),
            _ => {
                *offset += word as usize;
                Part::String(rest.get(..word as usize)?)
            }
        })
    }

    /// All parts, in order.
    pub fn iter(&self) -> impl Iterator<Item = Part<'_>> {
        let mut offset = 0;
        std::iter::from_fn(move || self.read(&mut offset))
    }

    /// The size in memory.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// The operations on a module's value. Dropping one never waits for the module.
pub trait ModuleObject: Any + Send + Sync {
    /// The type's name, which has nine characters.
    fn type_name(&self) -> &'static str;

    /// Serializes the value. May wait for the module, so the caller holds no lock but slots.
    ///
    /// # Errors
    /// If the module cannot save it. The text names the type.
    fn save(&self) -> Result<SavedValue, String>;

    /// Saves the value on trial, unless one of its type has been saved before.
    ///
    /// # Errors
    /// As [`ModuleObject::save`].
    fn check_type(&self) -> Result<(), String> {
        Ok(())
    }

    /// Saves the value for the views that still need it. Call before it may change. May wait for the module.
    fn detach_views(&self) {}

    /// Returns a view of the value as it is now. Never waits for the module.
    fn freeze(self: Arc<Self>) -> Arc<dyn ModuleObject>;

    /// Copies the value for `COPY`, if its type supports that.
    fn copy(&self, _from_key: &[u8], _to_key: &[u8]) -> Option<Arc<dyn ModuleObject>> {
        None
    }

    /// Parts that all equal values have, in any order, if the type defines a digest.
    fn digest_parts(&self) -> Option<Parts> {
        None
    }

    /// The size that the module reports, if any. This may take time in proportion to it.
    fn reported_bytes(&self) -> Option<usize> {
        None
    }
}

/// A value of a module's type. Clones refer to the same object.
#[derive(Clone)]
pub struct ModuleValue {
    /// The value itself.
    pub object: Arc<dyn ModuleObject>,
    /// An estimate of its memory, from what the module has allocated while writing it.
    pub bytes: usize,
}

impl ModuleValue {
    /// See [`ModuleObject::freeze`].
    pub fn freeze(&self) -> ModuleValue {
        ModuleValue { object: self.object.clone().freeze(), bytes: self.bytes }
    }
}

impl std::fmt::Debug for ModuleValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ModuleValue({})", self.object.type_name())
    }
}

/// A serialized value, which can be stored and passed on without its module.
#[derive(Debug, Clone)]
pub struct SavedValue {
    /// See [`ModuleObject::type_name`].
    pub type_name: &'static str,
    /// The module's version of the encoding.
    pub version: u64,
    /// What the module has saved.
    pub parts: Arc<Parts>,
}

impl ModuleObject for SavedValue {
    fn type_name(&self) -> &'static str {
        self.type_name
    }

    fn save(&self) -> Result<SavedValue, String> {
        Ok(self.clone())
    }

    fn freeze(self: Arc<Self>) -> Arc<dyn ModuleObject> {
        self
    }

    fn copy(&self, _from_key: &[u8], _to_key: &[u8]) -> Option<Arc<dyn ModuleObject>> {
        Some(Arc::new(self.clone()))
    }
}

impl From<SavedValue> for ModuleValue {
    fn from(saved: SavedValue) -> ModuleValue {
        ModuleValue { bytes: saved.parts.bytes(), object: Arc::new(saved) }
    }
}

/// A type that a loaded module has registered.
pub trait ModuleType: Sync {
    /// Builds a value from its parts.
    ///
    /// # Errors
    /// The reason why the module has rejected them.
    fn load(&'static self, version: u64, parts: Parts) -> Result<ModuleValue, String>;
}

static OPAQUE_NAMES: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// The module types that a decoder accepts, besides the built-in ones.
#[derive(Debug, Clone, Copy)]
pub struct ModuleTypes {
    /// Looks up a registered type by name.
    pub find: fn(&str) -> Option<&'static dyn ModuleType>,
    /// Whether values of all other types are kept as a [`SavedValue`].
    pub keeps_unknown: bool,
}

impl ModuleTypes {
    /// Accepts none.
    pub const NONE: ModuleTypes = ModuleTypes { find: |_| None, keeps_unknown: false };
    /// Accepts all, without decoding them.
    pub const OPAQUE: ModuleTypes = ModuleTypes { keeps_unknown: true, ..ModuleTypes::NONE };

    /// Whether this process has kept any value of this type undecoded.
    pub fn was_opaque(name: &str) -> bool {
        OPAQUE_NAMES.lock().unwrap_or_else(PoisonError::into_inner).contains(name)
    }

    /// The name under which to keep values of an unknown type, unless they are refused.
    pub fn opaque_name(&self, name: &str) -> Option<&'static str> {
        /// Names are never freed, and come from untrusted input.
        const NAMES_MAX: usize = 1024;
        if !self.keeps_unknown {
            return None;
        }
        let mut names = OPAQUE_NAMES.lock().unwrap_or_else(PoisonError::into_inner);
        if !names.contains(name) && names.len() < NAMES_MAX {
            names.insert(name.to_owned().leak());
        }
        names.get(name).copied()
    }
}
