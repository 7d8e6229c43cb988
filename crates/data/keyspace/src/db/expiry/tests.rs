//! Checks that active expiry finds every expired key after any sequence of operations.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::super::tests::Fixture;
use super::*;
use crate::Expiring;
use crate::{DbSet, SetExpiry};

/// Expiry times by database and key.
type Model = BTreeMap<(u16, String), Option<i64>>;

#[derive(Debug, Clone)]
enum Step {
    /// Sets a string, with an optional TTL in milliseconds.
    Set(u16, u16, Option<i64>),
    /// Changes or clears the TTL.
    Expire(u16, u16, Option<i64>),
    Delete(u16, u16),
    Rename(u16, u16, u16),
    /// Moves the key to another database.
    Copy(u16, u16, u16),
    /// Adds or removes persistent filler keys, to grow and shrink the table.
    Fill(u16, bool),
    Flush(u16),
    FlushAll,
    Swap(u16, u16),
    /// Reloads all data into a new keyspace that replaces the old one.
    Reload,
    /// Moves the clock forwards or backwards.
    Clock(i64),
    /// Runs an active expiry step.
    Expiry(usize),
}

const DATABASES: u16 = 3;
const HOUR: i64 = 3_600_000;

fn step() -> impl Strategy<Value = Step> {
    let db = || 0..DATABASES;
    let key = || 0..60u16;
    let ttl = || prop_oneof![0..200i64, 0..20_000i64, 0..HOUR, 0..100 * 24 * HOUR];
    let end = || prop_oneof![1 => Just(None), 4 => ttl().prop_map(Some)];
    prop_oneof![
        20 => (db(), key(), end()).prop_map(|(db, key, end)| Step::Set(db, key, end)),
        8 => (db(), key(), end()).prop_map(|(db, key, end)| Step::Expire(db, key, end)),
        4 => (db(), key()).prop_map(|(db, key)| Step::Delete(db, key)),
        4 => (db(), key(), key()).prop_map(|(db, from, to)| Step::Rename(db, from, to)),
        2 => (db(), key(), db()).prop_map(|(db, key, to)| Step::Copy(db, key, to)),
        2 => (db(), any::<bool>()).prop_map(|(db, there)| Step::Fill(db, there)),
        1 => db().prop_map(Step::Flush),
        1 => Just(Step::FlushAll),
        1 => (db(), db()).prop_map(|(a, b)| Step::Swap(a, b)),
        1 => Just(Step::Reload),
        6 => prop_oneof![0..300i64, 0..HOUR, -HOUR..0i64, 0..50 * 24 * HOUR].prop_map(Step::Clock),
        10 => (1..40usize).prop_map(Step::Expiry),
    ]
}

/// Key names spread over two slots.
fn name(key: u16) -> String {
    format!("{{{}}}{key}", if key.is_multiple_of(3) { "a" } else { "b" })
}

/// Operates on a key and removes lazily expired keys from the model.
fn with_key<R>(
    world: &Fixture,
    model: &mut Model,
    (db, name): (u16, &str),
    act: impl FnOnce(&mut Db<'_>, &Key<'_>) -> R,
) -> R {
    world.with_in(DbIndex(db), name, |db, key| {
        let result = act(db, key);
        for (db, key) in db.take_expired() {
            let end = model.remove(&(db.0, String::from_utf8(key.into()).unwrap()));
            assert!(
                end.flatten().is_some_and(|at| at < world.now.0),
                "only keys past their TTL expire"
            );
        }
        result
    })
}

fn set(world: &Fixture, model: &mut Model, db: u16, name: String, expires_at: Option<i64>) {
    let expiry = expires_at.map_or(SetExpiry::Clear, |at| SetExpiry::At(UnixMillis(at)));
    with_key(world, model, (db, &name), |db, key| db.set_string(key, b"value", expiry));
    model.insert((db, name), expires_at);
}

/// Removes the key and returns its expiry time, if it exists and has not expired.
fn take(world: &Fixture, model: &mut Model, db: u16, name: &str) -> Option<Option<i64>> {
    let taken = with_key(world, model, (db, name), |db, key| db.take(key));
    let known = model.remove(&(db, name.to_owned()));
    assert_eq!(taken.map(|(_, end)| end.map(|at| at.0)), known, "{db} {name}");
    known
}

fn apply(world: &mut Fixture, model: &mut Model, step: &Step) {
    let now = world.now.0;
    match *step {
        Step::Set(db, key, ttl) => set(world, model, db, name(key), ttl.map(|ttl| now + ttl)),
        Step::Expire(db, key, ttl) => {
            let (name, end) = (name(key), ttl.map(|ttl| now + ttl));
            let at = end.map(UnixMillis);
            if with_key(world, model, (db, &name), |db, key| db.set_expires_at(key, at)) {
                model.insert((db, name), end);
            }
        }
        Step::Delete(db, key) => _ = take(world, model, db, &name(key)),
        Step::Rename(db, from, to) => {
            if let Some(end) = take(world, model, db, &name(from)) {
                set(world, model, db, name(to), end);
            }
        }
        Step::Copy(db, key, to) => {
            if let Some(end) = take(world, model, db, &name(key)) {
                set(world, model, db, name(key), end);
                set(world, model, to, name(key), end);
            }
        }
        Step::Fill(db, there) => {
            for key in 1000..1200 {
                if there {
                    set(world, model, db, name(key), None)
                } else {
                    _ = take(world, model, db, &name(key));
                }
            }
        }
        Step::Flush(db) => {
            drop(world.keyspace.flush(DbSet::One(DbIndex(db))));
            model.retain(|(other, _), _| *other != db);
        }
        Step::FlushAll => {
            drop(world.keyspace.flush(DbSet::All));
            model.clear();
        }
        Step::Swap(a, b) => {
            world.keyspace.swap_dbs(DbIndex(a), DbIndex(b), world.now);
            let swapped = |db| {
                if db == a {
                    b
                } else if db == b {
                    a
                } else {
                    db
                }
            };
            let keys = std::mem::take(model).into_iter();
            model.extend(keys.map(|((db, name), end)| ((swapped(db), name), end)));
        }
        Step::Reload => {
            let mut loaded = Fixture::new();
            (loaded.keyspace, loaded.now) = (world.keyspace.new_staging(), world.now);
            for ((db, name), end) in std::mem::take(model) {
                set(&loaded, model, db, name, end);
            }
            drop(world.keyspace.replace(&loaded.keyspace));
        }
        Step::Clock(by) => world.now.0 += by,
        Step::Expiry(budget) => {
            for slot in world.due(now) {
                expire(world, model, slot, budget);
            }
        }
    }
}

fn expire(world: &Fixture, model: &mut Model, slot: Slot, budget: usize) -> usize {
    let name = if world.keyspace.key(b"{a}").slot == slot { "{a}" } else { "{b}" };
    with_key(world, model, (0, name), |db, _| db.expire_due(slot, budget))
}

/// Runs expiry to completion and compares the keyspace with the model.
fn check(world: &Fixture, model: &mut Model) {
    let mut looks = 0;
    while let [slot, ..] = world.due(world.now.0)[..] {
        expire(world, model, slot, 20);
        looks += 1;
        assert!(looks < 2000, "expiry does not terminate");
    }
    let forgotten = model.iter().find(|(_, end)| end.is_some_and(|at| at < world.now.0));
    assert_eq!(forgotten, None, "at {}", world.now.0);
    for db in 0..DATABASES {
        let here = model.iter().filter(|((other, _), _)| *other == db);
        let (keys, ending) = (here.clone().count(), here.filter(|(_, end)| end.is_some()).count());
        assert_eq!(world.keyspace.dbsize(DbIndex(db)), keys as u64, "keys of {db}");
        assert_eq!(world.keyspace.volatile_keys(DbIndex(db)), ending as u64);
        let first = world.keyspace.volatile_slots(DbIndex(db), Slot::ZERO).next();
        assert_eq!(first.is_some(), ending > 0, "slots of {db} with expiring keys");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_expired_key_is_removed(steps in prop::collection::vec(step(), 1..250)) {
        let (mut world, mut model) = (Fixture::new(), Model::new());
        world.now = UnixMillis(1_800_000_000_000);
        for (at, step) in steps.iter().enumerate() {
            apply(&mut world, &mut model, step);
            if at % 50 == 49 {
                check(&world, &mut model);
            }
        }
        check(&world, &mut model);
        world.now.0 += 1000 * 24 * HOUR;
        check(&world, &mut model);
        prop_assert!(model.values().all(Option::is_none));
    }
}

#[test]
fn promoted_replica_finds_expired_keys() {
    let (mut world, mut model) = (Fixture::new(), Model::new());
    world.policy = ExpiryPolicy::Ignore;
    for key in 0..5000 {
        set(&world, &mut model, 0, format!("{{a}}{key}"), Some(1_000_000 + key % 500));
    }
    let slot = world.keyspace.key(b"{a}").slot;
    world.now = UnixMillis(1_000_250);
    assert_eq!(expire(&world, &mut model, slot, 1000), 0, "its master removes them");
    world.policy = ExpiryPolicy::Delete;
    for visit in 0..25 {
        assert_eq!(expire(&world, &mut model, slot, 100), 100, "visit {visit}");
    }
    assert!(!world.keyspace.is_due(slot, world.now));
    assert_eq!(world.keyspace.dbsize(DbIndex(0)), 2500);
}

#[test]
fn fields_expire_in_batches() {
    let mut world = Fixture::new();
    let ends = world.now;
    world.with_in(DbIndex(0), "{a}h", |db, key| {
        let limits = db.limits();
        let hash = db.hash_or_new(key).unwrap();
        for field in 0..1000u32 {
            hash.insert(&field.to_le_bytes(), b"v", limits);
            hash.set_member_expiry(&field.to_le_bytes(), Some(ends));
        }
    });
    world.now.0 += 1;
    let slot = world.keyspace.key(b"{a}").slot;
    let mut left = 1000;
    while world.keyspace.is_due(slot, world.now) {
        world.with_in(DbIndex(0), "{a}h", |db, _| {
            let removed = db.expire_due(slot, 64);
            assert_eq!(removed, left.min(FIELD_EXPIRY_BATCH));
            left -= removed;
            let expired = db.take_expired_fields();
            assert_eq!((expired[0].fields.len(), expired[0].key_deleted), (removed, left == 0));
        });
    }
    assert_eq!((left, world.keyspace.dbsize(DbIndex(0))), (0, 0));
}
