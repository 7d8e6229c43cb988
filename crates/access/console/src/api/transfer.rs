//! Export and import, in the format of `slotward export`.

use serde_json::json;
use slotward_http::{Events, Response};
use slotward_transfer::{Endpoint, Error, Exporter, Importer, Line, LineParser, Router, Selection};

use super::RequestContext;
use super::keys::KeyFilter;
use crate::fault::{ApiError, json_response};
use crate::session::Login;
use crate::user_client::UserClient;

/// Streams the lines of an export as events. Only a complete export ends with `done`.
pub(super) async fn export(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let KeyFilter { pattern, kind, .. } = KeyFilter::from_body(&ctx.body)?;
    let selection = if ctx.body["key"].is_null() {
        Selection::Matching { pattern: pattern.unwrap_or(b"*".to_vec()), type_name: kind }
    } else {
        Selection::Key(ctx.bytes("key")?)
    };
    // One key is no more than the page already shows.
    let may_be_plain = matches!(selection, Selection::Key(_)) || ctx.body["allowPlaintext"] == true;
    let mut exporter = Exporter::start(connect(&ctx.client).await?, selection).await?;
    if !may_be_plain && exporter.is_source_encrypted().await? {
        let why = "The servers encrypt their files, and an export is plaintext. \
                   To accept that, select \"Allow plaintext\".";
        return Err(ApiError::BadRequest(why.to_owned()));
    }
    let (events, response) = ctx.client.console.streams.open()?;
    tokio::spawn(async move {
        if let Err(error) = forward(exporter, &events).await {
            events.send_named("problem", &json!({"error": error.text()}).to_string()).await;
        }
    });
    Ok(response)
}

async fn forward(mut exporter: Exporter, events: &Events) -> Result<(), ApiError> {
    loop {
        let lines = exporter.next_chunk().await?;
        let done = lines.is_none();
        let event = json!({"lines": lines, "counts": exporter.counts(), "done": done}).to_string();
        if !events.send(&event).await || done {
            return Ok(());
        }
    }
}

/// Validates or imports a part of a file. After a failed write, the counts come with an `error`.
pub(super) async fn import(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let client = &ctx.client;
    let request = ctx.request;
    let first = request.query_param("firstLine").and_then(|digits| digits.parse::<u32>().ok());
    let first = u64::from(first.unwrap_or(1));
    let mut body = Vec::new();
    while let Some(chunk) = request.next_chunk().await? {
        if body.len() <= client.console.value_bytes_max {
            body.extend_from_slice(&chunk);
        }
    }
    if body.len() > client.console.value_bytes_max {
        return Err(ApiError::BadRequest(format!(
            "line {first} is too long for the console: use slotward import"
        )));
    }
    let texts = body.split_inclusive(|byte| *byte == b'\n');
    let next_line = first + texts.clone().count() as u64;
    let mut parser = LineParser::default();
    let lines =
        (first..).zip(texts).filter_map(|(number, text)| parser.parse(number, text).transpose());
    let lines = lines.collect::<Result<Vec<_>, _>>()?;
    drop(body);
    let keys = lines.iter().filter(|line| line.is_key()).count();
    let mut result =
        json!({"nextLine": next_line, "keys": keys, "unfinished": parser.unfinished_exports()});
    if request.query_param("dryRun") == Some("false") {
        ctx.require_writable()?;
        let replace = request.query_param("replace") == Some("true");
        let mut importer = Importer::start(connect(client).await?, replace).await?;
        result["error"] = write(&mut importer, lines).await.err().map(|it| it.to_string()).into();
        result["counts"] = json!(importer.counts());
    }
    Ok(json_response(&result))
}

async fn write(importer: &mut Importer, lines: Vec<Line>) -> Result<(), Error> {
    for line in lines {
        importer.push(line).await?;
    }
    importer.finish().await
}

pub(super) async fn connect(client: &UserClient) -> Result<Router, ApiError> {
    let cluster = client.cluster().await?;
    let login = match client.session.login.clone() {
        Login::Password(credentials) => Some((credentials.user, credentials.password)),
        // This replaces the user of the console's certificate. A user without a password accepts any.
        Login::Anonymous if client.console.security.uses_tls() => {
            Some((b"default".to_vec(), Vec::new()))
        }
        Login::Anonymous | Login::Certificate => None,
    };
    let endpoint = Endpoint {
        seeds: cluster.masters().map(|node| node.address.to_string()).collect(),
        security: client.console.security.clone(),
        login,
        db: client.db,
        value_bytes_max: client.console.value_bytes_max,
    };
    Ok(Router::connect(endpoint).await?)
}

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        match error {
            Error::Reply(text) => ApiError::from_reply(text),
            Error::Line(..) => ApiError::BadRequest(error.to_string()),
            Error::TooLarge(_) => {
                ApiError::Node(format!("{error} for the console: use slotward export"))
            }
            _ => ApiError::Node(error.to_string()),
        }
    }
}
