//! The value of an `INFO` field. A reply has over 200 of them, so most are written without
//! allocating.

use std::borrow::Cow;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};

use slotward_runtime::memory::write_human_bytes;

/// A field's value. Integers and strings convert with `into`.
pub enum Value<'a> {
    /// A count.
    Unsigned(u64),
    /// A number that may be negative.
    Signed(i64),
    /// A number with two decimal places.
    Decimal(f64),
    /// A size such as `1.50M`.
    HumanBytes(u64),
    /// Text without line breaks.
    Text(Cow<'a, str>),
}

impl Value<'_> {
    /// Appends the line of a field with this name and value.
    pub fn write_line(&self, name: &str, out: &mut String) {
        out.push_str(name);
        out.push(':');
        self.write(out);
        out.push_str("\r\n");
    }

    fn write(&self, out: &mut String) {
        match self {
            Value::Unsigned(number) => out.push_str(itoa::Buffer::new().format(*number)),
            Value::Signed(number) => out.push_str(itoa::Buffer::new().format(*number)),
            Value::Decimal(number) => {
                let _infallible = write!(out, "{number:.2}");
            }
            Value::HumanBytes(bytes) => write_human_bytes(*bytes, out),
            Value::Text(text) => out.push_str(text),
        }
    }
}

macro_rules! from_integers {
    ($variant:ident($wide:ty): $($narrow:ty),*) => {$(
        impl From<$narrow> for Value<'_> {
            fn from(number: $narrow) -> Self {
                Value::$variant(number as $wide)
            }
        }
    )*};
}

from_integers!(Unsigned(u64): bool, u16, u32, u64, usize);
from_integers!(Signed(i64): i32, i64);

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Value::Text(text.into())
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Value::Text(text.into())
    }
}

/// The value of a counter.
pub fn count(counter: &AtomicU64) -> Value<'static> {
    counter.load(Ordering::Relaxed).into()
}
