//! Server-sent event streams: live metrics, `MONITOR` and Pub/Sub.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value as Json, json};
use slotward_http::{Events, Response};
use slotward_resp::Value;
use tokio::time::timeout;

use super::{RequestContext, without_nulls};
use crate::fault::ApiError;
use crate::json::bytes;
use crate::link::NodeClient;

/// Default and maximum duration of `MONITOR`.
const MONITOR_SECONDS_DEFAULT: u64 = 10;
const MONITOR_SECONDS_MAX: u64 = 60;
/// Maximum number of commands forwarded per second. The rest are only counted.
const EVENTS_PER_SECOND_MAX: u32 = 500;
/// Duration of a subscription, after which the browser reconnects.
const SUBSCRIPTION_DURATION: Duration = Duration::from_secs(600);
const CHANNELS_MAX: usize = 100;

fn open(ctx: &RequestContext<'_>) -> Result<(Events, Response), ApiError> {
    ctx.client.console.streams.open().map_err(|reply| ApiError::Http(Box::new(reply)))
}

/// Streams the metrics of all nodes every second.
pub(super) async fn live(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    // The sampler is shared, so check each subscriber's permission first.
    ctx.client.info(&ctx.node().await?, "stats").await?;
    let (events, response) = open(ctx)?;
    let mut samples = ctx.client.console.sampler.subscribe(&ctx.client);
    tokio::spawn(async move {
        loop {
            tokio::select! {
                changed = samples.changed() => if changed.is_err() { return },
                () = events.closed() => return,
            }
            let sample = samples.borrow_and_update().clone();
            if sample.is_empty() {
                events.send_named("end", "{}").await;
                return;
            }
            if !events.send(&sample).await {
                return;
            }
        }
    });
    Ok(response)
}

/// Streams a node's commands that contain the filter text. Time-limited, because `MONITOR` is
/// expensive.
pub(super) async fn monitor(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let node = ctx.node().await?;
    let seconds = ctx
        .request
        .query_param("seconds")
        .map_or(Some(MONITOR_SECONDS_DEFAULT), |text| text.parse().ok());
    let seconds =
        seconds.ok_or_else(|| ApiError::BadRequest("'seconds' has to be a number".to_owned()))?;
    let filter = ctx.request.query_param("filter").unwrap_or_default().to_lowercase();
    let mut link = ctx.client.link(&node.address).await?;
    if let Value::Error(text) = link.request(&["MONITOR"]).await? {
        return Err(ApiError::from_reply(text));
    }
    let (events, response) = open(ctx)?;
    let duration = Duration::from_secs(seconds.clamp(1, MONITOR_SECONDS_MAX));
    tokio::spawn(async move {
        let watching = timeout(duration, forward_monitor(&mut link, &events, &filter));
        let disconnected = tokio::select! {
            watched = watching => watched.is_ok(),
            () = events.closed() => return,
        };
        if disconnected {
            let text = json!({"error": "the node has closed the connection"});
            events.send_named("problem", &text.to_string()).await;
        }
        events.send_named("end", "{}").await;
    });
    Ok(response)
}

/// Forwards `MONITOR` output. Keeps reading even if the browser is slow, so that the node's output
/// buffer does not grow.
async fn forward_monitor(link: &mut NodeClient, events: &Events, filter: &str) {
    let mut window_start = Instant::now();
    let mut sent = 0;
    let mut skipped = 0_u64;
    while let Ok(reply) = link.read().await {
        let Some(line) = reply.as_str() else { continue };
        if !filter.is_empty() && !line.to_lowercase().contains(filter) {
            continue;
        }
        if window_start.elapsed() >= Duration::from_secs(1) {
            if skipped > 0 {
                events.try_send(&json!({"skipped": skipped}).to_string());
            }
            window_start = Instant::now();
            sent = 0;
            skipped = 0;
        }
        let event = (sent < EVENTS_PER_SECOND_MAX).then(|| parse_monitor_line(line)).flatten();
        match event {
            Some(event) if events.try_send(&event.to_string()) => sent += 1,
            _ => skipped += 1,
        }
    }
}

/// Parses `1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`.
fn parse_monitor_line(line: &str) -> Option<Json> {
    let (at, rest) = line.split_once(" [")?;
    let (from, words) = rest.split_once("] ")?;
    let (db, client) = from.split_once(' ')?;
    let at_ms = (at.parse::<f64>().ok()? * 1000.0).round() as u64;
    let arguments: Vec<Json> = arguments(words).iter().map(|word| bytes(word)).collect();
    Some(
        json!({"atMs": at_ms, "db": db.parse::<u32>().ok()?, "client": client, "arguments": arguments}),
    )
}

/// Parses quoted arguments with escapes such as `\"`, `\n` and `\xff`.
fn arguments(text: &str) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    let mut bytes = text.bytes();
    while bytes.by_ref().any(|byte| byte == b'"') {
        let mut word = Vec::new();
        while let Some(byte) = bytes.next().filter(|byte| *byte != b'"') {
            word.push(match byte {
                b'\\' => match bytes.next() {
                    Some(b'n') => b'\n',
                    Some(b'r') => b'\r',
                    Some(b't') => b'\t',
                    Some(b'a') => 7,
                    Some(b'b') => 8,
                    Some(b'x') => {
                        let mut digit = || char::from(bytes.next()?).to_digit(16);
                        digit().zip(digit()).map_or(b'?', |(high, low)| (high * 16 + low) as u8)
                    }
                    Some(other) => other,
                    None => break,
                },
                other => other,
            });
        }
        words.push(word);
    }
    words
}

/// Streams the messages of channels and patterns.
pub(super) async fn subscribe(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let params = |wanted: &str| -> Vec<&str> {
        let pairs = ctx.request.query.iter().filter(|(name, _)| name == wanted);
        pairs.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty()).collect()
    };
    let subscriptions = [("SUBSCRIBE", params("channel")), ("PSUBSCRIBE", params("pattern"))];
    let count: usize = subscriptions.iter().map(|(_, names)| names.len()).sum();
    if !(1..=CHANNELS_MAX).contains(&count) {
        let why =
            format!("specify 1 to {CHANNELS_MAX} channels (channel=) and patterns (pattern=)");
        return Err(ApiError::BadRequest(why));
    }
    let mut link = ctx.client.link(&ctx.node().await?.address).await?;
    for (command, names) in subscriptions.iter().filter(|(_, names)| !names.is_empty()) {
        let words: Vec<&str> = [*command].into_iter().chain(names.iter().copied()).collect();
        // The reply is the first subscription confirmation or an error.
        if let Value::Error(text) = link.request(&words).await? {
            return Err(ApiError::from_reply(text));
        }
    }
    let (events, response) = open(ctx)?;
    tokio::spawn(async move {
        let forwarding = async {
            while let Ok(reply) = link.read().await {
                if let Some(message) = message(&reply) {
                    events.try_send(&message.to_string());
                }
            }
        };
        tokio::select! {
            _ = timeout(SUBSCRIPTION_DURATION, forwarding) => {}
            () = events.closed() => return,
        }
        events.send_named("end", "{}").await;
    });
    Ok(response)
}

fn message(reply: &Value) -> Option<Json> {
    let words: Vec<&[u8]> = reply.as_array()?.iter().filter_map(Value::as_bytes).collect();
    let (pattern, channel, text) = match words[..] {
        [b"message", channel, text] => (None, channel, text),
        [b"pmessage", pattern, channel, text] => (Some(bytes(pattern)), channel, text),
        _ => return None,
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Some(without_nulls(json!({
        "atMs": now.as_millis() as u64, "channel": bytes(channel), "pattern": pattern, "message": bytes(text),
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monitor_lines_are_parsed() {
        let line = r#"1339518083.107 [3 [::1]:60866] "set" "a\"b" "\xff\n\\" """#;
        let want = json!({
            "atMs": 1_339_518_083_107_u64, "db": 3, "client": "[::1]:60866",
            "arguments": ["set", "a\"b", {"base64": "/wpc"}, ""],
        });
        assert_eq!(parse_monitor_line(line), Some(want));
        let script = parse_monitor_line(r#"1.5 [0 lua] "get" "a""#).expect("what a script does");
        assert_eq!(script["client"], "lua");
        for wrong in ["OK", "", "x [0 a] \"b\"", "1 [0] "] {
            assert_eq!(parse_monitor_line(wrong), None, "{wrong}");
        }
        assert_eq!(arguments(r#""a\"#), [b"a"], "truncated");
    }

    #[test]
    fn messages_are_distinguished_from_confirmations() {
        let push = |words: &[&str]| {
            Value::Push(words.iter().map(|word| Value::Bulk(word.as_bytes().to_vec())).collect())
        };
        let reply = message(&push(&["pmessage", "n*", "news", "hi"])).expect("a message");
        assert_eq!((&reply["pattern"], &reply["message"]), (&json!("n*"), &json!("hi")));
        assert!(message(&push(&["message", "news", "hi"])).expect("it").get("pattern").is_none());
        assert_eq!(message(&push(&["subscribe", "news"])), None);
    }
}
