//! Finds the slots of replicated commands that name them by number instead of by key.

use slotward_commands::{CmdError, parse_integer};
use slotward_resp::Args;
use slotward_topology::SlotRanges;

/// The slots that a `TRIMSLOTS` or `CLUSTER FLUSHSLOT` deletes, which must be locked before it runs.
/// Other commands have none.
pub fn deleted_slots(argv: Args<'_>) -> Result<SlotRanges, CmdError> {
    const INVALID: CmdError = CmdError::text("ERR Invalid or out of range slot");
    let is_word = |index: usize, word: &str| {
        index < argv.len() && argv[index].eq_ignore_ascii_case(word.as_bytes())
    };
    let int = |index: usize| parse_integer(&argv[index]).ok_or(CmdError::NotAnInteger);
    let mut slots = SlotRanges::new();
    let mut insert = |first, last| {
        let number = |index| u16::try_from(int(index)?).map_err(|_| INVALID);
        slots.insert_range(number(first)?, number(last)?).map_err(|_| INVALID)
    };
    match argv.len() {
        argc @ 3.. if is_word(0, "TRIMSLOTS") => {
            if !is_word(1, "RANGES") || int(2)?.checked_mul(2) != Some(argc as i64 - 3) {
                return Err(CmdError::Syntax);
            }
            (3..argc).step_by(2).try_for_each(|index| insert(index, index + 1))?;
        }
        3.. if is_word(0, "CLUSTER") && is_word(1, "FLUSHSLOT") => insert(2, 2)?,
        _ => {}
    }
    Ok(slots)
}
