use super::*;

const GROUP: &str = "acme";

/// A queue whose groups may run two jobs at once, and have this rate.
fn queue(rate: Option<Rate>) -> Groups {
    let mut groups = Groups::new(Ordering {
        concurrency: 2,
        is_unordered: false,
    });
    groups.set_rate(rate);
    groups
}

fn per_second(starts: u32, burst: u32) -> Option<Rate> {
    Some(Rate {
        starts,
        period_ms: 1_000,
        burst,
    })
}

fn start() -> Fact {
    Fact::Claimed {
        number: 1,
        token: 7,
        session: 0,
        group: GROUP.to_owned(),
    }
}

fn changed(change: Change) -> Fact {
    Fact::GroupChanged(GROUP.to_owned(), change)
}

fn listing(stages: &[Stage]) -> Listing {
    let listed = |&stage| Listed {
        group: GROUP.to_owned(),
        stage,
    };
    (1..).zip(stages.iter().map(listed)).collect()
}

/// Checks an entry after which the group is empty.
fn entry(groups: &mut Groups, now_ms: u64, facts: &[Fact]) -> Result<(), &'static str> {
    let verdict = groups.entry(now_ms, facts, &listing(&[]), true);
    verdict.map_err(|violation| violation.checker)
}

fn has_ready_job(groups: &Groups, stages: &[Stage]) -> bool {
    let jobs = groups.startable(&listing(stages), &[]);
    jobs.values().any(|job| job.stage == Stage::Ready)
}

#[test]
fn finds_a_start_beyond_the_burst_or_before_the_next_token() {
    let mut groups = queue(per_second(4, 2));
    assert_eq!(entry(&mut groups, 0, &[start(), start()]), Ok(()));
    assert_eq!(entry(&mut groups, 249, &[start()]), Err(RATE));
    assert_eq!(entry(&mut groups, 250, &[start()]), Ok(()));
    assert_eq!(entry(&mut groups, 9_000, &[start(), start()]), Ok(()));
    assert_eq!(entry(&mut groups, 9_000, &[start()]), Err(RATE));
}

#[test]
fn recent_starts_count_against_a_new_rate_and_an_own_rate_wins() {
    let mut groups = queue(per_second(1, 1));
    let own = changed(Change::Rate(per_second(4, 1)));
    entry(&mut groups, 0, &[start(), own]).unwrap();
    entry(&mut groups, 0, &[Fact::GroupRateSet(None)]).unwrap();
    assert_eq!(entry(&mut groups, 249, &[start()]), Err(RATE));
    assert!(!has_ready_job(&groups, &[Stage::Ready]));
    entry(&mut groups, 251, &[]).unwrap();
    assert!(has_ready_job(&groups, &[Stage::Ready]));
}

#[test]
fn finds_a_start_during_a_pause_which_only_a_resume_shortens() {
    let mut groups = queue(None);
    let snooze = Fact::Reported(1, Report::SnoozedGroup(5));
    let shorter = changed(Change::Pause(Some(10)));
    entry(&mut groups, 0, &[start(), snooze, shorter]).unwrap();
    assert_eq!(entry(&mut groups, 999, &[start()]), Err(PAUSE));
    let endless = changed(Change::Pause(None));
    assert_eq!(entry(&mut groups, 1_000, &[start(), endless]), Ok(()));
    assert_eq!(entry(&mut groups, 9_000, &[start()]), Err(PAUSE));
    let resume = changed(Change::Resume);
    assert_eq!(entry(&mut groups, 9_000, &[resume, start()]), Ok(()));
}

#[test]
fn an_own_concurrency_replaces_that_of_the_queue() {
    let mut groups = queue(None);
    let running = [Stage::Claimed(7), Stage::Claimed(6), Stage::Ready];
    assert!(!has_ready_job(&groups, &running));
    groups.change(GROUP, Change::Concurrency(Some(3)));
    assert!(has_ready_job(&groups, &running));
    assert!(!has_ready_job(&groups, &[Stage::Blocked, Stage::Ready]));
    groups.change(GROUP, Change::Concurrency(Some(1)));
    let verdict = groups.entry(0, &[start()], &listing(&running), true);
    assert_eq!(verdict.unwrap_err().checker, CONCURRENCY);
}

#[test]
fn finds_a_record_without_a_cause_and_a_claim_that_takes_space() {
    let mut groups = queue(per_second(4, 1));
    let names = [GROUP.to_owned()];
    entry(&mut groups, 0, &[start()]).unwrap();
    assert_eq!(groups.records(&names), Ok(()));
    entry(&mut groups, 251, &[]).unwrap();
    assert_eq!(groups.records(&names).unwrap_err().checker, RECORD);
    assert!(claimed_in_reserved_space(9, 9).is_ok() && claimed_in_reserved_space(9, 10).is_err());
}
