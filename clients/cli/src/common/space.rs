//! Tells the user why there is no space.

use conclave_client::{Error, Session, SpaceNotice};

use super::output;

pub(crate) fn describe(notice: &SpaceNotice) -> String {
    output::plain(&format!("{}; {}", notice.summary, notice.remedy))
}

/// The text for [`Error::QueueFull`]. That does not carry its cause, so this asks the server.
pub(crate) async fn why_full(queue: &str, session: &Session) -> String {
    let notices = session.space_notices().await;
    let queue = output::plain(queue);
    let why = match notices.first().map(|it| (&*it.kind, describe(it))) {
        None | Some(("history", _)) => return Error::QueueFull { queue }.to_string(),
        Some(("large_queues" | "large_jobs", why)) => {
            format!("it is at its own limit, or else {why}")
        }
        Some((_, why)) => why,
    };
    format!("the queue `{queue}` is full: {why}")
}
