//! Fits `maxclients` to the open file limit.

use slotward_config::{BadValue, Config, Settings};

/// File descriptors reserved for files, links to other nodes, and the connections beyond `maxclients`.
const RESERVED_FDS: u64 = 192;
/// File descriptors reserved per worker.
const RESERVED_FDS_PER_WORKER: u64 = 4;

/// Raises the open file limit for `maxclients` as far as possible. Returns the number of clients it
/// allows.
fn raise_limit(settings: &Settings, workers: usize) -> u32 {
    let clients = settings.maxclients;
    let http_fds = if settings.http_port == 0 { 0 } else { slotward_http::CONNECTIONS_MAX as u64 };
    let reserved = RESERVED_FDS + http_fds + RESERVED_FDS_PER_WORKER * workers as u64;
    // A client of a proxy port may need its own connection to another node.
    let links = if settings.proxy_port == 0 && settings.proxy_read_port == 0 { 0 } else { clients };
    let fd_limit =
        slotward_system::raise_open_files(u64::from(clients) + u64::from(links) + reserved);
    u32::try_from(max_clients_for(fd_limit, reserved))
        .map_or(clients, |client_limit| client_limit.min(clients))
}

/// The reserve is generous, so clients get a quarter of the descriptors even under a very low
/// limit. Excess connections are rejected individually.
fn max_clients_for(fd_limit: u64, reserved: u64) -> u64 {
    fd_limit.saturating_sub(reserved).max(fd_limit / 4).max(1)
}

/// Lowers `maxclients` to what the system permits, and logs a warning.
///
/// # Errors
/// When the setting cannot be changed.
pub fn limit_clients(config: &mut Config, workers: usize) -> Result<(), BadValue> {
    let configured = config.settings().maxclients;
    let client_limit = raise_limit(config.settings(), workers);
    if client_limit < configured {
        tracing::warn!(
            "maxclients has been reduced from {configured} to {client_limit} to compensate for low ulimit. If you \
             need higher maxclients increase 'ulimit -n'."
        );
        config.force_set("maxclients", &client_limit.to_string())?;
    }
    Ok(())
}

/// Whether the system permits `maxclients`.
///
/// # Errors
/// Returns the error reply if it does not.
pub fn check(settings: &Settings, workers: usize) -> Result<(), String> {
    let client_limit = raise_limit(settings, workers);
    if client_limit < settings.maxclients {
        return Err(format!(
            "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is \
             not able to handle the specified number of clients, try with {client_limit}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_unreserved_descriptors() {
        for (fd_limit, reserved, want) in
            [(10_100, 100, 10_000), (200, 100, 100), (100, 100, 25), (2, 100, 1)]
        {
            assert_eq!(max_clients_for(fd_limit, reserved), want, "{fd_limit}");
        }
    }
}
