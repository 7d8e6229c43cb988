//! `CLIENT LIST` and `CLIENT KILL`, which select connections.

use slotward_commands::parse_integer;

use super::clients::{Client, ClientInfo};
use super::commands::{Call, FollowUp, HandlerResult, printable};

type Condition<'a> = Box<dyn Fn(&Client, &ClientInfo) -> bool + 'a>;

fn of_type(name: &[u8]) -> Result<Condition<'static>, String> {
    Ok(match name.to_ascii_lowercase().as_slice() {
        b"normal" => Box::new(|_, info| !info.is_subscribed()),
        b"pubsub" => Box::new(|_, info| info.is_subscribed()),
        b"master" | b"replica" | b"slave" => Box::new(|_, _| false),
        _ => return Err(format!("ERR Unknown client type '{}'", printable(name, 128))),
    })
}

/// `CLIENT LIST [TYPE type | ID id…]`.
pub(super) fn list(call: &mut Call<'_>) -> HandlerResult {
    let option = call.args.get(2).map(<[u8]>::to_ascii_lowercase);
    let condition: Condition<'_> = match (option.as_deref(), call.args.len()) {
        (None, _) => Box::new(|_, _| true),
        (Some(b"type"), 4) => of_type(&call.args[3])?,
        (Some(b"id"), 4..) => {
            let ids: Option<Vec<i64>> = call.args.from(3).iter().map(parse_integer).collect();
            let ids = ids.ok_or("ERR Invalid client ID")?;
            Box::new(move |client, _| ids.contains(&(client.id as i64)))
        }
        _ => return Err("ERR syntax error".into()),
    };
    let mut lines = String::new();
    for client in call.server.clients() {
        if client.id == call.session.id {
            client.update(call.session);
        }
        if condition(&client, &client.info()) {
            lines += &client.describe();
            lines.push('\n');
        }
    }
    call.reply.verbatim("txt", lines.as_bytes());
    Ok(())
}

fn kill_condition<'a>(
    call: &Call<'_>,
    option: &[u8],
    value: &'a [u8],
) -> Result<Condition<'a>, String> {
    Ok(match option {
        b"id" => {
            let id = parse_integer(value).filter(|id| *id > 0);
            let id = id.ok_or("ERR client-id should be greater than 0")?;
            Box::new(move |client, _| client.id == id.unsigned_abs())
        }
        b"addr" => Box::new(move |client, _| client.address.as_bytes() == value),
        b"laddr" => Box::new(move |client, _| client.local_address.as_bytes() == value),
        b"user" if call.server.users().get(value).is_none() => {
            return Err(format!("ERR No such user '{}'", printable(value, 128)));
        }
        b"user" => Box::new(move |_, info| info.user.as_deref() == Some(value)),
        b"type" => of_type(value)?,
        b"maxage" => {
            let age = parse_integer(value).ok_or("ERR maxage is not an integer or out of range")?;
            if age <= 0 {
                return Err("ERR maxage should be greater than 0".into());
            }
            Box::new(move |client, _| client.connected_at.elapsed().as_secs() >= age.unsigned_abs())
        }
        _ => return Err("ERR syntax error".into()),
    })
}

/// `CLIENT KILL address`, or `CLIENT KILL option value [option value …]`.
pub(super) fn kill(call: &mut Call<'_>) -> HandlerResult {
    let args = call.args;
    let by_address = args.len() == 3;
    let mut conditions: Vec<Condition<'_>> = Vec::new();
    let mut skip_me = !by_address;
    if by_address {
        conditions.push(kill_condition(call, b"addr", &args[2])?);
    }
    let options = args.from(if by_address { 3 } else { 2 });
    for index in (0..options.len()).step_by(2) {
        let value = options.get(index + 1).ok_or("ERR syntax error")?;
        match options[index].to_ascii_lowercase().as_slice() {
            b"skipme" if value.eq_ignore_ascii_case(b"yes") => skip_me = true,
            b"skipme" if value.eq_ignore_ascii_case(b"no") => skip_me = false,
            option => conditions.push(kill_condition(call, option, value)?),
        }
    }
    let mut count = 0;
    for client in call.server.clients() {
        let info = client.info();
        if !conditions.iter().all(|condition| condition(&client, &info)) {
            continue;
        }
        if client.id != call.session.id {
            client.kill_signal.notify_one();
        } else if skip_me {
            continue;
        } else {
            // Send the reply before closing.
            call.follow_up = FollowUp::Close;
        }
        count += 1;
    }
    match (by_address, count) {
        (true, 0) => return Err("ERR No such client".into()),
        (true, _) => call.reply.ok(),
        (false, _) => call.reply.integer(count),
    }
    Ok(())
}
