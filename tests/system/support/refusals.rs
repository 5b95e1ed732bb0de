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

/// Starts a stopped server, and asserts that it fails with a message that has all of `texts`, and
/// changes no file.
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
    let changed = BTreeSet::from_iter(paths.filter(|it| before.get(*it) != after.get(*it)));
    assert!(changed.is_empty(), "{changed:#?}");
}
