//! Tests of defragmentation, eviction sampling and shared strings.

use std::collections::BTreeMap;

use slotward_types::Defrag;

use super::tests::Fixture;
use super::*;
use crate::Expiring;
use crate::{End, FrozenTable, Sampler, Str};

const DB: DbIndex = DbIndex(0);
const KEYS: [&str; 4] = ["{a}hash", "{a}set", "{a}zset", "{a}list"];

fn add(world: &Fixture, number: u32) {
    world.with_in(DB, "{a}", |db, _| {
        let (member, limits) = (format!("member {number}").into_bytes(), db.limits());
        let [hash, set, zset, list] = KEYS.map(|key| db.key(key.as_bytes()));
        let fields = db.hash_or_new(&hash).unwrap();
        fields.insert(&member, &member, limits);
        fields.set_member_expiry(&member, Some(UnixMillis(5_000_000)));
        db.set_or_new(&set).unwrap().insert(&member, limits);
        db.zset_or_new(&zset).unwrap().insert(&member, f64::from(number % 7), limits);
        db.list_or_new(&list).unwrap().push(End::Back, &member, limits);
        let (name, value) = (format!("{{a}}{number}"), vec![b'x'; number as usize]);
        db.set_string(&db.key(name.as_bytes()), &value, SetExpiry::At(UnixMillis(1_000_100)));
    });
}

fn remove(world: &Fixture, number: u32) {
    world.with_in(DB, "{a}", |db, _| {
        let member = format!("member {number}").into_bytes();
        let [hash, set, zset, _] = KEYS.map(|key| db.key(key.as_bytes()));
        db.hash_or_new(&hash).unwrap().remove(&member);
        db.set_or_new(&set).unwrap().remove(&member);
        db.zset_or_new(&zset).unwrap().remove(&member);
    });
}

fn contents(world: &Fixture) -> (Vec<String>, u64) {
    let entries = world.with_in(DB, "{a}", |db, key| {
        let table = db.table_at(DB, key.slot).unwrap();
        table.iter().map(|entry| format!("{:?}", entry.entry_ref())).collect()
    });
    (entries, world.keyspace.memory_used())
}

/// Moves every allocation, and returns their number.
fn move_all(world: &Fixture, mut between_steps: impl FnMut()) -> u64 {
    let (mut defrag, mut cursor) = (Defrag::new(|_, _| true), DefragCursor::default());
    loop {
        let hits = defrag.hits;
        let has_more = world
            .with_in(DB, "{a}", |db, key| db.defragment(key.slot, &mut cursor, 50, &mut defrag));
        assert!(defrag.hits - hits < 400, "a step moved {} allocations", defrag.hits - hits);
        if !has_more {
            return defrag.hits;
        }
        between_steps();
    }
}

#[test]
fn defragmentation_is_invisible_to_writers() {
    for len in [3, 100, 3000] {
        let worlds = [Fixture::new(), Fixture::new()];
        worlds.iter().for_each(|world| (0..len).for_each(|number| add(world, number)));
        let watch = worlds[0].with_in(DB, "{a}1", |db, key| db.watch(key));
        let mut number = len;
        let moved = move_all(&worlds[0], || {
            number += 1;
            for world in &worlds {
                add(world, number);
                remove(world, number * 13 % len);
            }
        });
        assert!(moved > u64::from(if len > 512 { 4 * len } else { len }), "{moved} of {len}");
        assert!(contents(&worlds[0]) == contents(&worlds[1]) && !watch.is_dirty());
    }
}

#[test]
fn frozen_records_stay_in_place() {
    let world = Fixture::new();
    (0..3000).for_each(|number| add(&world, number));
    let addresses = |frozen: FrozenTable| {
        let mut addresses = Vec::new();
        frozen.read(&mut |member| {
            addresses.push(member.name.as_ptr());
            true
        });
        addresses
    };
    for key in &KEYS[..3] {
        let freeze = || world.with_in(DB, key, |db, key| db.peek(key)?.freeze_table()).unwrap();
        let (before, frozen) = (addresses(freeze()), freeze());
        move_all(&world, || {});
        assert!(addresses(frozen) == before, "{key}");
    }
}

#[test]
fn sampling_is_fair_to_slots_and_databases_of_any_size() {
    let world = Fixture::new();
    for number in 0..20_000 {
        for (db, name) in [
            (0, format!("a{number}")),
            (0, format!("b{{tag}}{number}")),
            (2, format!("c{{{}}}{number}", number % 50)),
        ] {
            let expiry = if number % 100 == 0 {
                SetExpiry::At(UnixMillis(9_000_000))
            } else {
                SetExpiry::Clear
            };
            world.with_in(DbIndex(db), &name, |db, key| db.set_string(key, b"v", expiry));
        }
    }
    for (volatile_only, keys) in [(false, 60_000), (true, 600)] {
        let (mut sampler, mut counts, mut total) =
            (Sampler::new(7, volatile_only), BTreeMap::new(), 0);
        while total < keys * 10 {
            let sample = sampler.sample(&world.keyspace, world.now, (64, false), |_, key| {
                *counts.entry(key.key.to_vec()).or_insert(0) += 1;
            });
            total += sample.keys;
        }
        assert_eq!(counts.len(), keys);
        assert!(counts.values().all(|count| (6..=14).contains(count)), "{volatile_only}");
    }
}

/// 19 of 20 keys have one hash tag.
fn skewed(db: DbIndex) -> Fixture {
    let world = Fixture::new();
    for number in 0..20_000 {
        let name = if number % 20 == 0 { format!("a{number}") } else { format!("{{tag}}{number}") };
        world.with_in(db, &name, |db, key| db.set_string(key, b"v", SetExpiry::Clear));
    }
    world
}

#[test]
fn small_samples_are_uniform_over_keys() {
    for db in [DbIndex(0), DbIndex(2)] {
        let (world, tag) = (skewed(db), slotward_types::slot_of(b"tag"));
        let (mut untagged, mut total) = (0, 0);
        for seed in 0..400 {
            let count = |key: crate::KeyHandle, _: crate::SampledKey<'_>| {
                untagged += usize::from(key.slot != tag);
            };
            let mut sampler = Sampler::new(crate::table::mix(seed), false);
            total += sampler.sample(&world.keyspace, world.now, (64, false), count).keys;
        }
        assert!((total / 30..total / 14).contains(&untagged), "{untagged} of {total}");
        let picks = (0..4000).map(|seed| world.keyspace.random_slot(db, world.now, seed << 20));
        let untagged = picks.filter(|slot| *slot != Some(tag)).count();
        assert!((140..260).contains(&untagged), "{untagged} of 4000");
    }
}

#[test]
fn a_locked_hash_tag_blocks_sampling_unless_it_is_urgent() {
    let (world, mut sampler) = (skewed(DbIndex(0)), Sampler::new(7, false));
    let _guard = world.keyspace.try_lock(slotward_types::slot_of(b"tag")).unwrap();
    assert!(sampler.sample(&world.keyspace, world.now, (64, false), |_, _| {}).is_blocked);
    assert!(sampler.sample(&world.keyspace, world.now, (64, true), |_, _| {}).keys >= 64);
}

#[test]
fn a_large_string_keeps_its_request_and_is_copied_on_write() {
    let (world, request) = (Fixture::new(), Bytes::from(vec![b'a'; 100_030]));
    world.with_in(DB, "key", |db, key| {
        db.share_request(request.clone(), request.len());
        db.set_string(key, &request[30..50_000], SetExpiry::Clear);
        assert_ne!(db.shared_string(key).unwrap().as_ptr(), request[30..].as_ptr());
        db.set_string(key, &request[30..], SetExpiry::Clear);
        db.set_expires_at(key, Some(UnixMillis(9_000_000)));
        let reply = db.shared_string(key).unwrap().clone();
        assert_eq!(reply.as_ptr(), request[30..].as_ptr());
        db.string_edit(key, |bytes| bytes[0] = b'b').unwrap();
        assert!(
            matches!(db.string(key), Ok(Some(Str::Bytes([b'b', b'a', ..])))) && reply[0] == b'a'
        );
        assert_eq!(db.expires_at(key), Some(Some(UnixMillis(9_000_000))));
        db.remove(key);
    });
    assert_eq!(world.keyspace.memory_used(), 0);
}
