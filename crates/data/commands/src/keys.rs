//! Key specifications: the positions of a command's keys and their access flags.

use slotward_resp::Args;

/// A key specification: locates a group of keys and describes their use.
#[derive(Debug, Clone, Copy)]
pub struct KeySpec {
    /// The start of the group (`begin_search`).
    pub begin: BeginSearch,
    /// The layout of the keys from there (`find_keys`).
    pub find: FindKeys,
    /// Access flags.
    pub access: Access,
}

/// The start of a group of keys.
#[derive(Debug, Clone, Copy)]
pub enum BeginSearch {
    /// At this index of the arguments (0 is the command's name).
    Index(u16),
    /// After a keyword, searched for from an index. A negative index counts from the end and
    /// searches backwards.
    Keyword {
        /// The case-insensitive keyword.
        word: &'static str,
        /// The index at which the search starts.
        from: i16,
    },
    /// Unknown until the command runs.
    Unknown,
    /// Located by a function that reports each key index and returns whether the arguments are
    /// valid. Clients get the given approximate specifications instead, or `unknown` if there are
    /// none.
    Computed(fn(Args<'_>, &mut dyn FnMut(usize)) -> bool, &'static [KeySpec]),
}

/// The layout of the keys in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FindKeys {
    /// From the beginning to `last`, every `step`th argument.
    Range {
        /// Offset of the last key from the first. Negative values count from the end, -1 being the
        /// last argument.
        last: i16,
        /// Stride between keys.
        step: u16,
        /// If `last` is -1, only the first 1/`limit` of the remaining arguments are keys. 0 means
        /// all.
        limit: u16,
    },
    /// An argument gives the number of keys.
    KeyNum {
        /// Offset of the count from the start.
        number: u16,
        /// Offset of the first key from the start.
        first: u16,
        /// Stride between keys.
        step: u16,
    },
    /// Cannot be determined by a client.
    Unknown,
}

/// Key access flags: one of `RO`, `RW`, `OW` and `RM` for the value as a whole, plus the operations
/// on its user data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access(u16);

impl Access {
    /// Only reads the value or its metadata.
    pub const RO: Access = Access(1);
    /// Reads and changes the value.
    pub const RW: Access = Access(1 << 1);
    /// Overwrites the value.
    pub const OW: Access = Access(1 << 2);
    /// Removes the key.
    pub const RM: Access = Access(1 << 3);
    /// Returns, copies or uses the user's data.
    pub const ACCESS: Access = Access(1 << 4);
    /// Updates or replaces existing data.
    pub const UPDATE: Access = Access(1 << 5);
    /// Adds data without modifying existing data.
    pub const INSERT: Access = Access(1 << 6);
    /// Removes data.
    pub const DELETE: Access = Access(1 << 7);
    /// Not a key, but routed like one (a shard channel).
    pub const NOT_KEY: Access = Access(1 << 8);
    /// There may be more keys than the specification finds.
    pub const INCOMPLETE: Access = Access(1 << 9);
    /// Depends on other arguments.
    pub const VARIABLE: Access = Access(1 << 10);

    /// Returns data: `GET`.
    pub const READ: Access = Access::RO.union(Access::ACCESS);
    /// Reads only metadata: `STRLEN`, `EXISTS`, `TTL`.
    pub const PEEK: Access = Access::RO;
    /// Overwrites the value: `MSET`, the destination of `…STORE`.
    pub const OVERWRITE: Access = Access::OW.union(Access::UPDATE);
    /// Changes the value and returns some of it: `INCR`, `GETSET`.
    pub const READ_UPDATE: Access = Access::RW.union(Access::ACCESS).union(Access::UPDATE);
    /// Changes the value: `HSET`, `EXPIRE`.
    pub const CHANGE: Access = Access::RW.union(Access::UPDATE);
    /// Adds to the value: `LPUSH`, `SADD`.
    pub const ADD: Access = Access::RW.union(Access::INSERT);
    /// Removes elements: `HDEL`, `SREM`.
    pub const TRIM: Access = Access::RW.union(Access::DELETE);
    /// Removes and returns elements: `LPOP`.
    pub const POP: Access = Access::RW.union(Access::ACCESS).union(Access::DELETE);
    /// Removes the key: `DEL`.
    pub const REMOVE: Access = Access::RM.union(Access::DELETE);

    /// Returns the union.
    #[must_use]
    pub const fn union(self, other: Access) -> Access {
        Access(self.0 | other.0)
    }

    /// Whether all of `other` are in the set.
    pub const fn contains(self, other: Access) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the difference.
    #[must_use]
    pub const fn without(self, other: Access) -> Access {
        Access(self.0 & !other.0)
    }

    /// The names on the wire.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        const NAMED: &[(Access, &str)] = &[
            (Access::RO, "RO"),
            (Access::RW, "RW"),
            (Access::OW, "OW"),
            (Access::RM, "RM"),
            (Access::ACCESS, "access"),
            (Access::UPDATE, "update"),
            (Access::INSERT, "insert"),
            (Access::DELETE, "delete"),
            (Access::NOT_KEY, "not_key"),
            (Access::INCOMPLETE, "incomplete"),
            (Access::VARIABLE, "variable_flags"),
        ];
        NAMED.iter().filter(move |(access, _)| self.contains(*access)).map(|(_, name)| *name)
    }
}

impl KeySpec {
    /// One key at an index.
    pub const fn at(index: u16, access: Access) -> KeySpec {
        KeySpec::range(index, 0, 1, access)
    }

    /// Keys from an index to the last argument.
    pub const fn from(index: u16, access: Access) -> KeySpec {
        KeySpec::range(index, -1, 1, access)
    }

    /// Every `step`th argument from `index`. `last` is an offset from the first key, or from the
    /// end if negative.
    pub const fn range(index: u16, last: i16, step: u16, access: Access) -> KeySpec {
        KeySpec {
            begin: BeginSearch::Index(index),
            find: FindKeys::Range { last, step, limit: 0 },
            access,
        }
    }

    /// Keys preceded by their count at `index`.
    pub const fn counted(index: u16, access: Access) -> KeySpec {
        KeySpec {
            begin: BeginSearch::Index(index),
            find: FindKeys::KeyNum { number: 0, first: 1, step: 1 },
            access,
        }
    }

    /// One key after a keyword, searched for starting at `from`.
    pub const fn after(word: &'static str, from: i16, access: Access) -> KeySpec {
        KeySpec {
            begin: BeginSearch::Keyword { word, from },
            find: FindKeys::Range { last: 0, step: 1, limit: 0 },
            access,
        }
    }

    /// All keys after a keyword, searched for starting at `from`.
    pub const fn all_after(word: &'static str, from: i16, access: Access) -> KeySpec {
        KeySpec::part_after(word, from, 0, access)
    }

    /// Keys after a keyword: the first 1/`limit` of the remaining arguments (2 for
    /// `XREAD STREAMS`).
    pub const fn part_after(word: &'static str, from: i16, limit: u16, access: Access) -> KeySpec {
        KeySpec {
            begin: BeginSearch::Keyword { word, from },
            find: FindKeys::Range { last: -1, step: 1, limit },
            access,
        }
    }

    /// Keys that clients cannot determine.
    pub const fn unknown(access: Access) -> KeySpec {
        KeySpec { begin: BeginSearch::Unknown, find: FindKeys::Unknown, access }
    }

    /// Keys that `locate` finds and clients cannot determine; see [`BeginSearch::Computed`].
    pub const fn computed(
        locate: fn(Args<'_>, &mut dyn FnMut(usize)) -> bool,
        access: Access,
    ) -> KeySpec {
        KeySpec::computed_as(locate, access, &[])
    }

    /// Like `computed`, with approximate specifications for clients.
    pub const fn computed_as(
        locate: fn(Args<'_>, &mut dyn FnMut(usize)) -> bool,
        access: Access,
        advertised: &'static [KeySpec],
    ) -> KeySpec {
        KeySpec {
            begin: BeginSearch::Computed(locate, advertised),
            find: FindKeys::Unknown,
            access,
        }
    }

    /// The specifications reported to clients.
    pub fn advertised(&self) -> &[KeySpec] {
        match self.begin {
            BeginSearch::Computed(_, advertised) if !advertised.is_empty() => advertised,
            _ => std::slice::from_ref(self),
        }
    }

    /// Calls `found` with the index of each key. Returns false if the arguments violate the
    /// specification, such as a non-numeric or oversized count.
    pub fn locate(&self, argv: Args<'_>, found: &mut dyn FnMut(usize)) -> bool {
        let argc = argv.len();
        let begin = match self.begin {
            BeginSearch::Index(index) => index as usize,
            BeginSearch::Keyword { word, from } => match find_keyword(argv, word, from) {
                Some(at) => at + 1,
                None => return true,
            },
            BeginSearch::Unknown => return true,
            BeginSearch::Computed(locate, _) => return locate(argv, found),
        };
        let (first, last, step) = match self.find {
            FindKeys::Range { last, step, limit } => {
                // The remaining arguments must divide evenly.
                if limit > 1 && !argc.saturating_sub(begin).is_multiple_of(limit.into()) {
                    return false;
                }
                let last = match last {
                    0.. => begin + last as usize,
                    -1 if limit > 1 => {
                        (begin + argc.saturating_sub(begin) / limit as usize).saturating_sub(1)
                    }
                    _ => argc.saturating_sub(last.unsigned_abs() as usize),
                };
                (begin, last, step)
            }
            FindKeys::KeyNum { number, first, step } => {
                let at = begin + number as usize;
                let count = argv.get(at).and_then(crate::parse_integer);
                let Some(count @ 0..) = count else { return false };
                let first = begin + first as usize;
                let available = argc.saturating_sub(first).div_ceil(step as usize) as u64;
                if count as u64 > available {
                    return false;
                }
                if count == 0 {
                    return true;
                }
                (first, first + (count as usize - 1) * step as usize, step)
            }
            FindKeys::Unknown => return true,
        };
        if last >= argc {
            return last < first;
        }
        (first..=last).step_by(step as usize).for_each(found);
        true
    }
}

fn find_keyword(argv: Args<'_>, word: &str, from: i16) -> Option<usize> {
    let is_keyword = |&index: &usize| argv[index].eq_ignore_ascii_case(word.as_bytes());
    if from >= 0 {
        (from as usize..argv.len()).find(is_keyword)
    } else {
        let start = argv.len().checked_sub(from.unsigned_abs() as usize)?;
        (1..=start).rev().find(is_keyword)
    }
}
