//! Values that return to the store after a change.

use super::*;

const VALUE_BYTES: usize = 6000;

fn large_value(number: u32) -> Vec<u8> {
    (0..VALUE_BYTES as u32 / 4).flat_map(|at| (at + number * 10_000).to_le_bytes()).collect()
}

fn read_whole(record: &Record) -> Vec<u8> {
    record.read(|item| item.value.to_vec())
}

fn read_selection(selection: Selection) -> BTreeMap<(u32, u16), Vec<u8>> {
    let mut found = BTreeMap::new();
    let Ok(()) = selection.read(|db, item| {
        found.insert((number_of(item), db), item.value.to_vec());
        Ok::<_, Infallible>(())
    });
    found
}

impl Fixture {
    /// Offloads a value as a node does. Keys share a hash if they differ by 1000.
    fn offload(&mut self, number: u32, value: &[u8]) {
        let hash = u64::from(number % 1000);
        let _base = self.store.base_of(hash).map(|base| base.prefetch());
        self.device.requests.lock().drain(..).for_each(ReadRequest::perform);
        let item = Item { key: &number.to_le_bytes(), expires_at: None, form: 7, value };
        let record = when_ready(&self.store, || self.store.offload(hash, &item)).unwrap();
        self.records.insert(number, record);
    }

    fn load(&mut self, number: u32) -> Vec<u8> {
        let record = self.records.remove(&number).unwrap();
        let (value, location) = (read_whole(&record), record.location());
        drop(record);
        self.store.keep_base(u64::from(number % 1000), location);
        value
    }

    fn change(&mut self, number: u32) -> Vec<u8> {
        let mut value = self.load(number);
        value.drain(..10);
        value.extend(format!("{number:10}").bytes());
        self.offload(number, &value);
        value
    }

    fn with_large_values(segments: u64, count: u32) -> Fixture {
        let mut fixture = Fixture::new(segments);
        (0..count).for_each(|number| fixture.offload(number, &large_value(number)));
        run_writer(&fixture.store);
        fixture
    }
}

#[test]
fn small_changes_write_a_bounded_multiple_of_their_size() {
    let mut fixture = Fixture::with_large_values(64, 10);
    let before = fixture.store.usage().offloaded_bytes;
    for round in 0..2000 {
        let value = fixture.change(round % 10);
        assert_eq!(read_whole(&fixture.records[&(round % 10)]), value);
    }
    assert!(fixture.store.usage().offloaded_bytes - before < 12 * 2000 * 10);
    fixture.records.clear();
    assert_eq!((fixture.store.patch_bytes(), fixture.store.live_bytes()), (0, 0));
}

#[test]
pub(super) fn a_selection_keeps_each_version_of_a_patched_record() {
    let mut fixture = Fixture::with_large_values(16, 20);
    let mut selection = Selection::default();
    let mut expected = BTreeMap::new();
    for db in 0..3 {
        expected.insert((1, db), fixture.change(1));
        selection.add(&fixture.records[&1], db, None);
    }
    fixture.change(1);
    assert!(read_selection(selection) == expected);
}

#[test]
pub(super) fn a_key_is_not_patched_onto_another_with_the_same_hash() {
    let mut fixture = Fixture::with_large_values(16, 20);
    let value = fixture.load(1);
    fixture.offload(1001, &value);
    let mut selection = Selection::default();
    selection.add(&fixture.records[&1001], 0, None);
    assert!(read_selection(selection).contains_key(&(1001, 0)));
}

#[test]
pub(super) fn compaction_keeps_changes_with_or_without_room_to_merge_them() {
    for is_full in [false, true] {
        let mut fixture = Fixture::with_large_values(16, 20);
        let value = fixture.change(1);
        if is_full {
            fixture.fill(100);
        }
        fixture.records.retain(|number, _| *number == 1 || *number >= 8);
        fixture.compact();
        assert!(read_whole(&fixture.records[&1]) == value);
        assert_eq!(fixture.store.patch_bytes() > 0, is_full);
    }
}

#[test]
fn the_bases_of_deleted_keys_do_not_stay_for_ever() {
    let mut fixture = Fixture::with_large_values(16, 4);
    (0..4).for_each(|number| drop(fixture.load(number)));
    assert!(fixture.store.base_bytes() > 0);
    while fixture.store.offloaded_bytes() < fixture.store.usage().capacity_bytes {
        fixture.offload(100, &large_value(100));
        run_writer(&fixture.store);
    }
    fixture.store.garbage();
    assert_eq!(fixture.store.base_bytes(), 0);
}

#[test]
fn patches_keep_to_their_share_of_memory() {
    let mut fixture = Fixture::with_large_values(64, 100);
    fixture.store.set_memory_bytes(20_000);
    let values: Vec<_> = (0..100).map(|number| fixture.change(number)).collect();
    assert!(fixture.store.should_merge() && fixture.store.patch_bytes() < 2600);
    for location in fixture.store.records_to_merge() {
        location.read_stored(|item| fixture.rewrite(&location, item));
    }
    assert_eq!(fixture.store.patch_bytes(), 0);
    assert!(fixture.records.values().map(read_whole).eq(values));
}
