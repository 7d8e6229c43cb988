//! `CLIENT PAUSE`: holds back the commands of clients. Monitoring, failovers and events go on.

use std::time::Duration;

use slotward_commands::{Flags, parse_integer};
use slotward_types::Millis;
use tokio::sync::watch;

use super::commands::{Call, HandlerResult};
use crate::control::now;

/// Limits a single sleep, since a pause may be longer than a timer can count.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// The current pause.
#[derive(Debug, Default)]
pub(super) struct Pause(watch::Sender<State>);

#[derive(Debug, Clone, Copy, Default)]
struct State {
    until: Millis,
    /// Whether all commands wait. Otherwise only `PUBLISH` does, a sentinel's one write.
    is_total: bool,
}

impl State {
    /// How long a command with these flags must still wait.
    fn time_left(self, flags: Flags) -> Option<Duration> {
        let left = self.until.since(now()).0;
        let applies = self.is_total || flags.contains(Flags::MAY_REPLICATE);
        (applies && left > 0).then(|| Duration::from_millis(left))
    }
}

impl Pause {
    /// Whether a command with these flags must wait.
    pub(super) fn applies_to(&self, flags: Flags) -> bool {
        self.0.borrow().time_left(flags).is_some()
    }

    /// Returns once a command with these flags may run.
    pub(super) async fn wait(&self, flags: Flags) {
        let mut changes = self.0.subscribe();
        loop {
            let Some(left) = changes.borrow_and_update().time_left(flags) else { return };
            // Either outcome is a reason to look again.
            let _ = tokio::time::timeout(left.min(SLEEP_MAX), changes.changed()).await;
        }
    }
}

/// `CLIENT PAUSE milliseconds [WRITE|ALL]`. It never shortens a pause that is in effect.
pub(super) fn pause(call: &mut Call<'_>) -> HandlerResult {
    if call.args.len() > 4 {
        return Err("ERR syntax error".into());
    }
    let is_total = match call.args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"all") => true,
        Some(b"write") => false,
        Some(_) => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()),
    };
    let timeout =
        parse_integer(&call.args[2]).ok_or("ERR timeout is not an integer or out of range")?;
    let timeout = u64::try_from(timeout).map_err(|_| "ERR timeout is negative")?;
    let until = Millis(now().0.saturating_add(timeout));
    call.server.pause.0.send_modify(|state| {
        state.is_total = is_total || (state.is_total && state.until > now());
        state.until = state.until.max(until);
    });
    call.reply.ok();
    Ok(())
}

/// `CLIENT UNPAUSE`.
pub(super) fn unpause(call: &mut Call<'_>) -> HandlerResult {
    call.server.pause.0.send_replace(State::default());
    call.reply.ok();
    Ok(())
}
