//! The record of which rows the last put carried.
//!
//! A relay can die between putting jobs and deleting their rows. Say it has put rows 7 and 8: its
//! successor finds both in the outbox, and would put them again.
//!
//! So each put also replaces one job in a queue of the relay's own, whose body names the rows: the
//! *position*. A put is atomic, so the position names a row only if its job was put. A relay
//! deletes the rows of the position before it puts again. That job is delayed by ten years, so no
//! worker takes it, and neither the console nor an alert counts it as waiting.

use std::time::Duration;

use conclave_client::{Client, Error, NewJob, Queue};
use serde::Serialize;

use crate::row::{Row, by_queue};

const DECADE: Duration = Duration::from_secs(3_650 * 86_400);
/// The client would retry a call for as long as its session lives.
const TIMEOUT: Duration = Duration::from_secs(60);
const EMPTY: &str = "[]";

/// A position is a JSON array of these. The IDs only narrow the search: a row between them may have
/// committed later, and a restored database draws them again.
#[derive(Serialize)]
struct Part<'a> {
    queue: &'a str,
    first: i64,
    last: i64,
    uuids: Vec<&'a str>,
}

/// Atomically puts the rows' jobs, and their position into the relay's `own` queue. Returns it.
pub(crate) async fn put(client: &Client, own: &Queue, rows: &[Row]) -> Result<String, Error> {
    let parts = Vec::from_iter(by_queue(rows).map(|rows| Part {
        queue: &rows[0].queue,
        first: rows[0].id,
        last: rows[rows.len() - 1].id,
        uuids: rows.iter().map(|it| &it.uuid[..]).collect(),
    }));
    let position = serde_json::to_string(&parts).expect("strings and integers are valid JSON");
    let mut jobs = rows.iter().map(Row::job).collect::<Result<Vec<_>, _>>()?;
    jobs.push(job(&position).replace());
    client.within(TIMEOUT, own.put_all(jobs)).await?;
    Ok(position)
}

/// Reads the position. No earlier put of this session can change it afterwards.
pub(crate) async fn read(client: &Client, own: &Queue) -> Result<String, Error> {
    // This changes no existing position. But like any request of the session, it makes the cluster
    // reject late copies of those that the client has finished with.
    let number = client.within(TIMEOUT, own.put(job(EMPTY))).await?.number;
    Ok(
        match client.queues().job(number).await?.and_then(|it| it.job) {
            Some(job) => String::from_utf8_lossy(&job.body).into_owned(),
            None => EMPTY.to_owned(),
        },
    )
}

fn job(position: &str) -> NewJob {
    NewJob::new(position.to_owned())
        .key("position")
        .delay(DECADE)
}
