//! The storage under openraft's own suite, and snapshots across a restart.

use std::sync::Arc;

use openraft::alias::{EntryOf, LogIdOf};
use openraft::impls::leader_id_std::LeaderId;
use openraft::storage::RaftStateMachine;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, StorageError};
use slotward_failover::Entry;
use slotward_topology::{SharedStateKind, Timing};
use slotward_types::Millis;
use tempfile::TempDir;

use super::log::LogStore;
use super::machine::StateMachine;
use super::wal::{Kind, Record, Wal, WalError};
use super::{Proposal, TypeConfig};

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let log = LogStore::open(dir.path()).expect("an empty directory opens");
        let machine =
            StateMachine::open(dir.path(), Arc::new(|_| {})).expect("an empty directory opens");
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn the_storage_passes_openrafts_suite() {
    Suite::test_all(Builder).await.unwrap();
}

fn append(wal: &mut Wal, index: u64) {
    let id = LogIdOf::<TypeConfig>::new(LeaderId::new(1, 7).to_committed(), index);
    let entry: EntryOf<TypeConfig> = openraft::Entry { log_id: id, payload: EntryPayload::Blank };
    let payload = postcard::to_vec(&entry).unwrap();
    wal.append(&[Record { kind: Kind::Entry, index, payload }]).unwrap();
}

#[test]
fn a_log_gap_fails_startup() {
    for (why, written, wanted) in [
        ("the beginning", &[3, 4][..], Some(0)),
        ("one in the middle", &[0, 1, 3], Some(2)),
        ("none", &[0, 1, 2], None),
    ] {
        let dir = TempDir::new().unwrap();
        let (mut wal, _) = Wal::open(dir.path()).unwrap();
        written.iter().for_each(|index| append(&mut wal, *index));
        wal.sync().unwrap();
        drop(wal);
        let found = match LogStore::open(dir.path()) {
            Ok(log) => {
                log.close();
                None
            }
            Err(WalError::Gap { wanted, .. }) => Some(wanted),
            Err(other) => panic!("{why}: {other}"),
        };
        assert_eq!(found, wanted, "{why}");
    }
}

#[tokio::test]
async fn batch_size_is_limited() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    // Sizes typical of ACL changes: one entry more than fits in a batch, then one that exceeds a
    // batch alone.
    for (index, bytes) in [400_000, 400_000, 400_000, 3_000_000, 10].into_iter().enumerate() {
        let (kind, payload) = (SharedStateKind::Users, vec![7; bytes]);
        let proposal = Proposal(Entry::SetCommon { kind, version: 0, payload });
        let id = LogIdOf::<TypeConfig>::new(LeaderId::new(1, 7).to_committed(), index as u64);
        let entry: EntryOf<TypeConfig> =
            openraft::Entry { log_id: id, payload: EntryPayload::Normal(proposal) };
        let payload = postcard::to_vec(&entry).unwrap();
        wal.append(&[Record { kind: Kind::Entry, index: index as u64, payload }]).unwrap();
    }
    wal.sync().unwrap();
    drop(wal);
    let mut log = LogStore::open(dir.path()).unwrap();
    let mut batches = Vec::new();
    while let next @ 0..5 = batches.iter().sum::<usize>() {
        batches.push(log.limited_get_log_entries(next as u64, 5).await.unwrap().len());
    }
    assert_eq!(batches, [2, 1, 1, 1]);
    log.close();
}

async fn apply(machine: &mut StateMachine, index: u64, down_after: u64) -> LogIdOf<TypeConfig> {
    let id = LogIdOf::<TypeConfig>::new(LeaderId::new(1, 7).to_committed(), index);
    let timing = Timing { down_after: Millis(down_after), ..Timing::default() };
    let payload = EntryPayload::Normal(Proposal(Entry::SetTiming(timing)));
    let entry = openraft::Entry { log_id: id, payload };
    machine.apply(tokio_stream::iter([Ok((entry, None))])).await.unwrap();
    id
}

#[tokio::test]
async fn a_slow_snapshot_does_not_replace_a_newer_one() {
    let (dir, elsewhere) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let open = |dir: &TempDir| StateMachine::open(dir.path(), Arc::new(|_| {})).unwrap();
    let mut leader = open(&elsewhere);
    let newest = apply(&mut leader, 9, 9000).await;
    let sent = leader.build_snapshot().await.unwrap();

    let mut machine = open(&dir);
    apply(&mut machine, 3, 3000).await;
    let slow = machine.capture().unwrap();
    machine.install_snapshot(&sent.meta, sent.snapshot).await.unwrap();
    machine.store(slow).await.unwrap();
    let kept = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(kept.meta.last_log_id, Some(newest), "what others are sent");
    let again = open(&dir);
    assert_eq!(again.applied(), Some(newest), "what a restart begins with");
    assert_eq!(again.topology().timing.down_after, Millis(9000));
}

#[tokio::test]
async fn a_snapshot_survives_a_restart_and_corruption_is_detected() {
    let dir = TempDir::new().unwrap();
    let open = || StateMachine::open(dir.path(), Arc::new(|_| {}));
    let mut machine = open().unwrap();
    let id = apply(&mut machine, 3, 9000).await;
    let timing = Timing { down_after: Millis(9000), ..Timing::default() };
    machine.build_snapshot().await.unwrap();
    let mut again = open().unwrap();
    assert_eq!(again.applied_state().await.unwrap().0, Some(id));
    assert_eq!(again.topology().timing, timing);
    let path = dir.path().join("snapshot");
    // A crash while writing the next snapshot leaves a partial file next to this one.
    std::fs::write(dir.path().join("snapshot.tmp"), b"SWSN\x01").unwrap();
    assert_eq!(open().unwrap().topology().timing, timing);
    let whole = std::fs::read(&path).unwrap();
    for byte in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[byte] ^= 0x10;
        std::fs::write(&path, &damaged).unwrap();
        assert!(open().is_err(), "byte {byte}");
    }
}
