//! Checks a new `maxmemory` or `maxmemory-policy` against the data that a node holds.

use crate::store::Config;

const LIMIT: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";
/// A full node is a little above its limit. This fraction is no reason to refuse it a policy.
const OVERSHOOT_DIVISOR: u64 = 8;

/// A node's data exceed a new limit.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "{address} uses {} MiB, so a maxmemory of {} would make it evict keys or refuse writes",
    .used.div_ceil(1 << 20),
    format_limit(*.limit)
)]
pub struct LimitTooLow {
    address: String,
    used: u64,
    limit: u64,
}

fn format_limit(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{bytes} bytes"),
        mib => format!("{mib} MiB"),
    }
}

/// New values for the settings that decide what a node evicts. `None` leaves one as it is.
#[derive(Debug, Clone, Default)]
pub struct LimitChange {
    /// The new `maxmemory`.
    pub maxmemory: Option<String>,
    /// The new `maxmemory-policy`.
    pub policy: Option<String>,
}

impl LimitChange {
    /// The names of the settings.
    pub const SETTINGS: [&str; 2] = [LIMIT, POLICY];

    /// Changes a setting's value. Other settings are ignored.
    pub fn set(&mut self, name: &str, value: Option<&str>) {
        if name.eq_ignore_ascii_case(LIMIT) {
            self.maxmemory = value.map(str::to_owned);
        } else if name.eq_ignore_ascii_case(POLICY) {
            self.policy = value.map(str::to_owned);
        }
    }

    /// Whether there is nothing to check.
    pub fn is_empty(&self) -> bool {
        self.maxmemory.is_none() && self.policy.is_none()
    }

    /// Judges a node by the fields of its `INFO memory`. An invalid value passes: the node refuses it.
    ///
    /// # Errors
    /// If the node holds more than the change allows.
    pub fn check<'i>(
        &self,
        address: &str,
        field: impl Fn(&str) -> Option<&'i str>,
    ) -> Result<(), LimitTooLow> {
        let number = |name| field(name).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        let old_limit = number("maxmemory");
        let old_policy = field("maxmemory_policy").unwrap_or("noeviction");
        let old_text = old_limit.to_string();
        let pairs = [
            (LIMIT, self.maxmemory.as_deref().unwrap_or(&old_text)),
            (POLICY, self.policy.as_deref().unwrap_or(old_policy)),
        ];
        let mut config = Config::default();
        if config.set(&pairs, false).is_err() {
            return Ok(());
        }
        let available = match number("slotward_container_memory") {
            0 => number("total_system_memory"),
            container => container,
        };
        let Some(limit) = config.settings().maxmemory.to_bytes(available) else { return Ok(()) };
        let is_changed = limit != old_limit || config.settings().maxmemory_policy != old_policy;
        let allowed = if old_limit == 0 || limit < old_limit {
            limit
        } else if is_changed && !old_policy.starts_with("allkeys-") {
            // The node may hold far more than its old limit, which it could not enforce.
            limit + limit / OVERSHOOT_DIVISOR
        } else {
            return Ok(());
        };
        let used = number("used_memory").saturating_sub(number("mem_not_counted_for_evict"));
        if used <= allowed {
            return Ok(());
        }
        Err(LimitTooLow { address: address.to_owned(), used, limit })
    }
}
