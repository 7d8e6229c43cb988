//! Reading an RDB stream, entry by entry.

use std::io::Read;

use slotward_keyspace::{EncodingLimits, Value};
use slotward_types::UnixMillis;

use crate::error::{RdbError, display_key};
use crate::input::{Input, ReadLimits};
use crate::keydb;
use crate::module_data::{self, ModuleData};
use crate::modules;
use crate::values::{DecodedValue, read_value};
use crate::wire::{
    MAGIC, MAGIC_COMPRESSED, MAGIC_VALKEY, VERSION_READ_MAX, VERSION_VALKEY_MIN,
    VERSION_WITH_CHECKSUM, is_known_version, kind_for_version, op,
};

/// An item decoded from a stream.
#[derive(Debug)]
pub enum Event {
    /// An auxiliary metadata field, such as the server version.
    Aux {
        /// The field's name.
        name: Vec<u8>,
        /// The field's value.
        value: Vec<u8>,
    },
    /// Selects the database for the following entries.
    Select(u64),
    /// A size hint for the current database.
    Resize {
        /// Number of keys.
        keys: u64,
        /// Number of keys with a TTL.
        volatile: u64,
    },
    /// A key.
    Entry(Entry),
    /// A key that cannot be loaded.
    Skipped {
        /// The key.
        key: Vec<u8>,
        /// The value's module type, with [`Reader::skipping_modules`]. `None` for an empty
        /// collection, which some buggy versions wrote.
        module: Option<String>,
    },
    /// Supported module auxiliary data.
    ModuleData(ModuleData),
    /// The type name of unsupported module auxiliary data, with [`Reader::skipping_modules`].
    SkippedModuleData(String),
    /// A function library's source code.
    Function(Vec<u8>),
    /// The stream is complete and its checksum is valid.
    End,
}

/// A decoded key and value.
#[derive(Debug)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Value,
    /// The expiry time, if any.
    pub expires_at: Option<UnixMillis>,
}

/// Reads a stream of any supported version.
///
/// Reads ahead. After [`Event::End`], use [`Reader::into_rest`] to recover the bytes that follow
/// the stream.
pub struct Reader<'l, R> {
    pub(crate) input: Input<R>,
    pub(crate) limits: &'l EncodingLimits,
    /// The stream's version, once its first bytes were read.
    pub(crate) version: Option<u32>,
    /// Whether this reads a batch of entries, which has no end marker.
    pub(crate) is_batch: bool,
    /// Whether unsupported module data is reported and skipped instead of causing an error.
    pub(crate) skips_modules: bool,
}

impl<'l, R: Read> Reader<'l, R> {
    /// A reader at the beginning of a stream. Values are encoded under `limits`.
    pub fn new(source: R, limits: &'l EncodingLimits, read_limits: ReadLimits) -> Self {
        let input = Input::new(source, read_limits);
        Reader { input, limits, version: None, is_batch: false, skips_modules: false }
    }

    /// Reports and skips unsupported module data. By default such data is an error, because the
    /// loaded data set would be incomplete.
    pub fn skipping_modules(mut self) -> Self {
        self.skips_modules = true;
        self
    }

    /// Stream offset of the next event, or of the error after a failure.
    pub fn position(&self) -> u64 {
        self.input.position()
    }

    /// The stream's version.
    ///
    /// # Errors
    /// If the magic bytes or the version are invalid.
    pub fn version(&mut self) -> Result<u32, RdbError> {
        Ok(match self.version {
            Some(version) => version,
            None => *self.version.insert(read_version(&mut self.input)?),
        })
    }

    /// Returns the source and any bytes read past the end of the stream.
    pub fn into_rest(self) -> (R, Vec<u8>) {
        self.input.into_rest()
    }

    /// Reads the next event.
    ///
    /// # Errors
    /// If the stream is corrupt, truncated or has unsupported content. Reading cannot continue
    /// afterwards.
    pub fn next_event(&mut self) -> Result<Event, RdbError> {
        let version = self.version()?;
        self.read_event(version).map_err(|error| match error {
            RdbError::Corrupt(_)
            | RdbError::UnknownKind { .. }
            | RdbError::UnknownOpcode(_)
            | RdbError::BadCompression
                if !is_known_version(version) =>
            {
                RdbError::InUnknownVersion { version, error: Box::new(error) }
            }
            error => error,
        })
    }

    /// Skips what modules have attached to the next key.
    fn skip_key_metadata(&mut self) -> Result<(), RdbError> {
        let input = &mut self.input;
        for _ in 0..input.length()? {
            let class: [u8; 4] = input.array()?;
            if modules::skip_parts(input)? && !self.skips_modules {
                return Err(RdbError::ModuleData(display_key(&class)));
            }
        }
        Ok(())
    }

    fn read_event(&mut self, version: u32) -> Result<Event, RdbError> {
        if self.is_batch && self.input.buffered().is_empty() {
            return Ok(Event::End);
        }
        let mut expires_at = None;
        loop {
            let input = &mut self.input;
            match input.byte()? {
                op::EXPIRES_MS => {
                    expires_at = Some(UnixMillis(i64::from_le_bytes(input.array()?)));
                }
                op::EXPIRES_S => {
                    let seconds = i64::from(i32::from_le_bytes(input.array()?));
                    expires_at = Some(UnixMillis(seconds * 1000));
                }
                op::IDLE => _ = input.length()?,
                op::FREQUENCY => _ = input.byte()?,
                op::KEY_META if version < VERSION_VALKEY_MIN => self.skip_key_metadata()?,
                // In Valkey, the name and slot ranges of a running import. Later commands complete or
                // undo it.
                op::KEY_META => {
                    input.string()?;
                    for _ in 0..input.length()?.saturating_mul(2) {
                        input.length()?;
                    }
                }
                op::SLOT_INFO => {
                    for _ in 0..3 {
                        input.length()?;
                    }
                }
                op::AUX => {
                    let name = input.string()?;
                    let value = input.string()?;
                    // A field may stand between a key and its expiry time, which must not be lost.
                    if expires_at.is_none() && name != keydb::TIMESTAMP {
                        return Ok(Event::Aux { name, value });
                    }
                }
                op::SELECT => return Ok(Event::Select(input.length()?)),
                op::RESIZE => {
                    return Ok(Event::Resize { keys: input.length()?, volatile: input.length()? });
                }
                op::FUNCTION => return Ok(Event::Function(input.string()?)),
                op::FUNCTION_PRE_GA => {
                    return Err(RdbError::Unsupported(
                        "functions in the pre-release Redis 7 format",
                    ));
                }
                op::MODULE_AUX => {
                    let type_id = input.length()?;
                    if let Some(data) = module_data::read(input, type_id)? {
                        return Ok(Event::ModuleData(data));
                    }
                    let module = modules::type_name(type_id);
                    if !modules::skip_aux(input)? {
                        continue;
                    }
                    return if self.skips_modules {
                        Ok(Event::SkippedModuleData(module))
                    } else {
                        Err(RdbError::ModuleData(module))
                    };
                }
                op::END => {
                    verify_checksum(input, version)?;
                    return Ok(Event::End);
                }
                byte @ op::FIRST.. => return Err(RdbError::UnknownOpcode(byte)),
                byte => return self.read_entry(version, byte, expires_at),
            }
        }
    }

    /// Reads the key and value that follow a type byte.
    fn read_entry(
        &mut self,
        version: u32,
        byte: u8,
        expires_at: Option<UnixMillis>,
    ) -> Result<Event, RdbError> {
        let key = self.input.string()?;
        let unknown = || RdbError::unknown_kind(&key, version, byte);
        let value_kind = kind_for_version(version, byte).ok_or_else(unknown)?;
        let found = read_value(&mut self.input, value_kind, self.limits);
        match found.map_err(|error| error.with_key(&key))? {
            DecodedValue::Value(mut value) => {
                if version == keydb::VERSION {
                    keydb::read_member_expiries(&mut self.input, &mut value)?;
                }
                Ok(Event::Entry(Entry { key, value, expires_at }))
            }
            DecodedValue::Empty => Ok(Event::Skipped { key, module: None }),
            DecodedValue::Module(module) if self.skips_modules => {
                Ok(Event::Skipped { key, module: Some(module) })
            }
            DecodedValue::Module(module) => {
                Err(RdbError::ModuleValue { key: display_key(&key), module })
            }
        }
    }
}

/// Parses the header: `REDIS` and four digits, or `VALKEY` and three digits.
fn read_version<R: Read>(input: &mut Input<R>) -> Result<u32, RdbError> {
    let head: [u8; 9] = input.array()?;
    if head.starts_with(MAGIC_COMPRESSED) {
        return Err(RdbError::StreamCompression);
    }
    let digits = head.strip_prefix(MAGIC).or_else(|| head.strip_prefix(MAGIC_VALKEY));
    let digits = digits.filter(|digits| digits.iter().all(u8::is_ascii_digit));
    let digits = digits.ok_or(RdbError::BadMagic)?;
    let version = digits.iter().fold(0, |number, digit| number * 10 + u32::from(digit - b'0'));
    if (1..=VERSION_READ_MAX).contains(&version) {
        Ok(version)
    } else {
        Err(RdbError::BadVersion(version))
    }
}

fn verify_checksum<R: Read>(input: &mut Input<R>, version: u32) -> Result<(), RdbError> {
    if version < VERSION_WITH_CHECKSUM {
        return Ok(());
    }
    let computed = input.crc();
    let stored = u64::from_le_bytes(input.array()?);
    // Zero stands for "not computed" (`rdbchecksum no`).
    if stored == 0 || stored == computed { Ok(()) } else { Err(RdbError::BadChecksum) }
}
