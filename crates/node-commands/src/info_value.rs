//! The value of an `INFO` field. A reply has over 200 of them, so most are written without
//! allocating.

use std::borrow::Cow;
use std::fmt::Write;

use slotward_node_base::platform::memory::write_human_bytes;

/// A field's value. Integers and strings convert with `into`.
pub(super) enum Value<'a> {
    Unsigned(u64),
    Signed(i64),
    /// A number with two decimal places.
    Decimal(f64),
    /// A size such as `1.50M`.
    HumanBytes(u64),
    Text(Cow<'a, str>),
}

impl Value<'_> {
    pub(super) fn write(&self, out: &mut String) {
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
