//! `INFO` fields for the command log and latency metrics.

use std::fmt::Write;

use slotward_config::Settings;

use super::{Cost, Observe};

impl Observe {
    /// Appends the fields as `INFO` lines.
    pub fn info(&self, settings: &Settings, out: &mut String) {
        let length = |cost: Cost| self.logs[cost as usize].len() as i64;
        let (last_id, last_micros) = self.logs[Cost::Time as usize].last().unwrap_or_default();
        for (name, value) in [
            ("slowlog_length", length(Cost::Time)),
            ("slowlog_last_id", last_id as i64),
            ("slowlog_last_usec", last_micros as i64),
            ("commandlog_large_request_length", length(Cost::Request)),
            ("commandlog_large_reply_length", length(Cost::Reply)),
            ("commandlog_execution_slower_than", settings.slowlog_log_slower_than),
            ("commandlog_request_larger_than", settings.commandlog_request_larger_than),
            ("commandlog_reply_larger_than", settings.commandlog_reply_larger_than),
            ("commandlog_slow_execution_max_len", settings.slowlog_max_len as i64),
            ("commandlog_large_request_max_len", settings.commandlog_large_request_max_len as i64),
            ("commandlog_large_reply_max_len", settings.commandlog_large_reply_max_len as i64),
        ] {
            let _infallible = write!(out, "{name}:{value}\r\n");
        }
        for (event, series) in self.latency.all() {
            if let Some(last) = series.samples.back() {
                let at = last.at_s;
                let ms = last.ms;
                let _infallible = write!(out, "latency_spike_{event}:at={at},ms={ms}\r\n");
            }
        }
    }
}
