//! Rule 35, for which one slot is not enough: a step leads to a state that its source has had.
//!
//! A client writes to several slots, while a link builds their deltas one at a time.

use slotward_crdt::{
    Change, EmptyStore, Identity, KeyName, LinkId, Metadata, Note, Receiver, Recovery, RegionId,
    Sender, Timestamp,
};
use slotward_topology::SlotRanges;
use slotward_types::{Slot, tag_of};

use crate::Random;

const SLOTS: usize = 4;
const STEPS: u64 = 60;
const REGIONS: [RegionId; 2] = [RegionId::FOUNDER, RegionId::SECOND];

fn confirmed_slots(region: RegionId, slots: &SlotRanges) -> Metadata {
    let metadata = Metadata::new(SLOTS);
    metadata.apply(&Note::Open(slots.clone(), Identity { token: 1, region }, Timestamp(1)));
    metadata.apply(&Note::Confirm(slots.clone()));
    metadata
}

pub(super) fn run(seed: u64) -> Result<(), String> {
    let mut random = Random::new(seed);
    let all: Vec<Slot> = Slot::all().take(SLOTS).collect();
    let slots = SlotRanges::from_iter(all.iter().copied());
    let [source, target] = REGIONS.map(|region| confirmed_slots(region, &slots));
    let mut recovery = Recovery::default();
    let mut receiver = Receiver::new(RegionId::FOUNDER, &target);
    let subscription = receiver.subscribe(LinkId(0), &slots, &target, &recovery, &REGIONS);
    let mut sender = Sender::new(RegionId::SECOND, &source);
    sender.subscribe(subscription.ok_or("no subscription")?, &slots, &source, &mut recovery);

    // By slot: the number of writes that it has had, and that were sent.
    let mut written = [0; SLOTS];
    let mut sent = written;
    let mut due = Vec::new();
    for step in 0..STEPS {
        if random.chance(400) {
            let slot = random.one_of(&all);
            let key = KeyName { db: 0, name: tag_of(slot).into() };
            source.write(slot, &EmptyStore, [(&key, &Change::Deleted)], Timestamp(step));
            written[slot.index()] += 1;
        } else if let Some(slot) = due.pop() {
            // The slot may be locked for longer than a link waits.
            if random.chance(800) {
                sender.visit(slot, &source, &EmptyStore).map_err(|it| it.to_string())?;
                sent[slot.index()] = written[slot.index()];
            }
        } else {
            due = sender.lacking_slots(&source, |_| true);
            if due.is_empty() && sent != written {
                return Err(format!("a step has ended with {sent:?} of {written:?} writes"));
            }
        }
    }
    Ok(())
}
