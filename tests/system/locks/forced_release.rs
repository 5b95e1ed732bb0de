//! Tests that a holder's successor waits for it after `unlock --force`.

use std::{fs, time::Duration};

use conclave_client::Error;
use conclave_harness::{Cluster, Process};
use conclave_testkit::eventually;
use tokio::time::timeout;

use crate::support::{
    cli::{fails, ok, run},
    client::{LONG, named},
};

/// Well below the 30 seconds after which the lock is freed anyway.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(20);

/// Its command runs until a SIGTERM, and then until the file `go` exists, or until its SIGKILL.
fn holder(cluster: &Cluster, line: &str) -> Process {
    let script =
        "trap 'until [ -e go ]; do sleep 0.05; done; exit' TERM; echo ready; sleep 600 & wait";
    let words = line
        .split(' ')
        .chain(["--ttl", "10m", "--", "sh", "-c", script]);
    let mut command = cluster.conclave(words);
    Process::start(
        cluster.directory(),
        command.current_dir(cluster.directory()),
    )
}

#[tokio::test]
async fn a_successor_waits_until_the_former_command_has_exited() {
    for (line, name) in [
        ("lock db", "db"),
        ("elect db me", "db"),
        ("slots db me --count 1", "db/0"),
    ] {
        let cluster = Cluster::ready("forced-command", 1).await;
        let holder = holder(&cluster, line);
        holder.printed("ready").await;
        let client = cluster.client();
        let lock = client.lock_info(name).await.unwrap().unwrap();
        let token = lock.holder.unwrap().token;
        let unlocked = run(&cluster, &format!("unlock {name} --force --reason test")).await;
        assert!(
            unlocked.stderr.contains("waits until"),
            "{line}: {unlocked:?}"
        );
        fs::write(cluster.directory().join("go"), "").unwrap();
        let is_free = eventually("the end of the wait", || async {
            let lock = client.lock_info(name).await.unwrap();
            lock.and_then(|it| it.holder)
                .is_none_or(|it| it.token != token)
                .then_some(())
        });
        timeout(CONFIRMED_WITHIN, is_free).await.expect(line);
    }
}

#[tokio::test]
async fn the_name_of_the_holder_cannot_control_the_terminal() {
    let cluster = Cluster::ready("forced-escapes", 1).await;
    let options = named("a\x1b[2Jb\nconclave: c");
    let session = cluster.client().session(options).await.unwrap();
    let _held = session.lock("db").await.unwrap();
    let unlocked = run(&cluster, "unlock db --force --reason test").await;
    assert_eq!(unlocked.stdout.lines().count(), 1, "{unlocked:?}");
    let printed = unlocked.stdout + &unlocked.stderr;
    assert!(printed.contains("[2Jb") && !printed.contains('\x1b'));
}

#[tokio::test]
async fn a_holder_that_does_not_stop_blocks_the_lock_until_skip_delay() {
    let cluster = Cluster::ready("forced-hung", 1).await;
    let session = cluster.session(&cluster.client(), LONG).await;
    let _hung = session.lock("db").await.unwrap();
    ok(&cluster, "unlock db --force --reason test").await;
    fails(&cluster, "lock db --try -- true", 73, "db").await;
    ok(&cluster, "unlock db --force --reason test --skip-delay").await;
    ok(&cluster, "lock db --try -- true").await;
}

#[tokio::test]
async fn a_release_frees_the_lock_and_still_reports_the_loss() {
    let cluster = Cluster::ready("forced-release", 1).await;
    let session = cluster.session(&cluster.client(), LONG).await;
    let lock = session.lock("lock").await.unwrap();
    let leadership = session.campaign("lead").await.unwrap();
    for name in ["lock", "lead"] {
        ok(&cluster, &format!("unlock {name} --force --reason test")).await;
    }
    tokio::join!(lock.lost(), leadership.lost());
    assert!(matches!(
        lock.lock("more").await,
        Err(Error::LockLost { .. })
    ));
    for released in [lock.release().await, leadership.resign().await] {
        assert!(
            matches!(released, Err(Error::NotHolder { .. })),
            "{released:?}"
        );
    }
    ok(&cluster, "lock lock --with lead --try -- true").await;
}
