//! Client-side caching. A sentinel has no keys, so it never sends an invalidation, but some client
//! libraries enable tracking on every connection.

use slotward_commands::{CmdError, TrackingInfo, TrackingOptions, check_caching};

use super::commands::{Call, HandlerResult};

/// `CLIENT TRACKING`.
pub(super) fn tracking(call: &mut Call<'_>) -> HandlerResult {
    switch(call).map_err(|error| error.to_string())?;
    call.session.is_caching_set = false;
    call.reply.ok();
    Ok(())
}

fn switch(call: &mut Call<'_>) -> Result<(), CmdError> {
    let find_client = |id: i64| Ok(u64::try_from(id).ok().filter(|id| call.server.has_client(*id)));
    let mut options = TrackingOptions::parse(call.args.from(3), find_client)?;
    let current = &mut call.session.tracking;
    match call.args[2].to_ascii_lowercase().as_slice() {
        b"on" => {
            options.check(current.as_ref())?;
            if options.broadcast && options.prefixes.is_empty() {
                options.prefixes.push(Box::default());
            }
            options.prefixes.extend(current.take().into_iter().flat_map(|old| old.prefixes));
            options.prefixes.sort();
            options.prefixes.dedup();
            *current = Some(options);
        }
        b"off" => *current = None,
        _ => return Err(CmdError::Syntax),
    }
    Ok(())
}

/// `CLIENT CACHING`.
pub(super) fn caching(call: &mut Call<'_>) -> HandlerResult {
    check_caching(call.session.tracking.as_ref(), &call.args[2]).map_err(|it| it.to_string())?;
    call.session.is_caching_set = true;
    call.reply.ok();
    Ok(())
}

/// `CLIENT GETREDIR`.
pub(super) fn getredir(call: &mut Call<'_>) -> HandlerResult {
    call.reply.integer(call.session.tracking.as_ref().map_or(-1, |it| it.redirect as i64));
    Ok(())
}

/// `CLIENT TRACKINGINFO`.
pub(super) fn trackinginfo(call: &mut Call<'_>) -> HandlerResult {
    let info = TrackingInfo {
        options: call.session.tracking.as_ref(),
        is_caching_set: call.session.is_caching_set,
        is_redirect_broken: false,
    };
    info.write(call.reply);
    Ok(())
}
