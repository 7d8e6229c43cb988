//! Handler support for blocking commands.
//!
//! A handler never blocks. If it finds no data, it writes the non-blocking reply (used in
//! transactions and scripts) and declares its keys with [`Call::wait_for`]. If the client can
//! block, the server discards that reply and reruns the handler with the same arguments once a key
//! is ready. Clients are served in FIFO order under the changed key's slot lock, before any other
//! command sees the change. On timeout, the client gets a null array or [a partial
//! result](WaitFor::accepts_partial).
//!
//! On a retry, the server locks only the slots of keys that may be ready and of keys that the
//! client is not blocked on (see [`Call::is_locked`]). Changes are propagated as non-blocking
//! commands.

use std::ops::Range;

use slotward_keyspace::{Key, Kind, WakeMask};
use slotward_resp::OwnedArgs;
use slotward_types::UnixMillis;

use crate::call::Call;
use crate::error::CmdError;
use crate::number::{parse_double, parse_integer};

/// The condition that a blocked command waits for.
#[derive(Debug, Clone)]
pub struct WaitFor {
    /// Argument indexes of the keys.
    pub keys: Range<usize>,
    /// The value types that make a key ready.
    pub wake_mask: WakeMask,
    /// The deadline; `None` blocks forever.
    pub deadline: Option<UnixMillis>,
    /// The command to retry instead of the original, such as `XREAD` with `$` resolved. Its keys
    /// must be at the same indexes.
    pub retry_args: Option<OwnedArgs>,
    /// On timeout or key deletion, the client gets the handler's latest reply.
    pub accepts_partial: bool,
    /// When to retry even if no key has changed.
    pub retry_at: Option<UnixMillis>,
}

impl Call<'_> {
    /// Requests a retry once one of the keys holds a value of this kind.
    pub(crate) fn wait_for(
        &mut self,
        keys: Range<usize>,
        kind: Kind,
        deadline: Option<UnixMillis>,
    ) {
        let wake_mask = WakeMask::of(kind);
        self.effects.wait_for(WaitFor {
            retry_at: None,
            keys,
            wake_mask,
            deadline,
            retry_args: None,
            accepts_partial: false,
        });
    }

    /// Whether the key's slot is locked. Can be false only on a retry for a client blocked on
    /// several keys.
    #[inline]
    pub(crate) fn is_locked(&self, key: &Key<'_>) -> bool {
        self.db.holds(key.slot)
    }

    /// Parses a timeout in fractional seconds and returns the deadline. Zero means no deadline.
    ///
    /// # Errors
    /// If the timeout is not a number, is negative or is too large.
    pub(crate) fn timeout_seconds(&self, index: usize) -> Result<Option<UnixMillis>, CmdError> {
        let text = self.arg(index);
        let seconds = parse_double(text)
            .ok_or(CmdError::text("ERR timeout is not a float or out of range"))?;
        let millis = (seconds * 1000.0).ceil();
        if millis >= i64::MAX as f64 {
            return Err(CmdError::text("ERR timeout is out of range"));
        }
        self.deadline_after(millis as i64)
    }

    /// Parses a timeout in milliseconds and returns the deadline. Zero means no deadline.
    ///
    /// # Errors
    /// If the timeout is not an integer, is negative or is too large.
    pub(crate) fn timeout_millis(&self, index: usize) -> Result<Option<UnixMillis>, CmdError> {
        let millis = parse_integer(self.arg(index))
            .ok_or(CmdError::text("ERR timeout is not an integer or out of range"))?;
        self.deadline_after(millis)
    }

    fn deadline_after(&self, millis: i64) -> Result<Option<UnixMillis>, CmdError> {
        if millis < 0 {
            return Err(CmdError::text("ERR timeout is negative"));
        }
        if millis == 0 {
            return Ok(None);
        }
        let deadline = self.now().0.checked_add(millis);
        deadline
            .map(|deadline| Some(UnixMillis(deadline)))
            .ok_or(CmdError::text("ERR timeout is out of range"))
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Node, assert_propagation};

    #[test]
    fn timeouts_are_checked_before_anything_else() {
        let mut node = Node::new(1, 1_700_000_000_000);
        node.run("SET s x");
        for (why, timeout, want) in [
            ("a fraction", "0.5", "(nil)"),
            ("less than a millisecond", "1e-9", "(nil)"),
            ("hexadecimal, as strtold reads it", "0x10", "(nil)"),
            ("rounds up to zero, which blocks forever", "-1e-9", "(nil)"),
            ("negative", "-1", "(error) ERR timeout is negative"),
            ("a word", "soon", "(error) ERR timeout is not a float or out of range"),
            ("not a number", "nan", "(error) ERR timeout is not a float or out of range"),
            ("no hexadecimal number", "0x+1", "(error) ERR timeout is not a float or out of range"),
            ("infinite", "inf", "(error) ERR timeout is out of range"),
            (
                "too far in milliseconds",
                "9223372036854775807",
                "(error) ERR timeout is out of range",
            ),
            ("too far from now", "9223372036854775", "(error) ERR timeout is out of range"),
        ] {
            assert_eq!(node.run(&format!("BLPOP none {timeout}")), want, "{why}");
            let late = want.strip_prefix("(nil)").map_or(
                want,
                |_| "(error) WRONGTYPE Operation against a key holding the wrong kind of value",
            );
            assert_eq!(node.run(&format!("BLPOP s {timeout}")), late, "{why}");
        }
    }

    #[test]
    fn blocking_commands_propagate_as_non_blocking() {
        let lists = ["RPUSH {l}a 1 2 3 4 5 6 7", "BLPOP {l}x {l}a 0", "BRPOP {l}a 0"];
        let moves = ["BLMOVE {l}a {l}b LEFT RIGHT 0", "BRPOPLPUSH {l}a {l}b 0"];
        let sorted = ["ZADD z 1 a 2 b 3 c", "BZPOPMIN z 0", "BZPOPMAX z 0", "BZMPOP 0 1 z MAX"];
        let all = [&lists[..], &moves, &["BLMPOP 0 1 {l}a LEFT COUNT 2"], &sorted].concat();
        let want = [
            "RPUSH {l}a 1 2 3 4 5 6 7",
            "LPOP {l}a",
            "RPOP {l}a",
            "LMOVE {l}a {l}b LEFT RIGHT",
            "RPOPLPUSH {l}a {l}b",
            "LPOP {l}a 2",
            "ZADD z 1 a 2 b 3 c",
            "ZPOPMIN z",
            "ZPOPMAX z",
            "ZPOPMAX z 1",
        ];
        assert_propagation("each in its plain form", &all, &want);
        assert_propagation("nothing happened", &["BLPOP none 0", "BLMOVE none x LEFT LEFT 0"], &[]);
    }
}
