//! Computes the run times of recurring jobs. The replicated state holds each schedule's next run
//! times; the leader adds more before they run out.

mod cron;

use std::{sync::Arc, time::Duration};

use conclave_core::replica::{AnswerBody, Query as ReplicaQuery, Role};
use conclave_primitives::{
    coordinator,
    queue::{Calendar, Interval, Query, QueryResult, more_dates},
};
use conclave_proto::internal::{JobSchedule, QueueCommand, queue_command::Command};
use futures_util::{StreamExt as _, stream};
use tokio::time;

use self::cron::{CronLine, translate};
use crate::node::{context::ServiceContext, status::ApiError};

/// How often the leader checks for schedules that need run times. Even the most frequent schedule
/// needs them seconds before it runs out, which leaves time for several checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum schedules extended concurrently: enough to share log entries, without crowding out
/// clients' commands.
const EXTENDING_MAX: usize = 32;
/// The minimum interval of a schedule. It matches the resolution of cron expressions. The shorter
/// the interval, the sooner a schedule runs out of run times while there is no leader to add more.
const EVERY_MS_MIN: u64 = 1_000;

/// A page of schedules, and the wall-clock time of the newest log entry.
pub(crate) struct Page {
    pub(crate) schedules: Vec<(String, JobSchedule)>,
    next: Option<String>,
    wall_ms: u64,
}

/// Parses a stored schedule into its calendar.
pub(crate) fn calendar(schedule: &JobSchedule) -> Result<Box<dyn Calendar + Send>, ApiError> {
    let calendar: Result<Box<dyn Calendar + Send>, String> =
        match (schedule.cron.trim(), schedule.every_ms) {
            ("", 0) => Err("cron, every_ms: one of them is required".to_owned()),
            ("", every_ms @ EVERY_MS_MIN..) => Ok(Box::new(Interval(every_ms))),
            ("", _) => Err(format!("every_ms: must be at least {EVERY_MS_MIN}")),
            (_, 1..) => Err("cron, every_ms: only one may be set".to_owned()),
            (line, 0) => CronLine::new(line, schedule.zone.trim()).map(|it| Box::new(it) as _),
        };
    calendar.map_err(ApiError::Wrong)
}

/// Converts a new schedule to its stored form. Fails if it has no run after `now_ms`.
pub(crate) fn checked(mut schedule: JobSchedule, now_ms: u64) -> Result<JobSchedule, ApiError> {
    let written = schedule.cron.clone();
    let wrong = |why: &str| ApiError::Wrong(format!("cron: `{written}`: {why}"));
    if let Some(translated) = translate(&written).map_err(|why| wrong(&why))? {
        schedule.cron_as_written = std::mem::replace(&mut schedule.cron, translated);
    }
    if !calendar(&schedule)?.after(now_ms, 1).is_empty() {
        Ok(schedule)
    } else if schedule.every_ms == 0 {
        Err(wrong("matches no time in the future"))
    } else {
        Err(ApiError::Wrong("every_ms: too large".to_owned()))
    }
}

/// Reads schedules from this member's applied state.
pub(crate) async fn read(context: &ServiceContext, query: Query) -> Option<Page> {
    let query = ReplicaQuery::Machine(coordinator::Query::Queue(query));
    match context.read_local(query).await.ok()?.body {
        AnswerBody::Query(coordinator::QueryResult::Queue(QueryResult::Schedules {
            schedules,
            next,
            date_ms: wall_ms,
            ..
        })) => Some(Page {
            schedules,
            next,
            wall_ms,
        }),
        _ => None,
    }
}

/// Adds run times to schedules while this member is the leader.
pub(crate) async fn keep(context: Arc<ServiceContext>) {
    loop {
        time::sleep(POLL_INTERVAL).await;
        if context.handle.status().role != Role::Leader {
            continue;
        }
        extend_page(&context, Query::SchedulesAhead).await;
        let mut next = Some(String::new());
        while let Some(after) = next {
            next = extend_page(&context, Query::ShortSchedules { after }).await;
        }
    }
}

/// Returns the cursor of the next page.
async fn extend_page(context: &ServiceContext, query: Query) -> Option<String> {
    let Page {
        schedules,
        next,
        wall_ms,
    } = read(context, query).await?;
    let extend = async |(name, schedule)| {
        if let Err(error) = extend(context, name, &schedule, wall_ms).await {
            tracing::debug!(refusal = %error, "cannot extend the run times of a schedule");
        }
    };
    stream::iter(schedules)
        .for_each_concurrent(EXTENDING_MAX, extend)
        .await;
    next
}

async fn extend(
    context: &ServiceContext,
    name: String,
    schedule: &JobSchedule,
    wall_ms: u64,
) -> Result<(), ApiError> {
    let Some(run_times) = more_dates(name, schedule, &*calendar(schedule)?, wall_ms) else {
        return Ok(());
    };
    let command = QueueCommand {
        command: Some(Command::Dates(run_times)),
        ..QueueCommand::default()
    };
    context.command(coordinator::command(command)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    /// The Saturday before daylight saving time starts in Europe.
    const NOON: &str = "2026-03-28T12:00Z";
    const HOUR_MS: u64 = 60 * 60 * 1_000;

    fn ms(time: &str) -> u64 {
        time.parse::<Timestamp>()
            .unwrap()
            .as_millisecond()
            .unsigned_abs()
    }

    fn stored(cron: &str, zone: &str, every_ms: u64) -> JobSchedule {
        JobSchedule {
            cron: cron.to_owned(),
            zone: zone.to_owned(),
            every_ms,
            known_ms: ms(NOON),
            ..JobSchedule::default()
        }
    }

    fn declared(cron: &str, zone: &str) -> JobSchedule {
        checked(stored(cron, zone, 0), ms(NOON)).unwrap()
    }

    #[track_caller]
    fn assert_next(schedule: &JobSchedule, now: &str, expected: [&str; 2]) {
        let calendar = calendar(schedule).unwrap();
        let more = more_dates(String::new(), schedule, &*calendar, ms(now));
        assert_eq!(more.unwrap().dates[..2], expected.map(ms));
    }

    #[test]
    fn a_cron_expression_is_evaluated_in_its_time_zone() {
        let utc = ["2026-03-29T02:30Z", "2026-03-30T02:30Z"];
        assert_next(&declared("30 2 * * *", ""), NOON, utc);
        let berlin = ["2026-03-29T10:00Z", "2026-03-30T10:00Z"];
        assert_next(&declared("0 12 * * *", "Europe/Berlin"), NOON, berlin);
    }

    #[test]
    fn fixed_times_fire_once_across_dst_changes() {
        for line in ["30 2,14 * * *", "30 2-14/12 * * *"] {
            let mut twice = declared(line, "Europe/Berlin");
            assert_next(&twice, NOON, ["2026-03-28T13:30Z", "2026-03-29T01:00Z"]);
            twice.known_ms = ms("2026-10-25T00:00Z");
            let autumn = ["2026-10-25T00:30Z", "2026-10-25T13:30Z"];
            assert_next(&twice, "2026-10-25T00:00Z", autumn);
            twice.skips_missed = true;
            assert_next(&twice, "2026-10-25T01:45Z", autumn);
        }
        let mut hourly = declared("30 * * * *", "Europe/Berlin");
        hourly.known_ms = ms("2026-10-25T00:00Z");
        assert_next(&hourly, NOON, ["2026-10-25T00:30Z", "2026-10-25T01:30Z"]);
    }

    #[test]
    fn new_expressions_follow_vixie_cron_and_stored_ones_are_stable() {
        let quarters = ["2026-03-28T12:05Z", "2026-03-28T12:20Z"];
        assert_next(&declared("5/15 * * * *", ""), NOON, quarters);
        let months = ["2026-04-01T00:00Z", "2026-07-01T00:00Z"];
        assert_next(&declared("0 0 1 jan/3 *", ""), NOON, months);
        let odd_mondays = ["2026-04-13T00:00Z", "2026-04-27T00:00Z"];
        assert_next(&declared("0 0 */2 * 1", ""), NOON, odd_mondays);
        assert_next(&declared("0 0 0 */2 * mon", ""), NOON, odd_mondays);
        assert_eq!(declared("0 0 */19 * +1/04", "").cron, "0 0 */19 * +1-6/04");
        assert_next(&declared("0 0 */2 * +mon/7", ""), NOON, odd_mondays);
        let either = ["2026-03-29T00:00Z", "2026-03-30T00:00Z"];
        assert_next(&declared("0 0 29 * 1", ""), NOON, either);
        assert_next(&stored("0 0 */2 * 1", "", 0), NOON, either);
        let hours = ["2026-03-28T13:00Z", "2026-03-28T14:00Z"];
        assert_next(&stored("*/90 * * * *", "", 0), NOON, hours);
        assert_next(&declared("*/60 * * * *", ""), NOON, hours);
    }

    #[test]
    fn the_form_of_quartz_works_with_named_weekdays_and_stored_numbers_keep_their_meaning() {
        let last_fridays = ["2026-04-24T17:45Z", "2026-05-29T17:45Z"];
        assert_next(&declared("0 45 17 ? * FRI#L *", ""), NOON, last_fridays);
        let third_fridays = ["2026-04-17T09:00Z", "2026-05-15T09:00Z"];
        assert_next(&declared("0 0 9 ? * FRI#3", ""), NOON, third_fridays);
        let last_saturdays = ["2026-03-28T17:45Z", "2026-04-25T17:45Z"];
        assert_next(&stored("0 45 17 ? * 6L *", "", 0), NOON, last_saturdays);
    }

    #[test]
    fn missed_runs_are_all_caught_up_or_only_the_last_one() {
        let (every, now) = (stored("", "", HOUR_MS), "2026-03-28T17:00:01Z");
        assert_next(&every, now, ["2026-03-28T13:00Z", "2026-03-28T14:00Z"]);
        for rule in [every, declared("0 * * * *", "")] {
            let skips = JobSchedule {
                skips_missed: true,
                ..rule
            };
            assert_next(&skips, now, ["2026-03-28T17:00Z", "2026-03-28T18:00Z"]);
        }
    }

    #[test]
    fn an_invalid_schedule_is_rejected_with_the_reason() {
        for (cron, zone, every_ms, reason) in [
            ("", "", 0, "one of them is required"),
            ("", "", 10, "at least 1000"),
            ("", "", u64::MAX, "too large"),
            ("* * * * *", "", 5_000, "only one may be set"),
            ("61 * * * *", "", 0, "`61 * * * *`"),
            ("* * * * *", "Europe/Atlantis", 0, "Atlantis"),
            ("*/90 * * * *", "", 0, "step 90"),
            ("0 */36 * * *", "", 0, "step 36"),
            ("0 0 0 1 1 * 2025", "", 0, "in the future"),
            ("0 0 30 2 *", "", 0, "in the future"),
            ("0 45 17 ? * 6L *", "", 0, "FRI#L"),
            ("0 0 9 ? * 2-6", "", 0, "`2-6`"),
            ("0 0 9 ? * MON,6#3", "", 0, "names of weekdays"),
        ] {
            let problem = checked(stored(cron, zone, every_ms), ms(NOON)).unwrap_err();
            assert!(problem.to_string().contains(reason), "{problem}");
        }
    }
}
