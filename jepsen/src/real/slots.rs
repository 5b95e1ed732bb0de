//! The slots workload: members that serve, leave and join again until the faults end.

use std::{convert::Infallible, sync::Arc, time::Duration};

use conclave_client::{Client, LossReason, SessionOptions, Slot, SlotsInfo};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{
    history::Completion,
    world::{Belief, World},
};
use crate::{
    checkers::{
        Verdict, broken,
        slots::{SHARES, TAKEN},
    },
    rng::Rng,
};

/// The operation that must succeed at least once in a run.
pub(crate) const HANDED_OVER: &str = "slot-handover";

const NAME: &str = "shards";
/// With a remainder, so that three members could keep all slots.
const COUNT: u32 = 6;
const MEMBERS: usize = 4;
/// The first slot's number among the locks.
const AS_LOCK: u64 = 1 << 61;
const TTL: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the members, which leave when the run stops.
pub(crate) fn spawn_all(world: &Arc<World>, rng: &mut Rng) -> JoinSet<()> {
    let member = |index| take_part(Arc::clone(world), index, Rng::new(rng.next()));
    (0..MEMBERS).map(member).collect()
}

async fn take_part(world: Arc<World>, member: usize, mut rng: Rng) {
    let client = world.endpoints.client();
    let client = client.expect("other clients already use these endpoints");
    let options = SessionOptions {
        ttl: TTL,
        ..SessionOptions::default()
    };
    // The grace lets the work see why it lost a slot.
    let slots = client
        .slots(NAME, COUNT)
        .session_options(options)
        .grace(TTL);
    while !world.is_stopping() {
        let end = Instant::now() + Duration::from_millis(rng.between(3_000, 20_000));
        let stop = async {
            while !world.is_stopping() && (world.is_healed() || Instant::now() < end) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let shared = Arc::clone(&world);
        let work = move |slot| work(Arc::clone(&shared), member, slot);
        if slots.serve_until("", stop, work).await.is_err() {
            world.completed("serve-slots", "failed", Completion::Fail);
        }
        sleep(Duration::from_millis(rng.between(50, 1_000))).await;
    }
}

async fn work(world: Arc<World>, member: usize, slot: Slot) -> Result<(), Infallible> {
    let since_us = world.history.now_us();
    let mut belief = Belief {
        lock: AS_LOCK + u64::from(slot.index()),
        client: member,
        token: slot.term(),
        since_us,
        until_us: since_us,
    };
    let mut is_last = false;
    let is_lost = loop {
        // It keeps working for one more interval after it is asked to step down.
        if timeout(POLL_INTERVAL, slot.lost()).await.is_ok() {
            break true;
        }
        let now_us = world.history.now_us();
        if !slot.remaining().is_zero() {
            belief.until_us = now_us;
        }
        if std::mem::replace(&mut is_last, slot.is_stepping_down()) {
            break false;
        }
    };
    world.believed(belief);
    if !is_lost {
        // The final stop ends every slot this way, and proves nothing.
        if !world.is_stopping() {
            world.completed(HANDED_OVER, "ok", Completion::Ok);
        }
    } else if let why @ (LossReason::Forced { .. } | LossReason::KeyDeleted) = slot.lost().await
        && !slot.session().remaining().is_zero()
    {
        let what = format!("{belief:?} ended while its session lived: {why}");
        world.note(broken(TAKEN, what));
    }
    Ok(())
}

/// Checks that all members have joined, and that their shares differ by at most one.
pub(crate) async fn are_even(client: &Client) -> Verdict {
    match client.slots_info(NAME).await {
        Ok(slots) => check_shares(&slots.unwrap_or_default()),
        Err(error) => broken("liveness", format!("cannot list the slots: {error}")),
    }
}

fn check_shares(slots: &SlotsInfo) -> Verdict {
    let share = COUNT as usize / MEMBERS;
    let is_settled = (slots.owned, slots.stepping_down, slots.members.len()) == (COUNT, 0, MEMBERS);
    let mut shares = slots.members.iter().map(|it| it.slots.len());
    if is_settled && shares.all(|it| (share..=share + 1).contains(&it)) {
        Ok(())
    } else {
        broken(SHARES, format!("the shares stay uneven: {slots:?}"))
    }
}

#[cfg(test)]
mod tests {
    use conclave_client::SlotMember;

    use super::*;

    #[test]
    fn finds_a_member_without_a_share() {
        let with = |shares: [u32; MEMBERS]| {
            let members = shares.map(|share| SlotMember {
                slots: Vec::from_iter(0..share),
                ..SlotMember::default()
            });
            check_shares(&SlotsInfo {
                owned: COUNT,
                members: members.into(),
                ..SlotsInfo::default()
            })
        };
        with([2, 1, 2, 1]).unwrap();
        assert_eq!(with([2, 2, 2, 0]).unwrap_err().checker, SHARES);
    }
}
