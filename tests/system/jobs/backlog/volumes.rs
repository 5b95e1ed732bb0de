//! Packs on a volume of their own.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, symlink},
};

use conclave_harness::Cluster;
use conclave_testkit::{ready, skip};

use super::{FLAGS, check_data, checkpoint, drain, packs, put, queue, work};
use crate::support::snapshots::save;

#[tokio::test]
async fn a_forced_start_and_a_restore_leave_the_packs_on_their_volume() {
    let mut cluster = Cluster::start_with("backlog-volume", 1, FLAGS);
    let device = |path: &std::path::Path| fs::metadata(path).unwrap().dev();
    let volume = tempfile::tempdir_in("/dev/shm").ok();
    let Some(volume) = volume.filter(|it| device(it.path()) != device(cluster.directory())) else {
        return skip("a second file system in /dev/shm");
    };
    let (data_dir, payloads) = (cluster.data_dir(0), cluster.data_dir(0).join("payloads"));
    let has_volume = |cluster: &Cluster| {
        let packs = packs(cluster, 0);
        !packs.is_empty()
            && packs
                .iter()
                .all(|it| it.is_file() && device(it) == device(volume.path()))
    };
    ready(cluster.ports(0).0).await;
    assert_eq!(cluster.stop(0).await, 0);
    fs::remove_dir_all(&payloads).unwrap();
    symlink(volume.path().join("unmounted"), &payloads).unwrap();
    cluster.spawn(0);
    assert_eq!(cluster.ended(0).await, 1);
    assert!(cluster.log(0).contains("is that volume mounted?"));
    let checked = check_data(&cluster, 0).await;
    assert!(checked.stderr.contains("mounted?"), "{checked:?}");
    fs::remove_file(&payloads).unwrap();
    symlink(volume.path(), &payloads).unwrap();
    cluster.spawn(0);
    let queue = queue(&cluster).await;
    put(&queue, 0..20).await;
    checkpoint(&cluster, [0]).await;
    work(&queue, 0..5).await;
    put(&queue, 20..25).await;

    cluster.kill(0);
    cluster.spawn_with(0, &["--force-new-cluster"]);
    ready(cluster.ports(0).0).await;
    assert!(has_volume(&cluster) && cluster.log(0).contains("stay in place"));
    save(&cluster, "").await;
    drain(&cluster, 5..25).await;

    cluster.kill(0);
    for directory in [&*data_dir, volume.path()] {
        fs::remove_dir_all(directory).unwrap();
        fs::create_dir(directory).unwrap();
    }
    symlink(volume.path(), &payloads).unwrap();
    let founders = cluster.initial_cluster();
    let line = format!("snapshot restore saved --name n0 --initial-cluster {founders}");
    let restored = cluster.own_directory().run(&line).await;
    assert_eq!(restored.code, 0, "{restored:?}");
    assert!(has_volume(&cluster));
    cluster.spawn(0);
    drain(&cluster, 5..25).await;
}
