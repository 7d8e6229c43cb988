//! `SORT` and `SORT_RO` for lists, sets and sorted sets.

use std::cmp::Ordering;
use std::ops::Range;

use slotward_keyspace::{Item, Key, List, Value, ValueRef};
use slotward_resp::Args;

use crate::access_scope::AccessScope;
use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Run, ValueProbe, ValueUse};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::{parse_double, parse_integer};

const BY: Arg = Arg::pattern("by-pattern").key_spec(1).token("BY").optional();
const LIMIT: Arg =
    Arg::block("limit", &[Arg::integer("offset"), Arg::integer("count")]).token("LIMIT").optional();
const GET: Arg = Arg::pattern("get-pattern").key_spec(1).token("GET").optional().multiple_token();
const ORDER: Arg =
    Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]).optional();
const ALPHA: Arg = Arg::word("sorting", "ALPHA").optional();

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "sort",
        arity: Arity::AtLeast(2),
        flags: Flags::WRITE.union(Flags::DENYOOM),
        categories: &["-keyspace", "set", "sortedset", "list", "dangerous"],
        keys: &[
            KeySpec::at(1, Access::READ),
            KeySpec::unknown(Access::READ),
            KeySpec::computed(store_key, Access::OVERWRITE),
        ],
        scope: AccessScope::any_key(key_pattern_option),
        value_use: ValueUse::Derived(probe_patterns),
        args: &[
            Arg::key("key"),
            BY,
            LIMIT,
            GET,
            ORDER,
            ALPHA,
            Arg::key("destination").key_spec(2).token("STORE").optional(),
        ],
        since: "1.0.0",
        summary: "Returns or stores the elements of a list, set or sorted set in order.",
        complexity: "O(N+M*log(M)) with N elements, M of which are returned.",
        merge: Merge::Always,
        run: Run::Data(sort),
        script: "> RPUSH l 3 1 2\n3\n> SORT l\n1) 1\n2) 2\n3) 3\n> SORT l DESC LIMIT 0 2\n1) 3\n2) 2\n\
            > SORT l STORE m\n3\n> LRANGE m 0 -1\n1) 1\n2) 2\n3) 3\n> SORT none STORE m\n0\n\
            > EXISTS m\n0\n> RPUSH w b a\n2\n> SORT w\n\
            (error) ERR One or more scores can't be converted into double\n\
            > SORT w ALPHA\n1) a\n2) b\n> SORT w BY nosort GET #\n1) b\n2) a\n\
            > MSET {u}w1 9 {u}w2 8\nOK\n> RPUSH {u} 1 2\n2\n\
            > SORT {u} BY {u}w* GET # GET {u}w*\n1) 2\n2) 8\n3) 1\n4) 9\n> SORT w BY\n\
            (error) ERR syntax error\n",
        ..Command::BLANK
    },
    Command {
        name: "sort_ro",
        arity: Arity::AtLeast(2),
        flags: Flags::READ,
        categories: &["-keyspace", "set", "sortedset", "list", "dangerous"],
        keys: &[KeySpec::at(1, Access::READ), KeySpec::unknown(Access::READ)],
        scope: AccessScope::any_key(key_pattern_option),
        value_use: ValueUse::Derived(probe_patterns),
        args: &[Arg::key("key"), BY, LIMIT, GET, ORDER, ALPHA],
        since: "7.0.0",
        summary: "Returns the elements of a list, set or sorted set in order.",
        complexity: "O(N+M*log(M)) with N elements, M of which are returned.",
        run: Run::Data(sort_ro),
        script: "> SADD s 30 4 100\n3\n> SORT_RO s\n1) 4\n2) 30\n3) 100\n> SORT_RO s ALPHA\n1) 100\n\
            2) 30\n3) 4\n> SORT_RO s STORE t\n(error) ERR syntax error\n",
        ..Command::BLANK
    },
];

/// Finds the key after the last `STORE`.
fn store_key(argv: Args<'_>, found: &mut dyn FnMut(usize)) -> bool {
    let mut index = 2;
    let mut store = None;
    while let Some(word) = argv.get(index) {
        index += match word.to_ascii_uppercase().as_slice() {
            b"LIMIT" => 3,
            b"BY" | b"GET" => 2,
            b"STORE" => {
                store = Some(index + 1).filter(|at| *at < argv.len());
                2
            }
            _ => 1,
        };
    }
    store.into_iter().for_each(found);
    true
}

/// Returns the option whose pattern derives keys from elements, if any.
fn key_pattern_option(argv: Args<'_>) -> Option<&'static str> {
    let mut index = 2;
    while let Some(word) = argv.get(index) {
        let pattern = argv.get(index + 1);
        index += match word.to_ascii_uppercase().as_slice() {
            b"LIMIT" => 3,
            b"STORE" => 2,
            // A pattern without `*` accesses no key and only disables sorting.
            b"BY" if pattern.is_some_and(|pattern| pattern.contains(&b'*')) => return Some("BY"),
            b"GET" if pattern.is_some() => return Some("GET"),
            b"BY" => 2,
            _ => 1,
        };
    }
    None
}

/// The working memory for an element, apart from its text.
const ELEMENT_BYTES: u64 = 80;

#[derive(Debug, Default)]
struct Options<'a> {
    by: Option<&'a [u8]>,
    limit: Option<(i64, i64)>,
    get: Vec<&'a [u8]>,
    descending: bool,
    alpha: bool,
    store: Option<usize>,
}

impl<'a> Options<'a> {
    fn parse(argv: Args<'a>, may_store: bool) -> Result<Self, CmdError> {
        let int = |index: usize| parse_integer(&argv[index]).ok_or(CmdError::NotAnInteger);
        let mut options = Options::default();
        let mut index = 2;
        while index < argv.len() {
            let remaining = argv.len() - index - 1;
            match argv[index].to_ascii_uppercase().as_slice() {
                b"ASC" => options.descending = false,
                b"DESC" => options.descending = true,
                b"ALPHA" => options.alpha = true,
                b"LIMIT" if remaining >= 2 => {
                    options.limit = Some((int(index + 1)?, int(index + 2)?));
                    index += 2;
                }
                b"BY" if remaining >= 1 => {
                    options.by = argv.get(index + 1);
                    index += 1;
                }
                b"GET" if remaining >= 1 => {
                    options.get.extend(argv.get(index + 1));
                    index += 1;
                }
                b"STORE" if remaining >= 1 && may_store => {
                    options.store = Some(index + 1);
                    index += 1;
                }
                _ => return Err(CmdError::Syntax),
            }
            index += 1;
        }
        Ok(options)
    }

    /// A `BY` pattern without `*` is constant, which disables sorting.
    fn is_unsorted(&self) -> bool {
        self.by.is_some_and(|pattern| !pattern.contains(&b'*'))
    }

    fn range(&self, len: usize) -> Range<usize> {
        let Some((offset, count)) = self.limit else { return 0..len };
        let start = usize::try_from(offset.max(0)).unwrap_or(len).min(len);
        match usize::try_from(count) {
            Ok(count) => start..start.saturating_add(count).min(len),
            Err(_) => start..len,
        }
    }
}

fn sort(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = Options::parse(call.argv, true)?;
    sort_by(call, &options)
}

fn sort_ro(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = Options::parse(call.argv, false)?;
    sort_by(call, &options)
}

fn sort_by(call: &mut Call<'_>, options: &Options<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let source = call.db.value(&key);
    let (len, is_set) = source_len(source)?;
    // Sets are unordered, but replicas must store the same list and scripts rely on a deterministic
    // order.
    let orders_set = is_set && (options.store.is_some() || call.effects.is_scripted());
    let wanted = options.range(len);
    let (copied, wanted) = match (options.is_unsorted() && !orders_set, options.descending) {
        (false, _) => (0..len, wanted),
        (true, false) => (wanted.clone(), 0..wanted.len()),
        (true, true) => (len - wanted.end..len - wanted.start, 0..wanted.len()),
    };
    call.settings.memory_limit.check_items(copied.len() as u64, ELEMENT_BYTES)?;
    let mut elements = elements(source, copied);
    if options.is_unsorted() {
        if orders_set {
            elements.sort_unstable();
        }
        if options.descending {
            elements.reverse();
        }
    } else {
        let mut bytes = 0;
        sort_elements(options, &mut elements, &mut |pattern, element| {
            let text = lookup(call, &key, pattern, element, "BY")?;
            if options.alpha {
                bytes += text.as_ref().map_or(0, Vec::len);
                call.settings.memory_limit.check(bytes)?;
            }
            Ok(text)
        })?;
    }
    // The result depends on keys whose slots must be locked first.
    if call.effects.needs_more_slots() {
        return Ok(());
    }
    let elements = &elements[wanted];
    match options.store {
        Some(index) => {
            let mut output = Vec::with_capacity(elements.len());
            get_each(call, &key, &options.get, elements, &mut |_, item| output.push(item))?;
            if !call.effects.needs_more_slots() {
                store(call, index, &output);
            }
            Ok(())
        }
        None => reply(call, &key, options, elements),
    }
}

/// Writes `GET` results directly to the reply, since they can far outnumber the elements.
fn reply(
    call: &mut Call<'_>,
    key: &Key<'_>,
    options: &Options<'_>,
    elements: &[Vec<u8>],
) -> Result<(), CmdError> {
    let start = call.reply.len();
    call.reply.array(elements.len() * options.get.len().max(1));
    let result = get_each(call, key, &options.get, elements, &mut |call, item| {
        call.reply.bulk_or_null(item.as_deref());
    });
    if result.is_err() || call.effects.needs_more_slots() {
        call.reply.truncate(start);
    }
    result
}

/// Returns the number of elements and whether the source is a set.
fn source_len(source: Option<ValueRef<'_>>) -> Result<(usize, bool), CmdError> {
    match source {
        None => Ok((0, false)),
        Some(ValueRef::List(list)) => Ok((list.len(), false)),
        Some(ValueRef::Set(set)) => Ok((set.len(), true)),
        Some(ValueRef::ZSet(zset)) => Ok((zset.len(), false)),
        Some(_) => Err(CmdError::WrongType),
    }
}

/// Copies a range of the elements. Sorted set members are in score order.
fn elements(source: Option<ValueRef<'_>>, range: Range<usize>) -> Vec<Vec<u8>> {
    let copy = |items: &mut dyn Iterator<Item = Item<'_>>| {
        items.take(range.len()).map(Item::to_vec).collect()
    };
    match source {
        Some(ValueRef::List(list)) => copy(&mut list.iter_from(range.start)),
        Some(ValueRef::Set(set)) => copy(&mut set.iter().skip(range.start)),
        Some(ValueRef::ZSet(zset)) => {
            copy(&mut zset.iter_from(range.start).map(|(member, _)| member))
        }
        _ => Vec::new(),
    }
}

/// An element's sort key.
enum Weight {
    Number(f64),
    Text(Option<Vec<u8>>),
}

/// Resolves a pattern for an element.
type Resolve<'a> = dyn FnMut(&[u8], &[u8]) -> Result<Option<Vec<u8>>, CmdError> + 'a;

/// Sorts the elements, as far as `LIMIT` reaches.
fn sort_elements(
    options: &Options<'_>,
    elements: &mut Vec<Vec<u8>>,
    resolve: &mut Resolve<'_>,
) -> Result<(), CmdError> {
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements.drain(..) {
        let text = resolve(options.by.unwrap_or(b"#"), &element)?;
        let weight =
            if options.alpha {
                Weight::Text(text)
            } else {
                let number = text.map_or(Some(0.0), |text| parse_weight(&text));
                Weight::Number(number.ok_or(CmdError::text(
                    "ERR One or more scores can't be converted into double",
                ))?)
            };
        weighted.push((weight, element));
    }
    let order = |(a, x): &(Weight, Vec<u8>), (b, y): &(Weight, Vec<u8>)| {
        let ordering = match (a, b) {
            // Break ties by element, so that the order does not depend on the encoding.
            (Weight::Number(a), Weight::Number(b)) => a.total_cmp(b).then_with(|| x.cmp(y)),
            (Weight::Text(a), Weight::Text(b)) => a.cmp(b).then_with(|| x.cmp(y)),
            _ => Ordering::Equal,
        };
        if options.descending { ordering.reverse() } else { ordering }
    };
    // Only equal elements tie, so no sort needs to be stable.
    let sorted_len = options.range(weighted.len()).end;
    if sorted_len < weighted.len() {
        weighted.select_nth_unstable_by(sorted_len, order);
    }
    weighted[..sorted_len].sort_unstable_by(order);
    elements.extend(weighted.into_iter().map(|(_, element)| element));
    Ok(())
}

/// Parses a numeric sort key. As in C, leading whitespace and everything after a NUL are ignored,
/// and an empty string is zero.
fn parse_weight(text: &[u8]) -> Option<f64> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default().trim_ascii_start();
    if text.is_empty() { Some(0.0) } else { parse_double(text) }
}

/// Calls `found` with each element or its `GET` results. The output is invalid if the call needs
/// more slots.
fn get_each(
    call: &mut Call<'_>,
    key: &Key<'_>,
    patterns: &[&[u8]],
    elements: &[Vec<u8>],
    found: &mut dyn FnMut(&mut Call<'_>, Option<Vec<u8>>),
) -> Result<(), CmdError> {
    let patterns = if patterns.is_empty() { &[&b"#"[..]][..] } else { patterns };
    // The elements fit in memory once; each further pattern adds an item per element.
    let mut bytes = elements.len() * (patterns.len() - 1) * size_of::<Vec<u8>>();
    for element in elements {
        for pattern in patterns {
            let item = lookup(call, key, pattern, element, "GET")?;
            bytes += item.as_ref().map_or(0, Vec::len);
            call.settings.memory_limit.check(bytes)?;
            if !call.effects.needs_more_slots() {
                found(call, item);
            }
        }
    }
    Ok(())
}

/// Resolves a pattern: `#` is the element, `weight_*` a string key, and `object_*->field` a hash
/// field.
///
/// # Errors
/// In cluster mode, if the derived key is not in the sorted key's slot, the only one known to be
/// local. In standalone mode, the call requests the slot and is retried.
fn lookup(
    call: &mut Call<'_>,
    source_key: &Key<'_>,
    pattern: &[u8],
    element: &[u8],
    option: &str,
) -> Result<Option<Vec<u8>>, CmdError> {
    if pattern == b"#" {
        return Ok(Some(element.to_vec()));
    }
    let Some((name, field)) = derive_key(pattern, element) else { return Ok(None) };
    let key = call.db.key(&name);
    if !call.settings.cluster_enabled && !call.db.holds(key.slot) {
        call.effects.need_slot(key.slot);
        return Ok(None);
    }
    if call.settings.cluster_enabled && key.slot != source_key.slot {
        return Err(CmdError::Other(
            format!(
                "ERR {option} option of SORT denied when keys formed by the pattern may be in \
                 different slots."
            )
            .into(),
        ));
    }
    // A key of the wrong type is treated as missing.
    Ok(match field {
        None => call.db.string(&key).ok().flatten().map(|value| value.to_vec()),
        Some(field) => {
            let hash = call.db.hash(&key).ok().flatten();
            hash.and_then(|hash| hash.get(field)).map(Item::to_vec)
        }
    })
}

/// The key and the hash field that a pattern names for an element, if it has a `*`.
fn derive_key<'p>(pattern: &'p [u8], element: &[u8]) -> Option<(Vec<u8>, Option<&'p [u8]>)> {
    let star = pattern.iter().position(|byte| *byte == b'*')?;
    let arrow = pattern[star + 1..].windows(2).position(|pair| pair == b"->");
    let (tail, field) = match arrow.map(|at| star + 1 + at) {
        Some(at) if at + 2 < pattern.len() => (&pattern[star + 1..at], Some(&pattern[at + 2..])),
        _ => (&pattern[star + 1..], None),
    };
    Some(([&pattern[..star], element, tail].concat(), field))
}

/// Finds the keys that the patterns will read. With `LIMIT`, that takes the order, and so the weights.
fn probe_patterns(argv: Args<'_>, probe: &mut dyn ValueProbe) {
    /// Limit the time and memory of a probe.
    const KEYS_MAX: usize = 1 << 18;
    const WEIGHT_BYTES_MAX: usize = 128;
    let (Ok(options), Some(_)) = (Options::parse(argv, true), key_pattern_option(argv)) else {
        return;
    };
    let mut found = Vec::new();
    probe.read(&argv[1], &mut |source| {
        let (len, is_set) = source_len(Some(source)).unwrap_or_default();
        let orders_set = is_set && options.is_unsorted() && options.store.is_some();
        let wanted = options.range(len);
        let copied = match (options.is_unsorted() && !orders_set, options.descending) {
            (false, _) => 0..len,
            (true, false) => wanted,
            (true, true) => len - wanted.end..len - wanted.start,
        };
        if copied.len() <= KEYS_MAX {
            found = elements(Some(source), copied);
        }
        if orders_set {
            found.sort_unstable();
            if options.descending {
                found.reverse();
            }
            found = found.drain(options.range(found.len())).collect();
        }
    });
    let mut wanted = 0..found.len();
    if !options.is_unsorted() {
        let mut has_weights = true;
        let sorted = sort_elements(&options, &mut found, &mut |pattern, element| {
            let Some((name, field)) = derive_key(pattern, element) else {
                return Ok(Some(element.to_vec()));
            };
            let mut text = None;
            has_weights &= probe.read(&name, &mut |value| {
                text = match (value, field) {
                    (ValueRef::String(string), None) => Some(string.to_vec()),
                    (ValueRef::Hash(hash), Some(field)) => hash.get(field).map(Item::to_vec),
                    _ => None,
                };
            });
            Ok(text.map(|text| text[..text.len().min(WEIGHT_BYTES_MAX)].to_vec()))
        });
        if sorted.is_err() || !has_weights {
            return;
        }
        wanted = options.range(found.len());
    }
    for element in found[wanted].iter().take(KEYS_MAX / options.get.len().max(1)) {
        for (name, _) in options.get.iter().filter_map(|pattern| derive_key(pattern, element)) {
            probe.announce(&name);
        }
    }
}

fn store(call: &mut Call<'_>, index: usize, output: &[Option<Vec<u8>>]) {
    let key = call.key(index);
    if output.is_empty() {
        if call.db.remove(&key) {
            call.effects.elements.deleted(&key);
            call.effects.add_changes(1);
            call.notify(EventClass::GENERIC, "del", key.bytes);
        }
    } else {
        let mut list = List::new();
        for item in output {
            list.push_back(item.as_deref().unwrap_or(b""), call.db.limits());
        }
        call.db.insert(&key, Value::List(list), None);
        call.effects.elements.replaced(&key);
        call.effects.add_changes(output.len() as u64);
        call.notify(EventClass::LIST, "sortstore", key.bytes);
    }
    call.reply.integer(output.len() as i64);
}

#[cfg(test)]
mod tests {
    use slotward_resp::OwnedArgs;

    use super::*;

    #[test]
    fn the_stored_key_is_found_among_options() {
        for (why, line, want) in [
            ("none", "SORT l ASC", None),
            ("at the end", "SORT l LIMIT 0 1 STORE d", Some(6)),
            ("the word as another option's value", "SORT l BY store GET store", None),
            ("the last one wins", "SORT l STORE a STORE b", Some(5)),
            ("nothing follows", "SORT l STORE", None),
        ] {
            let args: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
            let mut found = None;
            assert!(store_key(args.as_args(), &mut |index| found = Some(index)));
            assert_eq!(found, want, "{why}");
        }
    }

    #[test]
    fn limit_stays_in_bounds() {
        for (why, limit, want) in [
            ("inside", (1, 2), 1..3),
            ("beyond the end", (3, 100), 3..5),
            ("start beyond the end", (9, 1), 5..5),
            ("negative start", (-3, 2), 0..2),
            ("negative count is no limit", (1, -1), 1..5),
            ("largest numbers", (i64::MAX, i64::MAX), 5..5),
        ] {
            let options = Options { limit: Some(limit), ..Options::default() };
            assert_eq!(options.range(5), want, "{why}");
        }
    }
}
