//! The store on a mock device.

mod patches;
mod retained;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_types::UnixMillis;

use crate::mock::{MockDevice, run_writer, when_ready};
use crate::plants::{PLANTED, Plant};
use crate::{AppendError, Garbage, Item, Location, Purpose, ReadRequest, Record, Selection, Store};

/// Stands in for the keyspace: key `n` has a value of `value_of(n)`.
struct Fixture {
    device: Arc<MockDevice>,
    store: Store,
    records: BTreeMap<u32, Record>,
}

fn value_of(number: u32) -> Vec<u8> {
    vec![number as u8; (number as usize * 7919) % 3000]
}

fn read(location: &Location) -> Vec<u8> {
    location.read(|item| item.value.to_vec())
}

fn number_of(item: Item<'_>) -> u32 {
    u32::from_le_bytes(item.key.try_into().unwrap())
}

impl Fixture {
    fn new(segments: u64) -> Fixture {
        let device = Arc::<MockDevice>::default();
        Fixture { store: device.store(segments), device, records: BTreeMap::new() }
    }

    fn append(&self, number: u32) -> Result<Record, AppendError> {
        let value = value_of(number);
        let item = Item { key: &number.to_le_bytes(), expires_at: None, form: 7, value: &value };
        self.store.append(Purpose::Offload, &item)
    }

    fn put(&mut self, number: u32) -> Result<(), AppendError> {
        let record = when_ready(&self.store, || self.append(number))?;
        self.records.insert(number, record);
        Ok(())
    }

    fn fill(&mut self, from: u32) -> u32 {
        let end = (from..).find(|number| self.put(*number).is_err()).unwrap();
        run_writer(&self.store);
        end
    }

    fn compact(&mut self) {
        while let Some(victim) = self.store.next_victim() {
            victim.scan(|location, item| {
                self.rewrite(location, item);
                ControlFlow::Continue(())
            });
            run_writer(&self.store);
        }
    }

    fn rewrite(&mut self, location: &Location, item: Item<'_>) {
        let record = self.records.get_mut(&number_of(item));
        if let Some(record) = record.filter(|record| record.is_at(location)) {
            let rewrite = || self.store.rewrite(record, item);
            *record = when_ready(&self.store, rewrite).expect("compaction has a reserve");
        }
    }

    fn check(&self) {
        for (number, record) in &self.records {
            assert_eq!(read(&record.location()), value_of(*number), "{number}");
        }
        let bytes: usize = self.records.values().map(Record::bytes).sum();
        let usage = self.store.usage();
        assert_eq!((usage.records, usage.live_bytes), (self.records.len() as u64, bytes as u64));
    }
}

#[test]
fn a_failed_write_keeps_its_values_and_stops_appends_until_it_is_retried() {
    let mut fixture = Fixture::new(8);
    fixture.put(0).unwrap();
    fixture.device.is_failing.store(true, Ordering::Relaxed);
    let mut number = 1;
    while let Ok(record) = fixture.append(number) {
        fixture.records.insert(number, record);
        number += 1;
    }
    assert!(fixture.store.write_next().is_err());
    assert!(fixture.store.is_busy() && number < 50);
    fixture.check();

    fixture.device.is_failing.store(false, Ordering::Relaxed);
    run_writer(&fixture.store);
    assert_eq!(fixture.store.queued_bytes(), 0);
    fixture.check();
    assert!(fixture.store.usage().reads > 0);
}

#[test]
fn compaction_makes_room_in_a_full_store_and_on_a_full_disk() {
    for is_disk_full in [false, true] {
        let mut fixture = Fixture::new(if is_disk_full { 1000 } else { 16 });
        (0..500).for_each(|number| fixture.put(number).unwrap());
        fixture.device.is_full.store(is_disk_full, Ordering::Relaxed);
        let mut end = fixture.fill(500);
        let allocated = fixture.store.usage().allocated_bytes;
        for round in 0..10 {
            assert!(fixture.store.is_full() && fixture.store.garbage() == Garbage::None);
            let mut count = round;
            fixture.records.retain(|_, _| {
                count += 1;
                count % 3 != 0
            });
            fixture.compact();
            let before = end;
            end = fixture.fill(end);
            assert!(end > before, "round {round}");
            fixture.compact();
            end = fixture.fill(end);
            while fixture.store.garbage() != Garbage::None {
                fixture.compact();
                end = fixture.fill(end);
            }
            fixture.check();
            assert!(fixture.store.usage().allocated_bytes <= allocated);
        }
    }
}

#[test]
fn overwrites_keep_space_and_write_amplification_within_their_bounds() {
    let mut fixture = Fixture::new(1000);
    let mut random = 1u64;
    for _ in 0..20_000 {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        fixture.put((random >> 33) as u32 % 2000).unwrap();
        fixture.compact();
    }
    fixture.check();
    let usage = fixture.store.usage();
    assert!(usage.allocated_bytes < 2 * usage.live_bytes, "{usage:?}");
    assert!(usage.written_bytes < 3 * usage.offloaded_bytes, "{usage:?}");

    fixture.records.clear();
    run_writer(&fixture.store);
    assert!(fixture.store.usage().allocated_bytes <= 5 * (64 << 10));
}

#[test]
fn a_selection_reads_its_records_after_they_were_deleted_and_their_space_was_wanted() {
    let mut fixture = Fixture::new(64);
    (0..1000).for_each(|number| fixture.put(number).unwrap());
    let expiry_of = |number: u32| number.is_multiple_of(5).then_some(UnixMillis(number.into()));
    let is_selected = |number: &u32| *number < 300 || number.is_multiple_of(111);
    let mut selection = Selection::default();
    for (number, record) in fixture.records.iter_mut().filter(|(number, _)| is_selected(number)) {
        if expiry_of(*number).is_some() {
            record.mark_new_expiry();
        }
        selection.add(record, *number as u16 % 3, expiry_of(*number));
    }
    fixture.records.clear();
    fixture.fill(1000);
    fixture.compact();
    assert_eq!(fixture.store.garbage(), Garbage::Retained);

    let mut found = Vec::new();
    let Ok(()) = selection.read(|db, item| {
        let number = number_of(item);
        assert_eq!((db, item.expires_at), (number as u16 % 3, expiry_of(number)));
        assert_eq!(item.value, value_of(number));
        found.push(number);
        Ok::<_, Infallible>(())
    });
    found.sort_unstable();
    assert_eq!(found, Vec::from_iter((0..1000).filter(is_selected)));
    assert!(fixture.store.usage().reads < 40 && !fixture.store.is_full());
}

#[test]
fn prefetches_of_one_record_share_a_read_and_keep_it_until_the_last_is_dropped() {
    let mut fixture = Fixture::new(8);
    fixture.fill(1);
    let location = fixture.records[&1].location();
    let first = location.prefetch();
    let second = location.prefetch();
    drop(fixture.records[&2].location().prefetch());
    assert!(!first.is_done());
    fixture.device.requests.lock().drain(..).for_each(ReadRequest::perform);
    drop(first);
    assert!(second.is_done());
    assert_eq!(read(&location), value_of(1));
    assert_eq!((fixture.store.usage().reads, fixture.store.usage().blocking_reads), (1, 0));
    assert_eq!(fixture.store.prefetched_bytes(), location.bytes() as u64);
    drop(second);
    assert_eq!(fixture.store.prefetched_bytes(), 0);
    assert_eq!(read(&location), value_of(1));
    assert_eq!(fixture.store.usage().blocking_reads, 1);
}

#[test]
fn no_damaged_byte_changes_a_value() {
    let mut fixture = Fixture::new(4);
    fixture.fill(2);
    let record = &fixture.records[&2];
    let read_alone = || read(&record.location());
    let read_selected = || {
        let mut selection = Selection::default();
        selection.add(record, 0, None);
        selection.read(|_, item| Err(item.value.to_vec())).unwrap_err()
    };
    // The record ends with padding, which nothing reads.
    let used_bytes = 4 + 13 + 4 + value_of(2).len() + 16;
    for at in (0..40).chain(used_bytes - 20..used_bytes) {
        fixture.device.bytes.lock()[at] ^= 0x10;
        assert!(catch_unwind(AssertUnwindSafe(read_alone)).is_err(), "{at}");
        assert!(catch_unwind(AssertUnwindSafe(read_selected)).is_err(), "{at}");
        fixture.device.bytes.lock()[at] ^= 0x10;
    }
    assert_eq!([read_alone(), read_selected()], [value_of(2), value_of(2)]);
}

#[test]
fn a_lost_write_does_not_bring_back_an_earlier_record() {
    let mut fixture = Fixture::new(3);
    fixture.fill(1);
    fixture.records.clear();
    fixture.device.loses_writes.store(true, Ordering::Relaxed);
    fixture.fill(1);
    let cause = catch_unwind(AssertUnwindSafe(|| fixture.check())).unwrap_err();
    assert!(cause.downcast::<String>().unwrap().contains("is damaged"));
}

#[test]
#[should_panic(expected = "the mock is failing")]
fn a_failed_read_does_not_return() {
    let mut fixture = Fixture::new(3);
    fixture.fill(1);
    fixture.device.is_failing.store(true, Ordering::Relaxed);
    fixture.check();
}

#[test]
fn records_that_compaction_cannot_reach_are_not_read_again() {
    let mut fixture = Fixture::new(16);
    fixture.fill(0);
    fixture.records.retain(|number, _| number.is_multiple_of(4));
    let _elsewhere = std::mem::take(&mut fixture.records);
    fixture.compact();
    assert!(fixture.store.next_victim().is_none() && fixture.store.garbage() == Garbage::None);
}

#[test]
fn an_asynchronous_read_that_fails_or_is_overdue_goes_to_the_threads() {
    let mut fixture = Fixture::new(8);
    fixture.fill(0);
    let location = fixture.records[&1].location();
    for is_overdue in [false, true] {
        let mut attempt = None;
        let prefetch = location.prefetch_with(|read| attempt = Some(read));
        if is_overdue {
            prefetch.resubmit();
        } else {
            attempt.take().expect("the record is on disk").finish(false);
        }
        assert!(!prefetch.is_done());
        let request = fixture.device.requests.lock().pop();
        request.expect("it was submitted").perform();
        assert!(prefetch.is_done());
        if let Some(mut late) = attempt {
            let (buffer, position) = late.target();
            crate::Device::read_at(&*fixture.device, buffer, position).expect("the device works");
            late.finish(true);
        }
        assert_eq!(read(&location), value_of(1));
        drop(prefetch);
        assert_eq!(fixture.store.prefetched_bytes(), 0);
    }
}

#[test]
fn each_planted_bug_fails_the_test_of_its_rule() {
    let tests: [(Plant, fn()); 8] = [
        (
            Plant::DropsFailedWrite,
            a_failed_write_keeps_its_values_and_stops_appends_until_it_is_retried,
        ),
        (Plant::IgnoresDamage, no_damaged_byte_changes_a_value),
        (Plant::ReusesSegmentId, a_lost_write_does_not_bring_back_an_earlier_record),
        (Plant::TakesLastSpare, compaction_makes_room_in_a_full_store_and_on_a_full_disk),
        (Plant::SnapshotIgnoresPatch, patches::a_selection_keeps_each_version_of_a_patched_record),
        (
            Plant::CompactionDropsPatch,
            patches::compaction_keeps_changes_with_or_without_room_to_merge_them,
        ),
        (Plant::PatchesOtherKey, patches::a_key_is_not_patched_onto_another_with_the_same_hash),
        (Plant::TrustsFreedRange, retained::readers_follow_a_segment_whose_range_is_reused),
    ];
    for (plant, test) in tests {
        PLANTED.set(Some(plant));
        assert!(catch_unwind(test).is_err(), "{plant:?}");
    }
    PLANTED.set(None);
}
