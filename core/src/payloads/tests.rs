//! Tests of the store on a simulated disk. The simulator tests it together with the replica.

use std::sync::Arc;

use proptest::prelude::*;
use rustix::io::Errno;

use super::*;
use crate::disk::{Disk as _, SimDisk};

const BYTES: usize = 872;
/// A pack is due after ten payloads.
const MEMORY: u64 = 40_000;

fn payload(id: PayloadId) -> Payload {
    Payload::new(id, vec![id as u8; BYTES].into())
}

/// A store, and the state whose payloads it has.
struct Member {
    disk: SimDisk,
    store: Arc<Store>,
    intake: Intake,
    live: Live,
}

impl Member {
    fn open(disk: SimDisk, live: Live) -> Self {
        let store = Store::open(disk.clone(), disk.shared_reader(), MEMORY).unwrap();
        let intake = Intake::new(Arc::clone(&store));
        Self {
            disk,
            store,
            intake,
            live,
        }
    }

    /// A member with this many packs of ten payloads, from ID 1 on.
    fn with_packs(packs: u64) -> Self {
        let mut member = Self::open(SimDisk::new(), Live::default());
        for _ in 0..packs {
            member.put(10);
            member.settle(SealPolicy::All).unwrap();
        }
        member
    }

    fn restart(self, keep: &mut dyn FnMut() -> bool) -> Self {
        let mut disk = self.disk;
        disk.crash(keep);
        Self::open(disk, self.live)
    }

    fn put(&mut self, count: u64) {
        for _ in 0..count {
            self.live.newest += 1;
            self.live.ids.insert(self.live.newest);
            self.intake.keep(vec![payload(self.live.newest)]);
        }
    }

    fn finish(&mut self, is_done: impl Fn(PayloadId) -> bool) {
        let done = (1..=self.live.newest).filter(|id| is_done(*id));
        done.for_each(|id| self.live.ids.remove(id));
    }

    fn settle(&mut self, policy: SealPolicy) -> std::io::Result<bool> {
        self.intake.cut(1, self.live.clone(), true, policy);
        self.store.settle(&self.intake.take_cut(|_| true).unwrap())
    }

    /// Those of these payloads that cannot be read. The others must be intact.
    fn lacks(&self, ids: impl Iterator<Item = PayloadId>) -> Vec<PayloadId> {
        let wanted = Vec::from_iter(ids.map(|id| payload(id).reference()));
        let found = wanted.iter().zip(self.store.read(&wanted));
        let lacking = found.filter(|(it, data)| {
            assert!(data.iter().all(|data| *data == payload(it.id).data));
            data.is_err()
        });
        lacking.map(|(it, _)| it.id).collect()
    }

    fn lacks_live(&self) -> Vec<PayloadId> {
        self.lacks(self.live.ids.iter())
    }

    fn files(&self) -> usize {
        self.disk.list().unwrap().len()
    }

    fn repair(&self) {
        let mut importer = Importer::new(Arc::clone(&self.store));
        for id in self.store.missing_after(0) {
            importer.push(payload(id)).unwrap();
        }
        importer.flush().unwrap();
    }
}

#[test]
fn a_short_queue_writes_nothing() {
    let mut member = Member::with_packs(0);
    for round in 1..50 {
        member.put(10);
        assert!(member.intake.is_cut_due());
        member.finish(|id| id <= 10 * round - 4);
        member.settle(SealPolicy::IfMany).unwrap();
        assert_eq!((member.files(), member.store.fresh_bytes()), (0, 4_000));
        assert_eq!(member.lacks_live(), []);
    }
}

#[test]
fn a_standing_backlog_is_not_rewritten_and_a_drained_one_leaves_its_dead_jobs() {
    let mut member = Member::with_packs(20);
    assert_eq!((member.files(), member.store.fresh_bytes()), (20, 0));
    assert!(!member.store.merge(Tolerance::Normal).unwrap());
    member.finish(|id| id <= 18);
    member.settle(SealPolicy::IfMany).unwrap();
    assert_eq!(member.files(), 19);
    assert!(
        !member.store.merge(Tolerance::High).unwrap(),
        "the head drains"
    );
    member.finish(|id| id % 50 != 0);
    member.settle(SealPolicy::IfMany).unwrap();
    while member.store.merge(Tolerance::Normal).unwrap() {}
    assert_eq!((member.files(), member.store.usage().dead_bytes), (1, 0));
    assert_eq!(member.lacks(1..=200).len(), 196);
    assert_eq!(member.restart(&mut || false).lacks_live(), []);
}

#[test]
fn a_cut_waits_for_its_entry_and_a_later_one_cannot_keep_it_waiting() {
    let mut member = Member::with_packs(0);
    for at in 1..=5 {
        member.put(1);
        member
            .intake
            .cut(at, member.live.clone(), true, SealPolicy::All);
    }
    assert!(member.intake.take_cut(|_| false).is_none());
    assert_eq!(member.intake.take_cut(|at| at < 5).unwrap().sealed, 1);
    assert_eq!(member.intake.take_cut(|_| true).unwrap().sealed, 5);
}

#[test]
fn payloads_ahead_of_the_state_stay() {
    let mut member = Member::with_packs(3);
    member.live = Live::default();
    member.put(5);
    member.settle(SealPolicy::All).unwrap();
    assert_eq!(member.lacks(6..=30), []);
    assert_eq!(member.files(), 3, "replay writes nothing twice");
}

#[test]
fn replay_replaces_a_corrupt_copy() {
    let mut member = Member::with_packs(1);
    member.disk.damage(&pack::name(1), |it| it[9_000] ^= 1);
    member.live = Live::default();
    let mut member = member.restart(&mut || true);
    member.put(10);
    member.settle(SealPolicy::All).unwrap();
    assert_eq!(member.lacks_live(), []);
}

#[test]
fn one_failed_read_reveals_the_other_damage_in_its_pack() {
    let mut member = Member::with_packs(2);
    member
        .disk
        .damage(&pack::name(2), |it| it.truncate(8_192 + 5 * 880));
    assert_eq!(member.lacks(15..=16), [16]);
    member.store.verify_suspect();
    assert_eq!(member.store.missing_after(0), [16, 17, 18, 19, 20]);
}

#[test]
fn an_index_may_take_several_blocks() {
    let payloads = Vec::from_iter((1..=1_000).map(|id| Payload::new(id, "x".into())));
    let mut disk = SimDisk::new();
    let index = pack::write(&mut disk, 1, &payloads).unwrap();
    disk.damage(&pack::name(1), |it| it[2 * 4_096] ^= 1);
    let read = pack::read_index(&disk.shared_reader(), 1).unwrap();
    assert_eq!(read, [None, Some(index)]);
}

#[test]
fn a_pin_keeps_dead_payloads_until_it_is_dropped() {
    let mut member = Member::with_packs(3);
    let pin = member.store.pin();
    pin.narrow(20);
    member.finish(|_| true);
    member.settle(SealPolicy::IfMany).unwrap();
    while member.store.merge(Tolerance::Normal).unwrap() {}
    assert_eq!(member.lacks(1..=30), Vec::from_iter(21..=30));
    drop(pin);
    member.settle(SealPolicy::IfMany).unwrap();
    assert_eq!(member.files(), 0);
}

#[test]
fn a_power_failure_at_any_step_of_a_merge_loses_nothing() {
    for (operations, period) in (0..12).flat_map(|it| (1..=4).map(move |period| (it, period))) {
        let mut member = Member::with_packs(3);
        member.finish(|id| id % 10 != 0);
        member.settle(SealPolicy::IfMany).unwrap();
        member.disk.cut_power_after(operations);
        assert_eq!(
            member.store.merge(Tolerance::Normal).is_ok(),
            operations >= 8
        );
        let mut choices = (0..).map(|it| it % period == 1);
        let mut member = member.restart(&mut || choices.next().unwrap());
        assert_eq!(member.lacks_live(), []);
        member.settle(SealPolicy::All).unwrap();
        while member.store.merge(Tolerance::Normal).unwrap() {}
        assert_eq!(member.files(), 1);
    }
}

#[test]
fn a_full_disk_fails_a_merge_and_leaves_no_file() {
    let mut member = Member::with_packs(2);
    member.finish(|id| id % 10 != 0);
    member.settle(SealPolicy::IfMany).unwrap();
    member
        .disk
        .limit(Some(member.store.usage().file_bytes + 8_300));
    let error = member.store.merge(Tolerance::Normal).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    assert_eq!((member.files(), member.lacks_live()), (2, vec![]));
}

#[test]
fn a_corrupt_index_is_rewritten_in_time_or_its_file_is_kept_until_the_repair() {
    let mut member = Member::with_packs(1);
    member.disk.damage(&pack::name(1), |it| it[20] ^= 1);
    assert_eq!(
        Member::open(member.disk.fork(), member.live.clone()).lacks_live(),
        []
    );
    member.disk.damage(&pack::name(1), |it| it[4_096 + 9] ^= 1);
    let mut restarted = Member::open(member.disk.fork(), member.live.clone());
    restarted.settle(SealPolicy::All).unwrap();
    assert_eq!(
        (restarted.store.usage().missing, restarted.files()),
        (10, 1)
    );
    restarted.repair();
    restarted.settle(SealPolicy::All).unwrap();
    assert_eq!((restarted.lacks_live(), restarted.files()), (vec![], 1));

    member.store.verify_after(0);
    assert!(member.store.merge(Tolerance::High).unwrap());
    assert_eq!(member.restart(&mut || false).lacks_live(), []);
}

#[test]
fn a_payload_of_another_cluster_is_not_returned_and_stays_missing() {
    let mut member = Member::with_packs(1);
    let own = Payload::new(3, vec![9; BYTES].into()).reference();
    assert_eq!(member.store.read(&[own]), [Err(Missing::Lost)]);
    member.store.verify_after(0);
    member.settle(SealPolicy::All).unwrap();
    assert_eq!(member.store.missing_after(0), [3]);
}

#[test]
fn a_bad_sector_in_one_copy_of_an_index_loses_nothing() {
    for errno in [Errno::IO, Errno::NODATA, Errno::ILSEQ] {
        let member = Member::with_packs(1);
        let intact = member.disk.shared_reader();
        let reader = move |file: &str, range: std::ops::Range<u64>| {
            if range.contains(&600) {
                Err(errno.into())
            } else {
                intact(file, range)
            }
        };
        let store = Store::open(member.disk.fork(), Arc::new(reader), MEMORY).unwrap();
        assert_eq!(Member { store, ..member }.lacks_live(), []);
    }
}

#[test]
fn only_a_wrong_hash_or_a_short_or_absent_file_proves_a_loss() {
    let mut member = Member::with_packs(4);
    let wanted = [1, 11, 21, 31].map(|id| payload(id).reference());
    member.disk.damage(&pack::name(1), |it| it[9_000] ^= 1);
    member.disk.damage(&pack::name(2), |it| it.truncate(9_000));
    member.disk.remove(&pack::name(3)).unwrap();
    member.disk.fail_reads(true);
    assert_eq!(
        member.store.read(&wanted),
        [const { Err(Missing::Unreadable) }; 4]
    );
    assert_eq!(member.store.usage().missing, 4);
    member.disk.fail_reads(false);
    let found = member.store.read(&wanted);
    assert_eq!(found[..3], [const { Err(Missing::Lost) }; 3]);
    assert_eq!(found[3], Ok(payload(31).data));
    assert_eq!(member.store.usage().missing, 3);
}

#[test]
fn packs_that_are_unreadable_at_the_start_are_kept_and_found_later() {
    let mut member = Member::with_packs(2);
    member.disk.fail_reads(true);
    let mut member = member.restart(&mut || true);
    member.settle(SealPolicy::All).unwrap();
    member.store.check_files().unwrap();
    let wanted = [payload(1).reference()];
    assert_eq!(member.store.read(&wanted), [Err(Missing::Unreadable)]);
    assert_eq!((member.store.usage().missing, member.files()), (20, 2));
    member.disk.fail_reads(false);
    member.store.check_files().unwrap();
    assert_eq!(
        (member.store.usage().missing, member.lacks_live()),
        (0, vec![])
    );
}

#[test]
fn a_merge_keeps_what_it_cannot_read() {
    let mut member = Member::with_packs(2);
    member.finish(|id| id % 10 != 0);
    member.settle(SealPolicy::IfMany).unwrap();
    member.disk.fail_reads(true);
    assert!(!member.store.merge(Tolerance::Normal).unwrap());
    member.disk.fail_reads(false);
    member.store.reread_corrupt();
    while member.store.merge(Tolerance::Normal).unwrap() {}
    assert_eq!((member.files(), member.lacks_live()), (1, vec![]));
}

#[test]
fn a_pack_for_which_the_disk_had_no_room_is_written_later() {
    let mut member = Member::with_packs(0);
    member.put(10);
    member.disk.limit(Some(9_000));
    assert!(crate::disk::is_full(
        &member.settle(SealPolicy::All).unwrap_err()
    ));
    assert_eq!((member.files(), member.lacks_live()), (0, vec![]));
    member.disk.limit(None);
    member.settle(SealPolicy::All).unwrap();
    assert_eq!(member.restart(&mut || false).lacks_live(), []);
}

#[test]
fn condemning_erases_single_dead_payloads_and_rewrites_no_other_pack() {
    let mut member = Member::with_packs(3);
    member.finish(|id| id == 15);
    member.settle(SealPolicy::IfMany).unwrap();
    assert!(!member.store.merge(Tolerance::Low).unwrap());
    member.store.condemn(0..=3);
    assert!(member.store.has_condemned(0..=3));
    while member.store.merge(Tolerance::High).unwrap() {}
    assert!(!member.store.has_condemned(0..=4));
    assert_eq!(member.disk.list().unwrap(), [1, 3, 4].map(pack::name));
    assert_eq!(member.restart(&mut || true).lacks(1..=30), [15]);
}

#[test]
fn absent_payloads_are_counted_only_from_a_current_cut_and_take_no_space() {
    let mut member = Member::with_packs(2);
    member.disk.remove(&pack::name(1)).unwrap();
    member.store.check_files().unwrap();
    member.disk.sync_directory().unwrap();
    let mut member = member.restart(&mut || true);
    assert_eq!(member.intake.missing(), None);
    member.settle(SealPolicy::All).unwrap();
    assert_eq!(member.intake.missing(), Some(10));
    member.repair();
    assert_eq!(member.intake.missing(), Some(0));
}

#[test]
fn on_a_tight_disk_packs_that_are_mostly_live_are_merged_too() {
    let mut member = Member::with_packs(3);
    member.finish(|id| id % 5 == 0);
    member.settle(SealPolicy::IfMany).unwrap();
    assert!(!member.store.merge(Tolerance::Normal).unwrap());
    while member.store.merge(Tolerance::Low).unwrap() {}
    assert_eq!(
        (member.store.usage().dead_bytes, member.lacks_live()),
        (0, vec![])
    );
}

#[test]
fn the_format_is_stable() {
    let mut disk = SimDisk::new();
    pack::write(&mut disk, 7, &[Payload::new(5, "body".into())]).unwrap();
    let file = disk.read("pack-00000000000000000007").unwrap();
    assert!(file.starts_with(b"CNCLPAK1\x01\0\0\0\x05\0\0\0\0\0\0\0\x04\0\0\0"));
    assert_eq!(
        file[24..32],
        xxhash_rust::xxh3::xxh3_64(&file[..24]).to_le_bytes()
    );
    let hash = xxh3_64_with_seed(b"body", 5).to_le_bytes();
    assert_eq!(file[..4_096], file[4_096..8_192]);
    assert_eq!(file[8_192..], [&hash[..], b"body"].concat());
}

/// Merging or rereading such a pack would never end.
#[test]
fn an_index_whose_ids_do_not_ascend_is_corrupt() {
    for ids in [[16, 1 << 40, 18], [16, 16, 18], [16, 17, PayloadId::MAX]] {
        let mut disk = SimDisk::new();
        pack::write(&mut disk, 1, &ids.map(payload)).unwrap();
        let copies = pack::read_index(&disk.shared_reader(), 1).unwrap();
        assert_eq!(copies, [None, None], "{ids:?}");
    }
}

proptest! {
    #[test]
    fn any_damage_is_found_and_repaired(at in 0..16_992_usize, kind in 0..3, restarts: bool) {
        let (mut member, file) = (Member::with_packs(3), pack::name(2));
        match kind {
            0 => member.disk.damage(&file, |it| it[at] ^= 4),
            1 => member.disk.damage(&file, |it| it.truncate(at)),
            _ => member.disk.remove(&file).unwrap(),
        }
        if restarts {
            member = member.restart(&mut || true);
        }
        member.settle(SealPolicy::All).unwrap();
        member.store.check_files().unwrap();
        member.store.verify_after(1);
        let missing = member.store.missing_after(0);
        prop_assert_eq!(missing, member.lacks_live());
        member.repair();
        while member.store.merge(Tolerance::Normal).unwrap() {}
        prop_assert_eq!(member.store.usage().missing, 0);
        prop_assert_eq!(member.restart(&mut || false).lacks_live(), []);
    }
}
