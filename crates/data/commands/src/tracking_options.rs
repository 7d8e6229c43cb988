//! The arguments and replies of `CLIENT TRACKING`, `CACHING` and `TRACKINGINFO`, which nodes and
//! sentinels have in common.

use slotward_resp::{Args, Reply};

use crate::error::CmdError;
use crate::number::parse_integer;

const BCAST_SWITCH_ERROR: CmdError = CmdError::text(
    "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then \
     re-enabling it with a different mode.",
);
const OPT_MODE_SWITCH_ERROR: CmdError = CmdError::text(
    "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
     re-enabling it with a different mode.",
);

/// The options of `CLIENT TRACKING ON`.
#[derive(Debug, Clone, Default)]
pub struct TrackingOptions {
    /// The ID of the client that receives the invalidations, or 0.
    pub redirect: u64,
    /// `BCAST`.
    pub broadcast: bool,
    /// `NOLOOP`.
    pub no_loop: bool,
    /// `OPTIN`.
    pub opt_in: bool,
    /// `OPTOUT`.
    pub opt_out: bool,
    /// `PREFIX`.
    pub prefixes: Vec<Box<[u8]>>,
}

impl TrackingOptions {
    /// Parses the arguments after `ON` or `OFF`. `find_client` returns the ID if that client exists.
    ///
    /// # Errors
    /// If an option is invalid, or `find_client` fails.
    pub fn parse(
        args: Args<'_>,
        find_client: impl Fn(i64) -> Result<Option<u64>, CmdError>,
    ) -> Result<TrackingOptions, CmdError> {
        let mut options = TrackingOptions::default();
        let mut args = args.iter();
        while let Some(option) = args.next() {
            match option.to_ascii_lowercase().as_slice() {
                b"redirect" => {
                    let id = args.next().ok_or(CmdError::Syntax)?;
                    if options.redirect != 0 {
                        return Err(CmdError::text(
                            "ERR A client can only redirect to a single other client",
                        ));
                    }
                    let id = parse_integer(id).ok_or(CmdError::NotAnInteger)?;
                    options.redirect = find_client(id)?.ok_or(CmdError::text(
                        "ERR The client ID you want redirect to does not exist",
                    ))?;
                }
                b"prefix" => options.prefixes.push(args.next().ok_or(CmdError::Syntax)?.into()),
                b"bcast" => options.broadcast = true,
                b"optin" => options.opt_in = true,
                b"optout" => options.opt_out = true,
                b"noloop" => options.no_loop = true,
                _ => return Err(CmdError::Syntax),
            }
        }
        Ok(options)
    }

    /// Checks the options against each other, and against those that the connection has already.
    ///
    /// # Errors
    /// If they are incompatible.
    pub fn check(&self, current: Option<&TrackingOptions>) -> Result<(), CmdError> {
        if !self.broadcast && !self.prefixes.is_empty() {
            return Err(CmdError::text("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        if current.is_some_and(|current| current.broadcast != self.broadcast) {
            return Err(BCAST_SWITCH_ERROR);
        }
        if self.broadcast && (self.opt_in || self.opt_out) {
            return Err(CmdError::text("ERR OPTIN and OPTOUT are not compatible with BCAST"));
        }
        if self.opt_in && self.opt_out {
            return Err(CmdError::text("ERR You can't specify both OPTIN mode and OPTOUT mode"));
        }
        if current.is_some_and(|it| (it.opt_in && self.opt_out) || (it.opt_out && self.opt_in)) {
            return Err(OPT_MODE_SWITCH_ERROR);
        }
        self.check_prefixes(current.map_or(&[], |current| &current.prefixes))
    }

    fn check_prefixes(&self, existing: &[Box<[u8]>]) -> Result<(), CmdError> {
        let overlap = |a: &[u8], b: &[u8]| a.starts_with(b) || b.starts_with(a);
        let collision = |new: &[u8], which: &str, other: &[u8]| {
            let new = String::from_utf8_lossy(new);
            let other = String::from_utf8_lossy(other);
            Err(CmdError::Other(
                format!(
                    "ERR Prefix '{new}' overlaps with {which} '{other}'. Prefixes for a single \
                     client must not overlap."
                )
                .into(),
            ))
        };
        for (at, new) in self.prefixes.iter().enumerate() {
            if let Some(old) = existing.iter().find(|old| overlap(new, old)) {
                return collision(new, "an existing prefix", old);
            }
            if let Some(other) = self.prefixes[at + 1..].iter().find(|other| overlap(new, other)) {
                return collision(new, "another provided prefix", other);
            }
        }
        Ok(())
    }
}

/// Checks the argument of `CLIENT CACHING` against the connection's options.
///
/// # Errors
/// If its tracking mode does not take this argument.
pub fn check_caching(current: Option<&TrackingOptions>, word: &[u8]) -> Result<(), CmdError> {
    let current = current.ok_or(CmdError::text(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
         OPTOUT mode enabled",
    ))?;
    match word.to_ascii_lowercase().as_slice() {
        b"yes" if !current.opt_in => Err(CmdError::text(
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        )),
        b"no" if !current.opt_out => Err(CmdError::text(
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        )),
        b"yes" | b"no" => Ok(()),
        _ => Err(CmdError::Syntax),
    }
}

/// The reply to `CLIENT TRACKINGINFO`.
#[derive(Debug, Clone, Copy)]
pub struct TrackingInfo<'a> {
    /// The connection's options, if it is tracking.
    pub options: Option<&'a TrackingOptions>,
    /// Whether `CLIENT CACHING` applies.
    pub is_caching_set: bool,
    /// Whether an invalidation has found the client of `REDIRECT` gone.
    pub is_redirect_broken: bool,
}

impl TrackingInfo<'_> {
    /// Writes the reply.
    pub fn write(&self, reply: &mut Reply) {
        let off = TrackingOptions::default();
        let options = self.options.unwrap_or(&off);
        let flags: Vec<&str> = [
            (self.options.is_none(), "off"),
            (self.options.is_some(), "on"),
            (options.broadcast, "bcast"),
            (options.opt_in, "optin"),
            (options.opt_in && self.is_caching_set, "caching-yes"),
            (options.opt_out, "optout"),
            (options.opt_out && self.is_caching_set, "caching-no"),
            (options.no_loop, "noloop"),
            (self.is_redirect_broken, "broken_redirect"),
        ]
        .into_iter()
        .filter_map(|(is_set, name)| is_set.then_some(name))
        .collect();
        reply.map(3);
        reply.bulk(b"flags");
        reply.set(flags.len());
        flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
        reply.bulk(b"redirect");
        reply.integer(self.options.map_or(-1, |options| options.redirect as i64));
        reply.bulk(b"prefixes");
        reply.array(options.prefixes.len());
        options.prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    }
}
