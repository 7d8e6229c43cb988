//! Segments that move out of a full store while they are being read.

use std::io;

use parking_lot::Mutex;

use super::*;
use crate::{Device, SegmentCopy};

#[derive(Default)]
struct MemoryCopy(Mutex<Vec<u8>>);

impl SegmentCopy for MemoryCopy {
    fn write_at(&self, bytes: &[u8], offset: u32) -> io::Result<()> {
        self.0.lock().splice(offset as usize.., bytes.iter().copied());
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u32) -> io::Result<()> {
        buffer.copy_from_slice(&self.0.lock()[offset as usize..][..buffer.len()]);
        Ok(())
    }
}

#[test]
pub(super) fn readers_follow_a_segment_whose_range_is_reused() {
    let mut fixture = Fixture::new(8);
    let count = fixture.fill(0);
    let mut selection = Selection::default();
    fixture.records.values().for_each(|record| selection.add(record, 0, None));
    let location = fixture.records[&1].location();
    let mut attempt = None;
    let _prefetch = location.prefetch_with(|read| attempt = Some(read));
    fixture.records.clear();

    let mut end = count;
    while let Some(segment) = fixture.store.next_retained() {
        segment.move_to(Arc::<MemoryCopy>::default()).unwrap();
        end = fixture.fill(end);
    }
    assert!(end - count > count * 9 / 10);

    let mut late = attempt.expect("the record is on disk");
    let (buffer, position) = late.target();
    fixture.device.read_at(buffer, position).unwrap();
    late.finish(true);
    assert_eq!(read(&location), value_of(1));
    let mut found = 0;
    let Ok(()) = selection.read(|_, item| {
        assert_eq!(item.value, value_of(number_of(item)));
        found += 1;
        Ok::<_, Infallible>(())
    });
    assert_eq!(found, count);
    assert!(fixture.store.is_full(), "a range is freed only once");
    fixture.check();
}
