//! Decides whether an empty cluster may be founded.
//!
//! A machine boots without its data volume. To the server, that looks like its very first start. An empty
//! cluster would grant every lock anew, have no users, and save backups beside the real ones.
//!
//! So a server looks for signs outside of its data directory that a cluster has run: snapshots in its
//! backup folders, and the file of `--has-run-file`. Either forbids an empty founding, and nothing else.
//! `--found-empty` overrides both on the day that it names, so a flag that is forgotten does no harm.
//! Every listed server looks, and tells the founder, which may be the only one on a new machine.

use std::{
    io::{self, ErrorKind},
    path::Path,
    sync::Arc,
    thread,
    time::Duration,
};

use jiff::{Timestamp, civil::Date, tz::TimeZone};

use super::{Plan, lobby::Lobby};
use crate::{
    config::options::Settings,
    storage::snapshot::{Series, Store, source},
};

/// How often a waiting server looks again, since a backup folder may be mounted late.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Why no empty cluster is founded.
#[derive(Debug, thiserror::Error)]
pub(super) enum Objection {
    /// This sign shows that a cluster has run.
    #[error(
        "{0}; mount the data volume, or restore a backup; to begin without that data, add {line}",
        line = override_line()
    )]
    HasRun(String),
    /// The backup folder cannot be listed, perhaps only for now.
    #[error(
        "--snapshot-dir may have backups, but cannot be listed: {0}; repair that, or add {line}",
        line = override_line()
    )]
    Unreadable(io::Error),
}

/// The line that allows an empty founding today.
pub(super) fn override_line() -> String {
    format!("CONCLAVE_FOUND_EMPTY={}", today(&TimeZone::system()))
}

fn today(zone: &TimeZone) -> Date {
    zone.to_datetime(Timestamp::now()).date()
}

/// Whether `--found-empty` names today, here or in UTC, which a container is likely to have.
pub(super) fn is_ordered(plan: &Plan) -> bool {
    let today = [TimeZone::system(), TimeZone::UTC].map(|zone| today(&zone));
    plan.found_empty.is_some_and(|it| today.contains(&it))
}

/// Keeps the lobby's objection current. The thread is not the runtime's, whose end would wait for a
/// bucket that does not respond.
pub(super) fn watch(settings: &Settings, plan: &Plan, lobby: &Arc<Lobby>) {
    *lobby.objection() = Some("the backups have yet to be listed".to_owned());
    let (settings, plan, lobby) = (settings.clone(), plan.clone(), Arc::downgrade(lobby));
    thread::spawn(move || {
        while lobby.strong_count() > 0 {
            let objection = check(&settings, &plan, false).err();
            if let Some(lobby) = lobby.upgrade() {
                *lobby.objection() = objection.map(|it| it.to_string());
            }
            thread::sleep(LOOK_EVERY);
        }
    });
}

/// Blocks while it lists the backups. With `only_own`, those of other members do not count, since they
/// may have started a moment earlier.
pub(super) fn check(settings: &Settings, plan: &Plan, only_own: bool) -> Result<(), Objection> {
    if is_ordered(plan) {
        return Ok(());
    }
    if let Some(file) = settings.has_run_file.as_ref().filter(|it| it.exists()) {
        let sign = format!("{} says that a cluster has run here", file.display());
        return Err(Objection::HasRun(sign));
    }
    if !plan.is_strict {
        return Ok(());
    }
    // Only the founder must be able to read that location.
    if let Some(location) = &plan.restore_from
        && let found @ Err(Objection::HasRun(_)) = list(source::folder(location), &|_| true)
    {
        return found;
    }
    settings.backups.iter().try_for_each(|backups| {
        let own = backups.series(&settings.name);
        list(&backups.directory, &|file| !only_own || own.has(file))
    })
}

/// Fails if the folder has a snapshot that `counts`.
fn list(folder: &Path, counts: &dyn Fn(&str) -> bool) -> Result<(), Objection> {
    let counts = |file: &str| Series::is_snapshot(file) && counts(file);
    match Store::of(folder).and_then(|it| it.list(folder, &counts)) {
        Ok(files) => files.last().map_or(Ok(()), |it| {
            let (folder, example) = (folder.display(), it.name.escape_debug());
            let sign = format!("{folder} has backups, such as {example}");
            Err(Objection::HasRun(sign))
        }),
        // The first backup creates it.
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
                && !Store::is_url(folder) =>
        {
            Ok(())
        }
        Err(error) => Err(Objection::Unreadable(error)),
    }
}
