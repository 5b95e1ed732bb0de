//! Follows `docs/operating/upgrades.md`, with both of its rollbacks.

use std::{fs, os::unix::fs::symlink, path::Path};

use conclave_client::Put;
use conclave_harness::releases::{APPLY_VERSION, LAST_APPLY_VERSION, LAST_RELEASE, released};
use conclave_testkit::eventually;

use super::Machines;

const CURRENT: &str = env!("CARGO_BIN_EXE_conclave");

impl Machines {
    async fn write(&self, key: &'static str) {
        let kv = self.client_as("").kv();
        eventually(key, || async { kv.put(Put::new(key, "")).await.ok() }).await;
    }

    async fn key_names(&self) -> Vec<String> {
        let name = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
        self.keys().await.iter().map(|it| name(&it.key)).collect()
    }

    /// Waits until all three members have this apply version in force.
    async fn reach(&self, version: u32) {
        let client = self.client_as("");
        eventually(&format!("apply version {version}"), || async {
            let servers = client.status().await.into_iter().take(3);
            let mut versions = servers.map(|it| it.status.map(|it| it.apply_version));
            versions.all(|it| it.ok() == Some(version)).then_some(())
        })
        .await;
    }
}

async fn upgrade_and_roll_back(old: &Path, old_version: u32) {
    let Some(mut machines) = Machines::new() else {
        return;
    };
    for (name, program) in [("old", old), ("new", Path::new(CURRENT))] {
        let directory = machines.directory.path().join(name);
        fs::create_dir(&directory).unwrap();
        symlink(program, directory.join("conclave")).unwrap();
    }
    let install = "all$ install -D old/conclave /usr/bin/conclave";
    machines.run(install).await;
    let mut machines = machines.with_three().await;

    machines.follow_on("Upgrades", &["a", "b"]).await;
    machines.write("1 halfway").await;
    machines
        .follow_on("Roll back before the switch", &["a", "b"])
        .await;
    machines.write("2 rolled back").await;

    machines.follow("Upgrades").await;
    machines.reach(old_version).await;
    machines.write("3 held").await;
    machines.follow("Finish an upgrade").await;
    machines.reach(APPLY_VERSION).await;
    machines.write("4 switched").await;
    let mut keys = vec!["1 halfway", "2 rolled back", "3 held", "4 switched", "k"];
    assert_eq!(machines.key_names().await, keys);

    machines.follow("Roll back after the switch").await;
    keys.retain(|key| *key != "4 switched");
    assert_eq!(machines.key_names().await, keys);
    machines.write("5 restored").await;
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn the_commands_for_an_upgrade_and_its_rollbacks_work() {
    upgrade_and_roll_back(Path::new(CURRENT), APPLY_VERSION).await;
}

#[tokio::test]
#[ignore = ".ci/run upgrades"]
async fn an_upgrade_from_the_last_release_is_rolled_back_halfway_and_from_a_backup() {
    upgrade_and_roll_back(&released(LAST_RELEASE), LAST_APPLY_VERSION).await;
}
