//! The process-wide log format and context fields.

use std::sync::{Mutex, PoisonError};

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Legacy,
    /// `name=value name="two words"`
    Logfmt,
    /// One JSON object.
    Json,
}

/// Fields that identify this process, for log aggregation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogContext {
    /// The process's address.
    pub node: Option<String>,
    /// The name of its shard.
    pub shard: Option<String>,
    /// The shard's epoch, as this process knows it.
    pub epoch: Option<u64>,
}

static FORMAT: Mutex<LogFormat> = Mutex::new(LogFormat::Legacy);
static CONTEXT: Mutex<LogContext> = Mutex::new(LogContext { node: None, shard: None, epoch: None });

/// Sets the format from the value of `log-format`.
pub fn set_log_format(name: &str) {
    *FORMAT.lock().unwrap_or_else(PoisonError::into_inner) = match name {
        "json" => LogFormat::Json,
        "logfmt" => LogFormat::Logfmt,
        _ => LogFormat::Legacy,
    };
}

/// The current log format.
pub fn log_format() -> LogFormat {
    *FORMAT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sets the context of subsequent log lines.
pub fn set_log_context(context: LogContext) {
    *CONTEXT.lock().unwrap_or_else(PoisonError::into_inner) = context;
}

/// The current log context.
pub fn log_context() -> LogContext {
    CONTEXT.lock().unwrap_or_else(PoisonError::into_inner).clone()
}
