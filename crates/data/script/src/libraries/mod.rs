//! The libraries available to scripts in addition to Lua's: `cjson`, `cmsgpack`, `struct`, `bit`.
//!
//! They match Redis's behaviour, including error messages and quirks, because existing scripts
//! depend on it.

mod bit;
mod cjson;
mod cmsgpack;
mod layout;
mod patterns;
mod stack;
#[cfg(test)]
mod tests;

pub use cjson::SharedSettings;

/// Makes the library tables `cjson`, `cmsgpack`, `struct`, `bit`. The caller puts them into the
/// sandbox and makes them read-only.
///
/// Also replaces the `string` functions whose run time is unbounded.
pub fn tables(lua: &mlua::Lua) -> mlua::Result<Vec<(&'static str, mlua::Table)>> {
    stack::run::<()>(lua, |stack| {
        stack.get_field(stack::GLOBALS, c"string");
        set_functions(stack, patterns::FUNCTIONS);
        stack.pop(1);
    })?;
    let make_table = |functions: &'static [stack::Entry]| {
        stack::run(lua, move |stack| {
            stack.push_table();
            set_functions(stack, functions);
        })
    };
    Ok(vec![
        ("cjson", stack::run(lua, cjson::push_shared_library)?),
        ("cmsgpack", make_table(cmsgpack::FUNCTIONS)?),
        ("struct", make_table(layout::FUNCTIONS)?),
        ("bit", make_table(bit::FUNCTIONS)?),
    ])
}

/// Sets functions in the table on top.
fn set_functions(stack: stack::Stack<'_>, functions: &[stack::Entry]) {
    for (name, function) in functions {
        stack.push_function(*function, 0);
        stack.set_field(-2, name);
    }
}
