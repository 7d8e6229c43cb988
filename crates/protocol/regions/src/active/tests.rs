//! Joins and removals as the regions see them, one exchange at a time.

use slotward_topology::NodeKind;

use super::*;
use crate::Regions;

fn region(token: u64) -> Member {
    Member::new(token, format!("region-{token}"), Vec::new())
}

fn group(count: u64) -> Vec<Membership> {
    let mut founder = Membership::founding(region(0));
    (1..count).for_each(|token| founder.admit(region(token)).unwrap());
    (0..count).map(|token| founder.for_joining(region(token)).unwrap()).collect()
}

#[test]
fn regions_that_join_at_once_get_different_ids() {
    let [mut first, mut second] = group(2).try_into().unwrap();
    let guesses = [7, 8].map(|token| second.for_joining(region(token)).unwrap());
    assert_eq!(guesses[0].id, guesses[1].id);

    second.admit(region(8)).unwrap();
    assert_eq!(second.for_joining(region(8)).unwrap().phase, Phase::Joining);
    [8, 7, 8].into_iter().for_each(|token| first.admit(region(token)).unwrap());
    second.merge(&first);
    let joined = [7, 8].map(|token| first.for_joining(region(token)).unwrap());
    assert!(joined[0].is_peer(&joined[1]) && joined.iter().all(|it| second.is_peer(it)));

    first.admit(region(9)).unwrap();
    assert_eq!(first.admit(region(10)), Err(Refusal::Full));
}

#[test]
fn a_region_is_counted_until_all_have_closed_their_links() {
    let [lost, mut second, mut third] = group(3).try_into().unwrap();
    second.remove(lost.id);
    second.confirm_closed();
    third.merge(&second);
    assert!(!third.is_peer(&lost) && third.has_links_to_close());
    assert_eq!((second.counted().len(), third.counted().len()), (3, 3));
    assert_eq!(second.admit(region(7)), Err(Refusal::Busy(lost.name.clone())));

    third.confirm_closed();
    second.merge(&third);
    assert_eq!(second.counted(), [second.id, third.id]);

    // The ID is used again, and older states change nothing.
    second.admit(region(7)).unwrap();
    second.merge(&third);
    third.merge(&second);
    third.merge(&lost);
    let new = second.for_joining(region(7)).unwrap();
    assert!(new.id == lost.id && third.is_peer(&new) && !third.is_peer(&lost));
}

#[test]
fn a_stored_group_with_merge_version_2_opens_but_is_refused_as_a_peer() {
    let [founder, joined] = group(2).try_into().unwrap();
    assert_eq!(Membership::check_version(founder.merge_version), Ok(()));

    let mut regions = Regions::default();
    regions.active.insert(NodeKind::Cluster, Membership { merge_version: 2, ..joined });
    let mut stored = Regions::decode(&regions.encode()).unwrap().active.pop_first().unwrap().1;
    assert_eq!(Membership::check_version(stored.merge_version), Err(TooOld));

    stored.merge(&founder);
    assert_eq!(Membership::check_version(stored.merge_version), Ok(()));
}
