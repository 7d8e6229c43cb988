//! The short form of a record's body, for the usual record: all of it comes from one write.

use crate::clock::{RegionId, Timestamp, Vector, Version};
use crate::element::{Assignment, Element, Precedence};
use crate::record::Head;

/// What the write has done to an element. A head has these bits for its string, and shifted for its
/// expiry time.
const CHANGED: u8 = 1;
const REMOVED: u8 = 2;
const ASSIGNED: u8 = 4;
const EXPIRY_SHIFT: u32 = 3;
/// What it has done to the key.
const CLEARED: u8 = 64;
const CREATED: u8 = 128;

/// A write's version, and what it has done.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Short {
    pub(crate) version: Version,
    flags: u8,
}

fn flags_of(element: &Element) -> u8 {
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    flag(!element.changed.is_empty(), CHANGED)
        | flag(element.removed_at > Timestamp(0), REMOVED)
        | flag(element.assignment.is_some(), ASSIGNED)
}

impl Short {
    /// Its encoded size. Any other body is longer, since it has a vector and an element.
    pub(crate) const LEN: usize = 10;

    /// The head that `SET` leaves, if the key has nothing to keep from earlier writes.
    pub(crate) fn of_set(version: Version) -> Short {
        let assigned = CHANGED | REMOVED | ASSIGNED;
        Short { version, flags: CLEARED | assigned | assigned << EXPIRY_SHIFT }
    }

    /// Whether a later `SET` by this region keeps nothing of this head.
    pub(crate) fn is_superseded_by(self, region: RegionId) -> bool {
        self.version.region == region && self.flags & CREATED == 0
    }

    /// The short form of a head, if it has one.
    pub(crate) fn of_head(head: &Head) -> Option<Short> {
        let mut flags = flags_of(&head.string) | flags_of(&head.expiry) << EXPIRY_SHIFT;
        if !head.cleared.is_empty() {
            flags |= CLEARED;
        }
        if head.created_at.is_some() {
            flags |= CREATED;
        }
        let short = Short { version: head.changed().versions().next()?, flags };
        (short.head() == *head).then_some(short)
    }

    /// The short form of a field or member, if it has one.
    pub(crate) fn of_member(element: &Element) -> Option<Short> {
        let short = Short { version: element.changed.versions().next()?, flags: flags_of(element) };
        (short.member() == *element).then_some(short)
    }

    /// Whether the write has replaced a key by a string, as `SET` does.
    pub(crate) fn replaces_key(self) -> bool {
        let all = CLEARED | ASSIGNED | ASSIGNED << EXPIRY_SHIFT;
        self.flags & all == all
    }

    /// Whether the write has assigned a string, a field or a member.
    pub(crate) fn assigns(self) -> bool {
        self.flags & ASSIGNED != 0
    }

    pub(crate) fn changed(self) -> Vector {
        Vector::of(self.version)
    }

    fn element(self, flags: u8) -> Element {
        let version = self.version;
        let assignment =
            || Assignment { version, precedence: Precedence::Latest, value: Vec::new() };
        Element {
            changed: if flags & CHANGED == 0 { Vector::default() } else { self.changed() },
            removed_at: if flags & REMOVED == 0 { Timestamp(0) } else { version.time },
            assignment: (flags & ASSIGNED != 0).then(assignment),
            ..Element::default()
        }
    }

    pub(crate) fn member(self) -> Element {
        self.element(self.flags | CHANGED)
    }

    pub(crate) fn head(self) -> Head {
        let cleared = if self.flags & CLEARED == 0 { Vector::default() } else { self.changed() };
        Head {
            fill: None,
            cleared,
            string: self.element(self.flags),
            expiry: self.element(self.flags >> EXPIRY_SHIFT),
            definite: cleared,
            created_at: (self.flags & CREATED != 0).then_some(self.version.time),
            deleted_at: None,
        }
    }

    pub(crate) fn encode(self) -> [u8; Short::LEN] {
        let mut bytes = [0; Short::LEN];
        bytes[0] = self.flags;
        bytes[1] = self.version.region.index() as u8;
        bytes[2..].copy_from_slice(&self.version.time.0.to_le_bytes());
        bytes
    }

    /// Returns `None` if the body is not a short one.
    pub(crate) fn decode(body: &[u8]) -> Option<Short> {
        let [flags, region, time @ ..] = <[u8; Short::LEN]>::try_from(body).ok()?;
        let time = Timestamp(u64::from_le_bytes(time));
        Some(Short { version: Version { time, region: RegionId::try_from(region).ok()? }, flags })
    }
}
