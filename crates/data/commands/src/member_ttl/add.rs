//! `SADDEX` and `ZADDEX`.

use slotward_keyspace::{Expiring, Key, Kind};
use slotward_types::UnixMillis;

use super::{Changes, Family, expiry_option, is_expired, option_expiry_time};
use crate::call::Call;
use crate::error::CmdError;
use crate::number::parse_integer;

#[derive(Default)]
struct Request<'a> {
    /// Whether all members must exist (`MXX`) or none may (`MNX`).
    members_exist: Option<bool>,
    keeps_ttl: bool,
    expires_at: Option<UnixMillis>,
    /// The argument indexes of the `MEMBERS` clause.
    clause: std::ops::Range<usize>,
    members: Vec<&'a [u8]>,
    /// Empty for a set.
    scores: Vec<f64>,
}

impl<'a> Request<'a> {
    fn parse(
        call: &Call<'a>,
        has_scores: bool,
        name: &'static str,
    ) -> Result<Request<'a>, CmdError> {
        let mut request = Request::default();
        let mut index = 2;
        while index < call.argv.len() {
            let option = expiry_option(call, index);
            if option.is_some() || call.is_keyword(index, "KEEPTTL") {
                if request.keeps_ttl || request.expires_at.is_some() {
                    return Err(CmdError::text(
                        "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
                    ));
                }
                index += usize::from(option.is_some());
                request.keeps_ttl = option.is_none();
                request.expires_at = option
                    .map(|option| option_expiry_time(call, index, option, name))
                    .transpose()?;
            } else if call.is_keyword(index, "MNX") || call.is_keyword(index, "MXX") {
                if request.members_exist.replace(call.is_keyword(index, "MXX")).is_some() {
                    return Err(CmdError::text(
                        "ERR Only one of MXX or MNX arguments can be specified",
                    ));
                }
            } else if !request.clause.is_empty() {
                return Err(CmdError::WrongArgCount(name));
            } else if call.is_keyword(index, "MEMBERS") {
                request.parse_clause(call, index, has_scores, name)?;
                index = request.clause.end - 1;
            } else {
                return Err(CmdError::Syntax);
            }
            index += 1;
        }
        if request.clause.is_empty() { Err(CmdError::WrongArgCount(name)) } else { Ok(request) }
    }

    fn parse_clause(
        &mut self,
        call: &Call<'a>,
        index: usize,
        has_scores: bool,
        name: &'static str,
    ) -> Result<(), CmdError> {
        let count = call.argv.get(index + 1).and_then(parse_integer).filter(|count| *count > 0);
        let count = count.ok_or(CmdError::text("ERR invalid number of members"))? as usize;
        let width = 1 + usize::from(has_scores);
        self.clause = index..(count * width).saturating_add(index + 2);
        if self.clause.end > call.argv.len() {
            return Err(CmdError::WrongArgCount(name));
        }
        for first in (index + 2..self.clause.end).step_by(width) {
            self.scores.extend(has_scores.then(|| call.double(first)).transpose()?);
            self.members.push(call.arg(first + width - 1));
        }
        Ok(())
    }

    fn insert(&self, call: &mut Call<'_>, key: &Key<'_>) -> Result<(), CmdError> {
        let limits = &call.settings.limits;
        let stored: &mut dyn Expiring = if self.scores.is_empty() {
            let set = call.db.set_or_new(key)?;
            set.insert_all(self.members.iter().copied(), limits);
            set
        } else {
            let zset = call.db.zset_or_new(key)?;
            for (member, score) in self.members.iter().zip(&self.scores) {
                zset.insert(member, *score, limits);
            }
            zset
        };
        if !self.keeps_ttl {
            self.members
                .iter()
                .for_each(|member| stored.set_member_expiry(member, self.expires_at));
        }
        Ok(())
    }

    /// Propagates the command without its condition and with an absolute time.
    fn propagate(&self, call: &mut Call<'_>, name: &str) {
        let argv = call.argv;
        let mut digits = itoa::Buffer::new();
        let options: &[&[u8]] = match self.expires_at {
            Some(at) => &[b"PXAT", digits.format(at.0).as_bytes()],
            None if self.keeps_ttl => &[b"KEEPTTL"],
            None => &[],
        };
        let head = [name.as_bytes(), &argv[1]].into_iter().chain(options.iter().copied());
        call.effects.propagate(head.chain(self.clause.clone().map(|index| &argv[index])));
    }
}

impl Family {
    pub(super) fn add(
        &self,
        call: &mut Call<'_>,
        name: &'static str,
        event: &'static str,
    ) -> Result<(), CmdError> {
        let key = call.key_for_members();
        let request = Request::parse(call, self.kind == Kind::ZSet, name)?;
        let view = call.db.expiring(&key, self.kind)?;
        let exists = |member: &[u8]| view.is_some_and(|view| view.contains(member));
        let is_allowed = request
            .members_exist
            .is_none_or(|must| request.members.iter().all(|member| exists(member) == must));
        call.reply.integer(is_allowed.into());
        if !is_allowed {
            return Ok(());
        }
        if let Some(at) = request.expires_at.filter(|at| is_expired(call, *at)) {
            let Some(stored) = call.db.expiring_mut(&key) else { return Ok(()) };
            let mut changes = Changes::default();
            for member in request.members {
                if stored.has_member(member) {
                    changes.expire(stored, member, at, true);
                }
            }
            changes.finish(call, self, &key, at);
            return Ok(());
        }
        request.insert(call, &key)?;
        request.propagate(call, name);
        call.effects.elements.assigned_with_ttl(
            &key,
            self.element,
            request.members.iter().copied(),
            request.expires_at,
        );
        call.effects.add_changes(request.members.len() as u64);
        call.notify(self.class, event, key.bytes);
        if request.expires_at.is_some() {
            call.notify(self.class, self.change_events[0], key.bytes);
        }
        Ok(())
    }
}
