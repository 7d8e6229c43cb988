//! Tells expiry and eviction from clients' deletions, so that loss reports can omit them.
//!
//! The mark is the case of the command's name, as in `dEL`. Command names are case-insensitive, so
//! replicas, the AOF loader and Redis execute a marked command unchanged, and the log needs no new
//! format. A client that spells a name this way only hides its deletion from loss reports.

use slotward_resp::{Args, OwnedArgs};

/// The spellings that mean expiry or eviction. Only this module may write or test them.
const AUTOMATIC_REMOVAL_NAMES: [&[u8]; 5] = [b"dEL", b"uNLINK", b"hDEL", b"sREM", b"zREM"];

/// Marks a deletion that no client has requested.
pub fn mark_automatic(command: &mut OwnedArgs) {
    let argv = command.as_args();
    if let Some(name) =
        AUTOMATIC_REMOVAL_NAMES.into_iter().find(|name| name.eq_ignore_ascii_case(&argv[0]))
    {
        *command = [name].into_iter().chain(argv.iter().skip(1)).collect();
    }
}

/// Whether a logged command has the mark.
pub fn is_automatic(argv: Args<'_>) -> bool {
    AUTOMATIC_REMOVAL_NAMES.contains(&&argv[0])
}
