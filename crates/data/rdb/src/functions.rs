//! The payload format of `FUNCTION DUMP` and `FUNCTION RESTORE`: RDB-encoded libraries, followed by
//! the `DUMP` footer.

use crate::dump::{verify_footer, with_footer};
use crate::error::RdbError;
use crate::input::{Input, ReadLimits};
use crate::output::Output;
use crate::wire::op;

/// Serializes libraries, given their source code.
pub fn dump_functions<'t>(sources: impl IntoIterator<Item = &'t [u8]>, compress: bool) -> Vec<u8> {
    let mut out = Output::new(compress);
    for text in sources {
        out.byte(op::FUNCTION);
        out.string(text);
    }
    with_footer(out.bytes)
}

/// Returns the source code of the libraries in a payload.
///
/// # Errors
/// [`RdbError::BadVersion`] or [`RdbError::BadChecksum`] if the footer is invalid; any other error
/// if the payload is corrupt or contains other data.
pub fn restore_functions(
    payload: &[u8],
    read_limits: ReadLimits,
) -> Result<Vec<Vec<u8>>, RdbError> {
    let (body, _) = verify_footer(payload)?;
    let mut input = Input::new(body, read_limits);
    let mut sources = Vec::new();
    loop {
        match input.byte() {
            Ok(op::FUNCTION) => sources.push(input.string()?),
            Ok(op::FUNCTION_PRE_GA) => {
                return Err(RdbError::Unsupported("functions in the pre-release Redis 7 format"));
            }
            Ok(_) => return Err(RdbError::NotAFunction),
            // End of input.
            Err(_) => return Ok(sources),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_round_trip() {
        let sources = [&b"#!lua name=a\nredis.register_function('f', function() end)"[..], b"x"];
        let payload = dump_functions(sources, true);
        assert_eq!(restore_functions(&payload, ReadLimits::default()).unwrap(), sources);
        assert!(restore_functions(&payload[1..], ReadLimits::default()).is_err());
        let nothing = dump_functions([], true);
        assert!(restore_functions(&nothing, ReadLimits::default()).unwrap().is_empty());
        let value =
            crate::dump(&slotward_keyspace::ValueRef::String(slotward_keyspace::Str::Int(1)), true);
        assert!(
            restore_functions(&value, ReadLimits::default()).is_err(),
            "a value is not a function"
        );
    }
}
