//! `VREM` and `VSETATTR`.

use crate::call::Call;
use crate::error::CmdError;

pub(super) fn vrem(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let element = call.arg(2);
    let exists = call.db.vector_set(&key)?.is_some_and(|set| set.find(element).is_some());
    if exists {
        let set = call.db.vector_set_mut(&key)?.expect("the set exists");
        set.remove(element);
        call.db.remove_if_empty(&key);
        call.effects.add_changes(1);
    }
    call.reply.boolean(exists);
    Ok(())
}

pub(super) fn vsetattr(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let name = call.arg(2);
    let attributes = call.arg(3);
    let found = call.db.vector_set(&key)?.and_then(|set| set.find(name));
    if let Some(element) = found {
        let set = call.db.vector_set_mut(&key)?.expect("the set exists");
        set.set_attributes(element, Some(attributes).filter(|text| !text.is_empty()));
        call.effects.add_changes(1);
    }
    call.reply.boolean(found.is_some());
    Ok(())
}
