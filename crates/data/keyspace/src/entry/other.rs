//! The types that share one kind code, since an entry has only 16.

use std::ptr::NonNull;

use slotward_suggest::Suggestions;
use slotward_types::ModuleValue;

use super::{Collection, Foreign, OTHER, Payload};
use crate::collections::VectorSet;
use crate::value::{Value, ValueRef};

#[derive(Clone)]
pub(crate) enum Other {
    Suggestions(Suggestions),
    Module(ModuleValue),
    VectorSet(Box<VectorSet>),
}

impl Other {
    pub(super) fn value(&self) -> ValueRef<'_> {
        match self {
            Other::Suggestions(suggestions) => ValueRef::Suggestions(suggestions),
            Other::Module(value) => ValueRef::Module(value),
            Other::VectorSet(set) => ValueRef::VectorSet(set),
        }
    }

    pub(super) fn into_value(self) -> Value {
        match self {
            Other::Suggestions(suggestions) => Value::Suggestions(Box::new(suggestions)),
            Other::Module(value) => Value::Module(value),
            Other::VectorSet(set) => Value::VectorSet(set),
        }
    }
}

/// Implements `Collection` for a variant. The casts are valid because `Foreign` is transparent.
macro_rules! variant {
    ($name:ident, $variant:ident) => {
        impl Collection for Foreign<$name> {
            const CODE: u8 = OTHER;

            fn payload(self) -> Payload<'static> {
                Payload::Other(Box::new(Other::$variant(self.0)))
            }

            unsafe fn downcast(payload: NonNull<u8>) -> Option<NonNull<Self>> {
                // SAFETY: the payload is a `Box<Other>`, with no other active reference.
                match unsafe { payload.cast::<NonNull<Other>>().read().as_mut() } {
                    Other::$variant(value) => Some(NonNull::from(value).cast()),
                    _ => None,
                }
            }

            unsafe fn downcast_ref(payload: NonNull<u8>) -> Option<NonNull<Self>> {
                // SAFETY: the payload is a `Box<Other>`.
                match unsafe { payload.cast::<NonNull<Other>>().read().as_ref() } {
                    Other::$variant(value) => Some(NonNull::from(value).cast()),
                    _ => None,
                }
            }

            fn empty() -> Self {
                unreachable!("these values are inserted whole")
            }
        }
    };
}
variant!(Suggestions, Suggestions);
variant!(ModuleValue, Module);

impl Collection for VectorSet {
    const CODE: u8 = OTHER;

    fn payload(self) -> Payload<'static> {
        Payload::Other(Box::new(Other::VectorSet(Box::new(self))))
    }

    unsafe fn downcast(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a `Box<Other>`, with no other active reference.
        match unsafe { payload.cast::<NonNull<Other>>().read().as_mut() } {
            Other::VectorSet(set) => Some(NonNull::from(&mut **set)),
            _ => None,
        }
    }

    unsafe fn downcast_ref(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a `Box<Other>`.
        match unsafe { payload.cast::<NonNull<Other>>().read().as_ref() } {
            Other::VectorSet(set) => Some(NonNull::from(&**set)),
            _ => None,
        }
    }

    fn empty() -> Self {
        unreachable!("a vector set cannot be created without a shape")
    }
}
