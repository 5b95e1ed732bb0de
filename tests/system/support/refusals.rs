//! Checks that a server which rejects its data leaves that data alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use conclave_harness::Cluster;

/// The contents of the files below a directory. Empty ones, which serve as locks, are left out.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(contents(&path));
        } else {
            let bytes = fs::read(&path).unwrap();
            files.extend((!bytes.is_empty()).then_some((path, bytes)));
        }
    }
    files
}

/// Whether opening a directory may write this file, which holds no data: fjall's list of a
/// checkpoint's tables, or the list of members if there is none yet.
fn is_written_by_opening(path: &Path, existed: bool) -> bool {
    let name = path.file_name().unwrap().to_str().unwrap();
    let is_of_fjall = path.ancestors().nth(2).unwrap().ends_with("keyspaces");
    is_of_fjall && (name == "current" || name.starts_with('v'))
        || name == "members.json" && !existed
}

/// Starts a stopped server, and asserts that it fails with a message that has all of `texts`, and
/// changes none of its data.
pub async fn assert_start_is_refused(
    cluster: &mut Cluster,
    node: usize,
    flags: &[&str],
    texts: &[&str],
) {
    let before = contents(&cluster.data_dir(node));
    assert!(!before.is_empty());
    let logged = fs::read(cluster.log_file(node)).unwrap_or_default().len();
    cluster.spawn_with(node, flags);
    let code = cluster.ended(node).await;
    let log = cluster.log(node).split_off(logged);
    assert_ne!(code, 0, "{log}");
    let message = String::from_iter(log.lines().skip_while(|it| !it.starts_with("conclave: ")));
    assert!(texts.iter().all(|it| message.contains(it)), "{log}");

    let after = contents(&cluster.data_dir(node));
    let paths = before.keys().chain(after.keys());
    let paths = paths.filter(|it| !is_written_by_opening(it, before.contains_key(*it)));
    let changed = BTreeSet::from_iter(paths.filter(|it| before.get(*it) != after.get(*it)));
    assert!(changed.is_empty(), "{changed:#?}");
}
