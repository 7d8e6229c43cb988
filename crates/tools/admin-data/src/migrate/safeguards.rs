//! Keeps the replication link from weakening the source.
//!
//! Redis takes every link for a replica. It counts it for `min-replicas-to-write`, waits for it at
//! shutdown, and its sentinels record it. Acknowledging offsets would end the wait, but would also
//! satisfy `WAIT`. So the link is closed whenever it would make a difference.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use slotward_admin_client::client::{Client, has_code};
use slotward_deployment::is_tool_link;
use slotward_resp::ErrorCode;
use slotward_resp::info::{field, subfield};

use super::fence::{FENCE, MAX_LAG, SETTING};
use super::side::Unavailable;
use super::values::read_setting;

/// Redis itself counts its good replicas once per second.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Whether Redis Sentinel monitors this master.
pub(super) fn has_sentinels(client: &mut Client) -> bool {
    let reply = client.call(&["PUBSUB", "NUMSUB", "__sentinel__:hello"]).ok();
    // The user may lack the permission.
    reply.and_then(|reply| reply.as_array()?.get(1)?.as_integer()).is_none_or(|count| count > 0)
}

/// Fails while the master must not have a link.
pub(super) fn check(client: &mut Client) -> anyhow::Result<()> {
    let server = client.text(&["INFO", "server"])?;
    ensure!(
        field(&server, "shutdown_in_milliseconds").is_none(),
        Unavailable("it is shutting down".to_owned())
    );
    let info = client.text(&["INFO", "replication"])?;
    if field(&info, "min_slaves_good_slaves").is_none() {
        return Ok(());
    }
    let required = read_setting(client, SETTING)?;
    let lag_max = read_setting(client, MAX_LAG)?;
    let is_good = |line: &&str| {
        let lag = subfield(line, "lag").and_then(|lag| lag.parse::<u64>().ok());
        !is_tool_link(line)
            && subfield(line, "state") == Some("online")
            && lag.is_some_and(|lag| lag <= lag_max)
    };
    let good =
        (0..).map_while(|index| field(&info, &format!("slave{index}"))).filter(is_good).count();
    // One link cannot lift the fence of a cutover.
    ensure!(
        good as u64 >= required || required >= FENCE || lag_max == 0,
        Unavailable(format!(
            "it has {good} of the {required} replicas that {SETTING} requires, and would count the migration as one"
        ))
    );
    Ok(())
}

/// Repeats [`check`] until `has_ended` is set. Sets it after a failure, which closes the link.
pub(super) fn monitor(client: &mut Client, has_ended: &AtomicBool) -> anyhow::Result<()> {
    while !has_ended.load(Ordering::Relaxed) {
        match check(client) {
            // A long script delays the check, but is no reason to close the link.
            Err(error) if has_code(&error, ErrorCode::Busy) => {}
            outcome => outcome.inspect_err(|_| has_ended.store(true, Ordering::Relaxed))?,
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
    Ok(())
}
