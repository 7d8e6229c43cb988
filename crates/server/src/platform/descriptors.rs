//! Fits `maxclients` to the open file limit.

use slotward_config::{BadValue, Config, Settings};

/// File descriptors reserved for files, links to other nodes, and Unix socket connections beyond
/// `maxclients`.
const OF_OUR_OWN: u64 = 96;
/// File descriptors reserved per worker.
const OF_A_WORKER: u64 = 4;

/// Raises the open file limit for `maxclients` as far as possible. Returns the number of clients it
/// allows.
fn permit(settings: &Settings, workers: usize) -> u32 {
    let clients = settings.maxclients;
    let of_http = if settings.http_port == 0 { 0 } else { slotward_http::CONNECTIONS_MAX as u64 };
    let own = OF_OUR_OWN + of_http + OF_A_WORKER * workers as u64;
    let permitted = slotward_system::raise_open_files(u64::from(clients) + own);
    u32::try_from(clients_within(permitted, own)).map_or(clients, |most| most.min(clients))
}

/// The reserve is generous, so clients get a quarter of the descriptors even under a very low
/// limit. Excess connections are rejected individually.
fn clients_within(permitted: u64, own: u64) -> u64 {
    permitted.saturating_sub(own).max(permitted / 4).max(1)
}

/// Lowers `maxclients` to what the system permits, and logs a warning.
///
/// # Errors
/// When the setting cannot be changed.
pub(crate) fn limit_clients(config: &mut Config, workers: usize) -> Result<(), BadValue> {
    let wanted = config.settings().maxclients;
    let most = permit(config.settings(), workers);
    if most < wanted {
        tracing::warn!(
            "maxclients has been reduced from {wanted} to {most} to compensate for low ulimit. If you \
             need higher maxclients increase 'ulimit -n'."
        );
        config.resolve("maxclients", &most.to_string())?;
    }
    Ok(())
}

/// Whether the system permits `maxclients`.
///
/// # Errors
/// Returns the error reply if it does not.
pub(crate) fn check(settings: &Settings, workers: usize) -> Result<(), String> {
    let most = permit(settings, workers);
    if most < settings.maxclients {
        return Err(format!(
            "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is \
             not able to handle the specified number of clients, try with {most}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_have_what_the_process_does_not_need() {
        for (permitted, own, want) in
            [(10_100, 100, 10_000), (200, 100, 100), (100, 100, 25), (2, 100, 1)]
        {
            assert_eq!(clients_within(permitted, own), want, "{permitted}");
        }
    }
}
