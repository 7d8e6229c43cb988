//! A module with one command. See docs/start/write-a-module.md.

use valkey_module::alloc::ValkeyAlloc;
use valkey_module::{valkey_module, Context, KeyType, ValkeyError, ValkeyResult, ValkeyString};

/// `HSWAP key field expected new`: sets the field if it has the expected value. Returns 1 or 0.
fn hswap(ctx: &Context, args: Vec<ValkeyString>) -> ValkeyResult {
    let Ok([_, name, field, expected, new]) = <[ValkeyString; 5]>::try_from(args) else {
        return Err(ValkeyError::WrongArity);
    };
    let key = ctx.open_key_writable(&name);
    if !matches!(key.key_type(), KeyType::Empty | KeyType::Hash) {
        return Err(ValkeyError::WrongType);
    }
    // The SDK passes fields as C strings. It would panic on a null byte, and a panic ends the server.
    let field = field.try_as_str()?;
    if field.contains('\0') {
        return Err(ValkeyError::Str("ERR the field contains a null byte"));
    }
    if key.hash_get(field)? != Some(expected) {
        return Ok(0_i64.into());
    }
    key.hash_set(field, new);
    ctx.replicate_verbatim();
    Ok(1_i64.into())
}

valkey_module! {
    name: "hswap",
    version: 1,
    allocator: (ValkeyAlloc, ValkeyAlloc),
    data_types: [],
    commands: [
        ["hswap", hswap, "write deny-oom fast", 1, 1, 1],
    ],
}
