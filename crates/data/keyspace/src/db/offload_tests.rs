//! Tests of offloading, on a mock device.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use slotward_tier::mock::{MockDevice, run_writer, when_ready};
use slotward_tier::{ReadRequest, Store};
use slotward_types::slot_of;

use super::tests::Fixture;
use super::*;
use crate::{
    DbSet, EntryRef, FreeMemory, LargeEntry, SampledKey, SnapshotSink, Str, Tiering, ValueRef,
    WalkCursor, WalkStep,
};

const DB: DbIndex = DbIndex(0);
const LATER: UnixMillis = UnixMillis(5_000_000);

/// A tier for strings only.
struct MockTiering {
    device: Arc<MockDevice>,
    store: Store,
    promotes: AtomicBool,
}

impl Tiering for MockTiering {
    fn store(&self) -> &Store {
        &self.store
    }

    fn value_bytes_min(&self) -> usize {
        100
    }

    fn encode(&self, _: &ValueRef<'_>) -> Vec<u8> {
        unreachable!("only strings are offloaded")
    }

    fn decode(&self, _: &[u8], _: &EncodingLimits) -> Value {
        unreachable!("only strings are offloaded")
    }

    fn free_memory(&self) -> FreeMemory {
        FreeMemory::Tight
    }

    fn is_above_limit(&self) -> bool {
        false
    }

    fn mark_as_hot(&self, _: u64) {}

    fn should_promote(&self, _: &SampledKey<'_>, _: u64) -> bool {
        self.promotes.load(Ordering::Relaxed)
    }
}

struct World {
    fixture: Fixture,
    tiering: Arc<MockTiering>,
}

fn value_of(seed: u8) -> Vec<u8> {
    vec![seed; 1000]
}

impl World {
    fn new() -> World {
        let device = Arc::<MockDevice>::default();
        let store = device.store(64);
        let tiering = Arc::new(MockTiering { device, store, promotes: AtomicBool::new(false) });
        let fixture = Fixture::new();
        fixture.keyspace.set_tiering(tiering.clone());
        World { fixture, tiering }
    }

    fn with<R>(&self, key: &str, act: impl FnOnce(&mut Db<'_>, &Key<'_>) -> R) -> R {
        self.fixture.with_in(DB, key, act)
    }

    fn set_offloaded(&self, key: &str, seed: u8) {
        self.with(key, |db, key| {
            db.set_string(key, &value_of(seed), SetExpiry::Clear);
            assert!(when_ready(&self.tiering.store, || db.offload(key)).unwrap() > 900);
        });
    }

    fn get(&self, db: DbIndex, key: &str) -> Option<Vec<u8>> {
        self.fixture.with_in(db, key, |db, key| db.string(key).unwrap().map(|text| text.to_vec()))
    }

    fn compact(&self) {
        let store = &self.tiering.store;
        run_writer(store);
        while let Some(victim) = store.next_victim() {
            victim.scan(|location, item| {
                let key = std::str::from_utf8(item.key).unwrap();
                when_ready(store, || self.with(key, |db, _| db.move_record(location, item)))
                    .unwrap();
                ControlFlow::Continue(())
            });
        }
    }
}

#[test]
fn moving_a_value_is_not_a_write_and_keeps_the_accounting() {
    let world = World::new();
    let keyspace = &world.fixture.keyspace;
    world.with("key", |db, key| db.set_string(key, &value_of(1), SetExpiry::At(LATER)));
    let watch = world.with("key", |db, key| db.watch(key));
    let resident_bytes = keyspace.memory_used();
    let freed = world.with("key", |db, key| when_ready(&world.tiering.store, || db.offload(key)));
    assert_eq!(keyspace.memory_used() + freed.unwrap() as u64, resident_bytes);
    for promotes in [false, true] {
        world.tiering.promotes.store(promotes, Ordering::Relaxed);
        assert_eq!(world.get(DB, "key"), Some(value_of(1)));
        assert_eq!(world.tiering.store.usage().records, u64::from(!promotes));
    }
    assert_eq!(keyspace.memory_used(), resident_bytes);
    assert_eq!(world.with("key", |db, key| db.expires_at(key)), Some(Some(LATER)));
    assert!(!watch.is_dirty());
}

#[test]
fn a_key_of_16_bytes_takes_40() {
    let world = World::new();
    let key = "0123456789abcdef";
    world.set_offloaded(key, 1);
    assert_eq!(world.with(key, |db, key| db.object_info(key)).unwrap().memory_bytes, 40);
}

#[test]
fn small_values_stay() {
    World::new().with("key", |db, key| {
        db.set_string(key, &[1; 99], SetExpiry::Clear);
        assert_eq!(db.offload(key), Ok(0));
    });
}

#[test]
fn a_prefetched_value_does_not_return_after_its_key_has_changed() {
    let world = World::new();
    world.set_offloaded("key", 1);
    let prefetch = world.with("key", |db, key| db.offloaded_at(key)).unwrap().prefetch();
    world.set_offloaded("key", 2);
    world.tiering.device.requests.lock().drain(..).for_each(ReadRequest::perform);
    assert!(prefetch.is_done());
    assert_eq!(world.get(DB, "key"), Some(value_of(2)));
}

#[test]
fn several_values_are_borrowed_at_once() {
    let world = World::new();
    world.set_offloaded("{a}1", 1);
    world.set_offloaded("{a}2", 2);
    for promotes in [false, true] {
        world.tiering.promotes.store(promotes, Ordering::Relaxed);
        world.with("{a}", |db, _| {
            let keys = ["{a}1", "{a}none", "{a}2", "{a}1"].map(|key| db.key(key.as_bytes()));
            let first_bytes = db.values(&keys).into_iter().map(|value| match value {
                Some(ValueRef::String(Str::Bytes(bytes))) => bytes[0],
                _ => 0,
            });
            assert_eq!(Vec::from_iter(first_bytes), [1, 0, 2, 1]);
            assert_eq!(db.cold().copies.len(), if promotes { 0 } else { 2 });
        });
    }
}

#[test]
fn compaction_moves_only_current_records_and_follows_swapped_databases() {
    let world = World::new();
    let keys: Vec<String> = (0..200).map(|number| format!("key{number}")).collect();
    keys.iter().for_each(|key| world.set_offloaded(key, 1));
    let is_kept = |index: usize| index.is_multiple_of(4);
    for (_, key) in keys.iter().enumerate().filter(|(index, _)| !is_kept(*index)) {
        world.set_offloaded(key, 2);
    }
    world.fixture.keyspace.swap_dbs(DB, DbIndex(2), world.fixture.now);
    world.compact();
    assert!(world.tiering.store.usage().compacted_bytes > 40_000);
    for (index, key) in keys.iter().enumerate() {
        assert_eq!(world.get(DbIndex(2), key), Some(value_of(if is_kept(index) { 1 } else { 2 })));
    }
    drop(world.fixture.keyspace.flush(DbSet::All));
    assert_eq!(world.tiering.store.usage().live_bytes, 0);
}

type Contents = BTreeMap<Vec<u8>, (u8, Option<UnixMillis>)>;

#[derive(Default)]
struct Sink {
    contents: Mutex<Contents>,
}

impl SnapshotSink for Sink {
    fn group(&self, _: DbIndex, entries: &mut dyn Iterator<Item = EntryRef<'_>>) {
        for EntryRef { key, value, expires_at } in entries {
            let ValueRef::String(Str::Bytes(bytes)) = value else { panic!("{value:?}") };
            assert_eq!(self.contents.lock().insert(key.to_vec(), (bytes[0], expires_at)), None);
        }
    }

    fn large(&self, _: LargeEntry) {
        unreachable!("the values are small");
    }
}

#[test]
fn a_snapshot_has_each_key_once_as_it_began_while_values_move_and_change() {
    let world = World::new();
    let keyspace = &world.fixture.keyspace;
    let keys: Vec<String> = (0..600).map(|number| format!("{{{}}}{number}", number % 5)).collect();
    assert_ne!(slot_of(keys[0].as_bytes()), slot_of(keys[1].as_bytes()));
    let mut expected = Contents::new();
    for (index, key) in keys.iter().enumerate() {
        let expires_at = index.is_multiple_of(7).then_some(LATER);
        world.set_offloaded(key, 1);
        world.with(key, |db, key| {
            if expires_at.is_some() {
                db.set_expires_at(key, expires_at);
            }
            if index.is_multiple_of(3) {
                db.load(key);
            }
        });
        expected.insert(key.clone().into_bytes(), (1, expires_at));
    }
    let sink = Arc::<Sink>::default();
    let id = keyspace.begin_snapshot(sink.clone());
    let mut cursor = WalkCursor::default();
    for (index, key) in keys.iter().enumerate().rev() {
        match index % 6 {
            0 => {
                _ = world.with(key, |db, key| when_ready(&world.tiering.store, || db.offload(key)))
            }
            1 => world.with(key, |db, key| db.load(key)),
            2 => world.set_offloaded(key, 2),
            3 => _ = world.with(key, |db, key| db.set_expires_at(key, Some(UnixMillis(i64::MAX)))),
            _ => _ = world.with(key, |db, key| db.remove(key)),
        }
        if index.is_multiple_of(20) {
            keyspace.walk_snapshot(id, &mut cursor, 1);
            world.compact();
        }
    }
    while keyspace.walk_snapshot(id, &mut cursor, 100) != WalkStep::Done {}
    let offloaded = keyspace.end_snapshot(id);
    let Ok(()) = offloaded.read(keyspace, |db, entry| {
        sink.group(db, &mut std::iter::once(*entry));
        Ok::<_, Infallible>(())
    });
    assert_eq!(*sink.contents.lock(), expected);
}
