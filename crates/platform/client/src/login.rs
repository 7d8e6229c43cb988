//! The login of both clients.

use slotward_resp::KnownError;

/// The `AUTH` command. An empty name means the default user, in the form that servers without ACLs
/// accept too.
pub fn auth_command<'a>(user: &'a [u8], password: &'a [u8]) -> Vec<&'a [u8]> {
    if user.is_empty() { vec![b"AUTH", password] } else { vec![b"AUTH", user, password] }
}

/// Whether a tool can go on after this error reply to `AUTH`. Its password may come from the
/// environment and be meant for other servers, so one that needs none is not a failure.
pub(crate) fn is_harmless(refusal: &str) -> bool {
    KnownError::NoPasswordSet.matches(refusal)
}
