//! Finds the snapshot for `--restore-from`. Its location is a path or an `s3://` URL, in whose last
//! part `*` stands for any text.

use std::{io, path::Path, sync::Arc, time::SystemTime};

use conclave_s3::Entry;

use super::{Snapshot, Store, header::Header, series, store::url};
use crate::config::options::Url;

/// A snapshot whose hash was computed, but [may not match](Snapshot::is_verified).
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) snapshot: Snapshot,
    /// Its whole path or URL.
    pub(crate) name: String,
    pub(crate) saved_at: SystemTime,
}

/// What a location holds.
#[derive(Debug)]
pub(crate) enum Newest {
    Found(Found),
    /// No file matches. These are the other snapshots of the folder, which may be the wanted ones:
    /// after a disaster, the cluster may have been installed under another name.
    Unmatched(Vec<String>),
}

/// Checks only the syntax.
pub(crate) fn check(location: &str) -> Result<(), String> {
    let path = Path::new(location);
    let (directory, file) = split(location);
    if Store::is_url(path) {
        url(path)
            .and_then(|it| it.check_object())
            .map_err(|error| error.to_string())?;
    } else if location.contains("://") {
        return Err("expected a path or an s3:// URL".to_owned());
    }
    let problem = if file.is_empty() {
        "expected a file, or a pattern such as backups/*.db"
    } else if directory.contains('*') {
        "only its last part may have a `*`"
    } else if file.contains('*')
        && (file.contains(['?', '[', '{', '"', '\'']) || file.trim() != file)
    {
        // Such a pattern would match nothing, and the servers would then found an empty cluster.
        "a pattern may have no wildcard but `*`, no quotes, and no space at either end"
    } else {
        return Ok(());
    };
    Err(problem.to_owned())
}

/// Opens the named file, or the newest match, blocking. Returns [`Newest::Unmatched`] only if the
/// directory or bucket was listed. It falls back to an older file only past those of other clusters, and
/// only to one that shares a member with `own`.
pub(crate) fn newest(location: &str, own: &[(String, Url)]) -> io::Result<Newest> {
    check(location).map_err(io::Error::other)?;
    let store = Store::of(location.as_ref())?;
    let (directory, pattern) = split(location);
    if !pattern.contains('*') {
        return open(&store, location.to_owned()).map(Newest::Found);
    }
    let is_match = |file: &str| matches(pattern, file) && !file.ends_with(series::UNFINISHED);
    let is_wanted = |file: &str| is_match(file) || file.ends_with(series::COMPLETE);
    let files = store.list(directory.as_ref(), &is_wanted)?;
    let (matching, others): (Vec<_>, Vec<_>) = files.into_iter().partition(|it| is_match(&it.name));
    let Some(file) = choose(pattern, &matching)? else {
        let names = others.into_iter().map(|it| it.name);
        return Ok(Newest::Unmatched(names.collect()));
    };
    let file = newest_own(&store, location, matching, own).unwrap_or(file);
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{file}: {error}"));
    open(&store, format!("{directory}{file}"))
        .map(Newest::Found)
        .map_err(named)
}

/// The newest file that shares a member with `own`, if all newer ones are known to be of other clusters.
fn newest_own(
    store: &Store,
    location: &str,
    mut files: Vec<Entry>,
    own: &[(String, Url)],
) -> Option<String> {
    let (directory, pattern) = split(location);
    let mut others = Vec::new();
    while !own.is_empty() {
        let file = choose(pattern, &files).ok()??;
        let opened = store.open(format!("{directory}{file}").as_ref()).ok()?;
        let header = Header::of(&*opened).ok().filter(|it| it.founding_id != 0)?;
        if header.shares_a_member(own.iter().map(|(name, url)| (name.as_str(), url))) {
            // Otherwise the cluster has moved since, and this file is outdated.
            return Some(file).filter(|_| !others.contains(&header.founding_id));
        }
        others.push(header.founding_id);
        files.retain(|it| it.name != file);
    }
    None
}

fn open(store: &Store, name: String) -> io::Result<Found> {
    let snapshot = store.snapshot(name.as_ref(), Arc::default())?;
    let saved_at = saved_at(&name, snapshot.file.modified()?);
    Ok(Found {
        snapshot,
        name,
        saved_at,
    })
}

/// `prod-*.db` means the series `prod`, not `prod-eu`. If only the latter exists, both restoring it
/// and founding an empty cluster could be wrong.
fn choose(pattern: &str, matching: &[Entry]) -> io::Result<Option<String>> {
    let is_meant = |file: &&Entry| {
        let both = pattern.strip_suffix("-*.db").zip(series::parse(&file.name));
        both.is_none_or(|(meant, (name, _))| matches(meant, name))
    };
    let mut meant = matching.iter().filter(is_meant);
    let newest = meant
        .clone()
        .max_by_key(|it| saved_at(&it.name, it.modified));
    // Reject an undated file that looks newer than a dated one, since copying a directory makes every
    // file without a time in its name look new.
    let is_dated = |file: &&Entry| series::parse(&file.name).is_some();
    if let Some((undated, dated)) = newest.filter(|it| !is_dated(it)).zip(meant.rfind(is_dated)) {
        return Err(io::Error::other(format!(
            "{} looks newer than {}, but may be a copy of an old file: name it, or move it away",
            undated.name, dated.name
        )));
    }
    match (newest, matching.last()) {
        (None, Some(Entry { name, .. })) => Err(io::Error::other(format!(
            "it matches only backups with a longer name, such as {name}: to restore those, end the \
             pattern with -*-*.db, or else give this cluster a directory of its own"
        ))),
        _ => Ok(newest.map(|it| it.name.clone())),
    }
}

/// The earlier of the two times, since a copy is modified later, and a name that a wrong clock has
/// dated ahead would otherwise stay the newest.
fn saved_at(name: &str, modified: SystemTime) -> SystemTime {
    let named = series::parse(name).and_then(|(_, time)| SystemTime::try_from(time).ok());
    named.map_or(modified, |time| modified.min(time))
}

/// The folder in which the location is.
pub(crate) fn folder(location: &str) -> &Path {
    split(location).0.as_ref()
}

/// The directory keeps its last slash.
fn split(location: &str) -> (&str, &str) {
    location.split_at(location.rfind('/').map_or(0, |at| at + 1))
}

fn matches(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let (Some(first), Some(last)) = (parts.next(), parts.next_back()) else {
        return pattern == name;
    };
    let middle = name
        .strip_prefix(first)
        .and_then(|it| it.strip_suffix(last));
    middle
        .and_then(|it| parts.try_fold(it, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

#[cfg(test)]
mod tests {
    use std::{fs::File, time::UNIX_EPOCH};

    use conclave_testkit::Scratch;

    use super::*;

    #[test]
    fn locations_that_can_match_nothing_are_rejected() {
        for good in ["a.db", "*", "/a b/c-*.db", "s3://b/a.db", "s3://b/f//*.db"] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        let bad =
            "|a/|*/a.db|a-?*.db|*.db |s3://b|s3://*|s3:/b/a|s3://h:9000/b/a|s3://b/../a|gs://b/a";
        for bad in bad.split('|') {
            assert!(check(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_pattern_takes_the_newest_complete_file_of_its_series() {
        let scratch = Scratch::new("source");
        let create = |name: &str| File::create(scratch.join(name)).unwrap();
        create("a-20200102T000000Z.db");
        create("a-20200101T000000Z.db");
        create("copied");
        create("a-20200104T000000Z.db.part");
        create("a-b-c-20200103T000000Z.db");
        for old in ["a-29990101T000000Z.db", "z-monday.db"] {
            create(old).set_modified(UNIX_EPOCH).unwrap();
        }
        let find = |pattern: &str| newest(scratch.join(pattern).to_str().unwrap(), &[]);
        // The files are empty, so the error names the one that was chosen.
        for (pattern, expected) in [
            ("a-*.db", "a-20200102T000000Z.db: "),
            ("a-*-*.db", "a-b-c-20200103T000000Z.db: "),
            ("*.db", "a-b-c-20200103T000000Z.db: "),
            ("*", "copied looks newer"),
            ("a-2*", "a-20200102T000000Z.db: "),
            ("z-*.db", "z-monday.db: "),
            ("a-b-*.db", "it matches only"),
            ("missing.db", "No such file"),
            ("missing/*.db", "No such file"),
        ] {
            let error = find(pattern).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{pattern}: {error}");
        }
        assert!(matches!(find("b-*.db"), Ok(Newest::Unmatched(others)) if others.len() == 5));
    }
}
