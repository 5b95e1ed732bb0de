//! Tests `conclave lock` as scripts use it: mutual exclusion, environment, signals and exit codes.

use std::{
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt as _, fs::PermissionsExt as _, process::CommandExt as _},
    process::Command,
};

use conclave_harness::{Cluster, Directory, Process, conclave};
use conclave_testkit::{eventually, free_ports, lacks, running, runs};
use rustix::process::{Pid, Signal, kill_process};

/// The head of a shell loop that outlasts any test but ends eventually. It counts without a
/// subprocess, which a signal to the group could kill.
const LONG: &str = "i=0; while [ $((i += 1)) -le 3000 ];";

/// Returns a script that logs its start and end, and runs until `enough` is called.
fn job(cluster: &Cluster, name: &str) -> String {
    let directory = cluster.directory().display();
    format!(
        "cd {directory}; echo {name} begins >> order; \
         {LONG} do [ -e {name}.enough ] && break; sleep 0.02; done; echo {name} ends >> order"
    )
}

fn enough(cluster: &Cluster, name: &str) {
    fs::write(cluster.directory().join(format!("{name}.enough")), "").unwrap();
}

fn order(cluster: &Cluster) -> Vec<String> {
    let order = fs::read_to_string(cluster.directory().join("order")).unwrap_or_default();
    order.lines().map(str::to_owned).collect()
}

async fn begins(cluster: &Cluster, name: &str) {
    let line = format!("{name} begins");
    eventually(&line, || async {
        order(cluster).contains(&line).then_some(())
    })
    .await;
}

#[tokio::test]
async fn commands_under_one_lock_never_overlap_while_the_leader_is_killed() {
    let mut cluster = Cluster::start("lock-leader", 3);
    let leader = cluster.leader().await;
    let first = cluster.begin(["lock", "deploy", "--", "sh", "-c", &job(&cluster, "first")]);
    begins(&cluster, "first").await;
    let second = cluster.begin(["lock", "deploy", "--", "sh", "-c", &job(&cluster, "second")]);
    cluster.waiters("deploy", 1).await;
    let before = cluster.lock("deploy").await;

    cluster.kill(leader);
    assert_ne!(cluster.leader().await, leader);
    // The remaining servers still grant and release locks.
    let other = cluster.run(["lock", "other", "--", "true"]).await;
    assert_eq!(other.code, 0, "{other:?}");
    let after = cluster.lock("deploy").await;
    for who in ["holder", "waiters"] {
        let who = |lock: &serde_json::Value| match &lock[who] {
            serde_json::Value::Array(waiters) => waiters[0]["key"].clone(),
            holder => holder["key"].clone(),
        };
        assert_eq!(who(&before), who(&after));
    }
    assert_eq!(before["holder"]["token"], after["holder"]["token"]);
    assert_eq!(order(&cluster), ["first begins"]);

    enough(&cluster, "first");
    begins(&cluster, "second").await;
    enough(&cluster, "second");
    assert_eq!(first.ended().await.code, 0);
    assert_eq!(second.ended().await.code, 0);
    let expected = ["first begins", "first ends", "second begins", "second ends"];
    assert_eq!(order(&cluster), expected);
}

#[tokio::test]
async fn killing_the_holder_kills_its_command_and_the_next_waits_for_the_ttl() {
    let cluster = Cluster::ready("lock-kill", 1).await;
    // The command and its child ignore SIGTERM, SIGINT and SIGHUP.
    let script = format!(
        "cd {}; trap '' TERM INT HUP; echo $$ > pids; echo \"$CONCLAVE_SESSION\" > session; \
         {LONG} do echo work >> order; sleep 0.02; done & echo $! >> pids; wait",
        cluster.directory().display()
    );
    let holder = cluster.begin(["lock", "deploy", "--ttl", "3s", "--", "sh", "-c", &script]);
    eventually("work", || async {
        order(&cluster).contains(&"work".to_owned()).then_some(())
    })
    .await;
    // The next holder records the sessions that exist when it gets the lock.
    let script = format!(
        "cd {}; echo next >> order; conclave sessions -o json > seen",
        cluster.directory().display()
    );
    let next = cluster.begin(["lock", "deploy", "--", "sh", "-c", &script]);
    cluster.waiters("deploy", 1).await;

    holder.signal(Signal::KILL);
    let pids = fs::read_to_string(cluster.directory().join("pids")).unwrap();
    let pids: Vec<u32> = pids.lines().map(|pid| pid.parse().unwrap()).collect();
    assert_eq!(pids.len(), 2);
    eventually("the end of the command and its child", || async {
        pids.iter().all(|pid| !runs(*pid)).then_some(())
    })
    .await;
    assert_eq!(holder.ended().await.code, 137);
    // The holder is dead, but keeps the lock until its TTL expires.
    let lock = cluster.lock("deploy").await;
    let session = fs::read_to_string(cluster.directory().join("session")).unwrap();
    assert_eq!(lock["holder"]["session_id"], session.trim());
    assert_eq!(lock["waiters_total"], 1);

    assert_eq!(next.ended().await.code, 0);
    let order = order(&cluster);
    let admitted = order.iter().filter(|line| *line == "next").count();
    assert_eq!(admitted, 1, "once");
    assert_eq!(order.last().unwrap(), "next", "after the last of the work");
    let seen = fs::read_to_string(cluster.directory().join("seen")).unwrap();
    assert!(seen.contains("\"sessions\""), "{seen}");
    assert!(!seen.contains(session.trim()), "let in before its end");
}

#[tokio::test]
async fn the_command_gets_its_lock_in_environment_variables() {
    let cluster = Cluster::ready("lock-env", 1).await;
    let script = "echo \"$CONCLAVE_LOCK_NAME,$CONCLAVE_LOCK_KEY,$CONCLAVE_LOCK_TOKEN,\
                  $CONCLAVE_SESSION\"; conclave locks \"$CONCLAVE_LOCK_NAME\" -o json";
    let ended = cluster.run(["lock", "a b", "--", "sh", "-c", script]).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let (environment, listed) = ended.stdout.split_once('\n').unwrap();
    let listed: serde_json::Value = serde_json::from_str(listed).unwrap();
    let holder = &listed["locks"][0]["holder"];
    let expected = format!(
        "a b,{},{},{}",
        holder["key"].as_str().unwrap(),
        holder["token"],
        holder["session_id"].as_str().unwrap(),
    );
    assert_eq!(environment, expected);
    assert!(environment.starts_with("a b,a b/"), "{environment}");
    assert_eq!(cluster.lock("a b").await, serde_json::Value::Null, "free");
}

#[tokio::test]
async fn lock_returns_the_exit_code_of_its_command_as_a_shell_does() {
    let cluster = Cluster::ready("lock-codes", 1).await;
    let plain = cluster.directory().join("plain");
    fs::write(&plain, "not for running").unwrap();
    fs::set_permissions(&plain, fs::Permissions::from_mode(0o644)).unwrap();
    let plain = plain.to_str().unwrap();
    let cases: [(&[&str], i32); 7] = [
        (&["true"], 0),
        (&["sh", "-c", "exit 7"], 7),
        (&["sh", "-c", "kill -TERM $$"], 143),
        (&["sh", "-c", "kill -KILL $$"], 137),
        (&["sh", "-c", "exit 73"], 73),
        (&[plain], 126),
        (&["./no-such-command"], 127),
    ];
    for (words, code) in cases {
        let line = ["lock", "codes", "--"].iter().chain(words);
        let ended = cluster.run(line).await;
        assert_eq!(ended.code, code, "{words:?} {ended:?}");
        if [126, 127].contains(&code) {
            assert!(ended.error_message().contains(words[0]), "{ended:?}");
        }
    }
    let ended = cluster.run(["lock", "codes", "--try", "--", "true"]).await;
    assert_eq!(ended.code, 0, "nobody holds it after all that");
}

#[tokio::test]
async fn a_held_lock_fails_with_try_and_times_out_with_wait() {
    let cluster = Cluster::ready("lock-held", 1).await;
    let holder = cluster.begin(["lock", "held"]);
    holder.printed("token").await;
    let marker = cluster.directory().join("ran");
    let marker = marker.to_str().unwrap();
    let ended = cluster.run(["lock", "held", "--try", "--", "touch", marker]);
    assert_eq!(ended.await.code, 73);
    let wait = ["lock", "held", "--wait", "300ms", "--", "touch", marker];
    let ended = cluster.run(wait).await;
    assert_eq!(ended.code, 124);
    assert!(ended.error_message().contains("`held`"));
    assert!(!fs::exists(marker).unwrap(), "the command ran");
    cluster.waiters("held", 0).await;
}

#[tokio::test]
async fn without_a_command_the_lock_is_held_until_a_signal() {
    let cluster = Cluster::ready("lock-hold", 1).await;
    for signal in [Signal::TERM, Signal::INT] {
        let holder = cluster.begin(["lock", "hold"]);
        holder.printed("token").await;
        let lock = cluster.lock("hold").await;
        let expected = format!(
            "key    {}\ntoken  {}\n",
            lock["holder"]["key"].as_str().unwrap(),
            lock["holder"]["token"]
        );
        assert_eq!(holder.stdout(), expected);
        holder.signal(signal);
        assert_eq!(holder.ended().await.code, 0);
        assert_eq!(cluster.lock("hold").await, serde_json::Value::Null);
    }
    let holder = cluster.begin(["lock", "hold", "-o", "json"]);
    holder.printed("}").await;
    let printed: serde_json::Value = serde_json::from_str(&holder.stdout()).unwrap();
    let lock = cluster.lock("hold").await;
    for field in ["key", "token", "session_id"] {
        assert_eq!(printed[field], lock["holder"][field]);
    }
}

#[tokio::test]
async fn a_forced_unlock_ends_the_holders_command_and_reports_the_reason() {
    let cluster = Cluster::ready("lock-force", 1).await;
    let script = format!(
        "cd {}; trap 'echo told; exit 0' TERM; echo $CONCLAVE_LOCK_TOKEN; \
         {LONG} do sleep 0.02; done",
        cluster.directory().display()
    );
    let holder = cluster.begin(["lock", "deploy", "--", "sh", "-c", &script]);
    holder.printed("\n").await;
    let next = cluster.begin(["lock", "deploy"]);
    cluster.waiters("deploy", 1).await;
    let token = holder.stdout().trim().to_owned();

    let reason = "the host is being replaced";
    let forced = ["unlock", "deploy", "--force", "--reason", reason, "-o"];
    let forced = cluster.run(forced.iter().chain(&["json"])).await.json();
    assert_eq!(forced["released"]["token"].to_string(), token);
    let ended = holder.ended().await;
    assert_eq!(ended.code, 75);
    assert!(ended.stderr.contains(reason), "{ended:?}");
    assert!(ended.stdout.contains("told"), "{ended:?}");
    next.printed("token").await;

    let unknown = cluster.run(["unlock", "unknown", "--force", "--reason", "x"]);
    let unknown = unknown.await;
    assert_eq!(unknown.code, 1);
    assert_eq!(unknown.error_message(), "`unknown` is not held");
}

#[tokio::test]
async fn the_command_is_killed_before_the_lock_expires_when_the_cluster_is_down() {
    let mut cluster = Cluster::ready("lock-lost", 1).await;
    let script = format!("trap '' TERM; echo $$; {LONG} do sleep 0.02; done");
    let holder = cluster.begin(["lock", "x", "--ttl", "2s", "--", "sh", "-c", &script]);
    holder.printed("\n").await;
    let pid = holder.stdout().trim().parse().unwrap();
    cluster.kill(0);
    let ended = holder.ended().await;
    assert_eq!(ended.code, 75, "{ended:?}");
    assert!(!runs(pid), "SIGTERM was ignored, SIGKILL came");
}

/// Simulates a sleeping laptop or a paused machine, where nothing can stop the command in time.
#[tokio::test]
async fn a_holder_resumed_after_its_lock_expired_kills_its_command() {
    let cluster = Cluster::ready("lock-suspended", 1).await;
    let script = format!("trap '' TERM; echo $$; {LONG} do sleep 0.02; done");
    let holder = cluster.begin(["lock", "x", "--ttl", "3s", "--", "sh", "-c", &script]);
    holder.printed("\n").await;
    let pid = holder.stdout().trim().parse().unwrap();
    let next = cluster.begin(["lock", "x"]);
    cluster.waiters("x", 1).await;
    holder.signal(Signal::STOP);
    next.printed("token").await;
    assert!(runs(pid), "only the token tells the two apart");
    holder.signal(Signal::CONT);
    let ended = holder.ended().await;
    assert_eq!(ended.code, 75, "{ended:?}");
    assert!(ended.error_message().contains("lost"), "{ended:?}");
    assert!(!runs(pid), "SIGTERM was ignored, SIGKILL came");
    // It did not release the new holder's lock.
    let holds = cluster.lock("x").await["holder"]["token"].to_string();
    assert!(next.stdout().contains(&holds), "{holds} {}", next.stdout());
}

#[tokio::test]
async fn signals_are_forwarded_to_the_command() {
    let cluster = Cluster::ready("lock-signals", 1).await;
    let script = format!(
        "trap 'echo user' USR1; trap 'echo hangup' HUP; \
         trap 'echo interrupted; exit 9' INT; echo ready; {LONG} do sleep 0.02; done"
    );
    let holder = cluster.begin(["lock", "x", "--", "sh", "-c", &script]);
    holder.printed("ready").await;
    holder.signal(Signal::USR1);
    holder.printed("user").await;
    holder.signal(Signal::HUP);
    holder.printed("hangup").await;
    holder.signal(Signal::INT);
    let ended = holder.ended().await;
    assert_eq!(ended.code, 9);
    assert_eq!(ended.stdout, "ready\nuser\nhangup\ninterrupted\n");

    // A command without a handler dies of the signal, and the exit code shows it.
    let script = "echo ready; exec sleep 60";
    let holder = cluster.begin(["lock", "x", "--", "sh", "-c", script]);
    holder.printed("ready").await;
    holder.signal(Signal::INT);
    assert_eq!(holder.ended().await.code, 130);
    assert_eq!(cluster.lock("x").await, serde_json::Value::Null);
}

/// Returns a script that writes its PID, reports signals, and runs until `enough` is called.
fn worker(cluster: &Cluster, name: &str) -> String {
    let directory = cluster.directory().display();
    format!(
        "sh -c 'cd {directory}; trap \"echo told\" TERM INT HUP; echo $$ > {name}.pid; \
         {LONG} do [ -e {name}.enough ] && break; sleep 0.02; done; echo worked'"
    )
}

/// Waits for the worker to start and returns its PID.
async fn worker_id(cluster: &Cluster, name: &str) -> u32 {
    let path = cluster.directory().join(format!("{name}.pid"));
    eventually("the worker", || async {
        fs::read_to_string(&path).ok()?.trim().parse().ok()
    })
    .await
}

async fn ends(process: u32) {
    eventually("the end of a process", || async {
        (!runs(process)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_lock_is_held_until_all_processes_of_the_command_have_ended() {
    let cluster = Cluster::ready("lock-group", 1).await;
    for (signal, code) in [(Signal::TERM, 143), (Signal::HUP, 129)] {
        let name = &code.to_string();
        // The signal kills the shell, but not its child.
        let script = format!("{}; echo never", worker(&cluster, name));
        let holder = cluster.begin(["lock", "x", "--", "sh", "-c", &script]);
        let worker = worker_id(&cluster, name).await;
        holder.signal(signal);
        eventually("the log message", || async {
            let stderr = holder.stderr();
            let reported = stderr.contains("the lock `x` is held until");
            (reported && stderr.contains(&format!("{worker} (sh)"))).then_some(())
        })
        .await;
        let next = cluster.run(["lock", "x", "--try", "--", "true"]).await;
        assert_eq!(next.code, 73, "{next:?}");
        enough(&cluster, name);
        let ended = holder.ended().await;
        assert_eq!(ended.code, code, "{ended:?}");
        assert_eq!(ended.stdout, "told\nworked\n");
        assert_eq!(cluster.lock("x").await, serde_json::Value::Null);
    }
}

#[tokio::test]
async fn background_processes_keep_the_lock_and_receive_signals() {
    let cluster = Cluster::ready("lock-left", 1).await;
    let script = format!("{} & exit 7", worker(&cluster, "left"));
    let holder = cluster.begin(["lock", "x", "--", "sh", "-c", &script]);
    worker_id(&cluster, "left").await;
    eventually("the log message", || async {
        holder.stderr().contains("is held until").then_some(())
    })
    .await;
    holder.signal(Signal::TERM);
    holder.printed("told").await;
    enough(&cluster, "left");
    assert_eq!(holder.ended().await.code, 7, "that of the command");
}

#[tokio::test]
async fn a_daemon_keeps_the_lock_even_if_its_parents_exit_at_once() {
    if lacks("perl") {
        return;
    }
    let cluster = Cluster::ready("lock-daemon", 1).await;
    let daemon = "exit if fork; exit if fork; select(undef, undef, undef, 0.2); print 'worked'";
    for run in 0..20 {
        let name = run.to_string();
        let ended = cluster
            .run(["lock", &name, "--", "perl", "-e", daemon])
            .await;
        assert_eq!((ended.code, &ended.stdout[..]), (0, "worked"), "{ended:?}");
    }
}

#[tokio::test]
async fn background_processes_are_killed_when_the_lock_is_lost() {
    let mut cluster = Cluster::ready("lock-left-lost", 1).await;
    let script = format!("{} & true", worker(&cluster, "killed"));
    let holder = cluster.begin(["lock", "x", "--", "sh", "-c", &script]);
    let worker_of_killed = worker_id(&cluster, "killed").await;
    holder.signal(Signal::KILL);
    ends(worker_of_killed).await;

    let script = format!("{} & true", worker(&cluster, "lost"));
    let holder = cluster.begin(["lock", "y", "--ttl", "2s", "--", "sh", "-c", &script]);
    let worker_of_lost = worker_id(&cluster, "lost").await;
    cluster.kill(0);
    let ended = holder.ended().await;
    assert_eq!(ended.code, 75, "{ended:?}");
    assert!(!runs(worker_of_lost), "SIGTERM did not end it, SIGKILL did");
}

/// `timeout` creates its own process group.
#[tokio::test]
async fn a_command_in_another_process_group_is_signalled_and_killed_too() {
    let mut cluster = Cluster::ready("lock-moved", 1).await;
    let begin = |name: &str| {
        let script = format!("timeout 60 {}", worker(&cluster, name));
        cluster.begin(["lock", name, "--ttl", "2s", "--", "sh", "-c", &script])
    };
    let holder = begin("told");
    worker_id(&cluster, "told").await;
    holder.signal(Signal::TERM);
    holder.printed("told").await;
    enough(&cluster, "told");
    holder.ended().await;

    let holder = begin("killed");
    let worker_of_killed = worker_id(&cluster, "killed").await;
    holder.signal(Signal::KILL);
    ends(worker_of_killed).await;

    let holder = begin("lost");
    let worker_of_lost = worker_id(&cluster, "lost").await;
    cluster.kill(0);
    assert_eq!(holder.ended().await.code, 75);
    assert!(!runs(worker_of_lost));
}

#[tokio::test]
async fn zombies_and_processes_of_another_unix_session_do_not_keep_the_lock() {
    let cluster = Cluster::ready("lock-zombie", 1).await;
    // The second `sleep` leaves the Unix session and never reaps its child, the first one.
    let daemon = cluster.directory().join("daemon");
    let script = format!(
        "sh -c 'sleep 0.1 & exec setsid sleep 60' & echo $! > {}",
        daemon.display()
    );
    let ended = cluster.run(["lock", "x", "--", "sh", "-c", &script]).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let daemon: i32 = fs::read_to_string(daemon).unwrap().trim().parse().unwrap();
    kill_process(Pid::from_raw(daemon).unwrap(), Signal::KILL).unwrap();
}

/// Returns the PID of the holder of `x`, taken from its session name (`host/pid`).
async fn holder_id(cluster: &Cluster) -> u32 {
    let session = cluster.lock("x").await["holder"]["session_name"].clone();
    let (_, process) = session.as_str().unwrap().rsplit_once('/').unwrap();
    process.parse().unwrap()
}

/// `killall -9 conclave` must not leave the command behind.
#[tokio::test]
async fn the_watchdog_process_does_not_have_conclave_in_its_name() {
    let cluster = Cluster::ready("lock-name", 1).await;
    let holder = cluster.begin(["lock", "x", "--", "sh", "-c", "echo ready; exec sleep 60"]);
    holder.printed("ready").await;
    let parent = format!("\nPPid:\t{}\n", holder_id(&cluster).await);
    let shown = |id: u32, file: &str| fs::read_to_string(format!("/proc/{id}/{file}"));
    let mut watchdogs = running("watchdog");
    watchdogs.retain(|id| shown(*id, "status").is_ok_and(|status| status.contains(&parent)));
    assert_eq!(watchdogs.len(), 1);
    for file in ["comm", "cmdline"] {
        let name = shown(watchdogs[0], file).unwrap();
        assert!(!name.contains("conclave"), "{name}");
    }
}

fn is_stopped(process: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    status.contains("\nState:\tT")
}

#[tokio::test]
async fn lock_reports_that_its_command_is_suspended() {
    let cluster = Cluster::ready("lock-stopped", 1).await;
    let script = "echo $$; kill -STOP $$; exit 3";
    let holder = cluster.begin(["lock", "x", "--", "sh", "-c", script]);
    eventually("the log message", || async {
        let reported = holder.stderr().contains("the command is suspended");
        reported.then_some(())
    })
    .await;
    let command = holder.stdout().trim().parse().unwrap();
    kill_process(Pid::from_raw(command).unwrap(), Signal::CONT).unwrap();
    assert_eq!(holder.ended().await.code, 3);
}

/// A shell puts each job in its own process group, which Ctrl-Z stops.
#[tokio::test]
async fn a_suspended_shell_job_continues_only_if_it_still_holds_the_lock() {
    let cluster = Cluster::ready("lock-job", 1).await;
    let job = |name: &str, ttl: &str| {
        let script = worker(&cluster, name);
        let mut command = cluster.conclave(["lock", "x", "--ttl", ttl, "--", "sh", "-c", &script]);
        Process::start(cluster.directory(), command.process_group(0))
    };
    // `conclave lock` stops itself once its command has stopped.
    let stop = async |job: &Process| {
        let holder = holder_id(&cluster).await;
        job.signal(Signal::TSTP);
        eventually("a stop", || async { is_stopped(holder).then_some(()) }).await;
    };
    let first = job("kept", "1m");
    worker_id(&cluster, "kept").await;
    stop(&first).await;
    first.signal(Signal::CONT);
    enough(&cluster, "kept");
    let ended = first.ended().await;
    assert_eq!((ended.code, &ended.stdout[..]), (0, "worked\n"));

    let second = job("lost", "4s");
    let worker = worker_id(&cluster, "lost").await;
    stop(&second).await;
    enough(&cluster, "lost");
    let next = cluster.run(["lock", "x", "--", "true"]).await;
    assert_eq!(next.code, 0, "{next:?}");
    assert!(runs(worker), "it is stopped, and has not ended");
    second.signal(Signal::CONT);
    let ended = second.ended().await;
    assert_eq!((ended.code, &ended.stdout[..]), (75, ""), "{ended:?}");
    assert!(!runs(worker));
}

/// `nohup` and a shell's background jobs start with signals ignored.
#[tokio::test]
async fn signals_ignored_at_the_start_stay_ignored() {
    let cluster = Cluster::ready("lock-nohup", 1).await;
    let nohup = |line: &str| {
        let script = format!("trap '' HUP INT; exec conclave {line}");
        let shell = conclave();
        let path = shell.get_envs().find(|(name, _)| *name == "PATH");
        let path = path.and_then(|(_, path)| path).unwrap().to_owned();
        let mut command = Command::new("sh");
        command
            .args(["-c", &script])
            .env("PATH", path)
            .env("CONCLAVE_ENDPOINTS", cluster.endpoints().join(","));
        Process::start(cluster.directory(), &mut command)
    };
    let script = format!("trap \"echo user\" USR1; echo ready; {LONG} do sleep 0.02; done");
    for line in [
        format!("lock x -- sh -c '{script}'"),
        format!("elect x me -- sh -c '{script}'"),
        format!("watch k --rev 1 -- sh -c '{script}'"),
    ] {
        cluster.run(["kv", "put", "k", "v"]).await;
        let running = nohup(&line);
        running.printed("ready").await;
        running.signal(Signal::HUP);
        running.signal(Signal::INT);
        running.signal(Signal::USR1);
        running.printed("user").await;
        running.signal(Signal::TERM);
        assert_eq!(running.ended().await.code, 143, "{line}");
    }
    let observer = nohup("elect --observe y");
    observer.printed("no leader").await;
    observer.signal(Signal::HUP);
    cluster.run(["elect", "y", "me", "--", "true"]).await;
    observer.printed("me").await;
    observer.signal(Signal::TERM);
    assert_eq!(observer.ended().await.code, 143);
}

#[tokio::test]
async fn an_interrupted_waiter_leaves_the_queue() {
    let cluster = Cluster::ready("lock-leave", 1).await;
    let holder = cluster.begin(["lock", "x"]);
    holder.printed("token").await;
    let waiter = cluster.begin(["lock", "x", "--", "true"]);
    cluster.waiters("x", 1).await;
    waiter.signal(Signal::INT);
    assert_eq!(waiter.ended().await.code, 130);
    cluster.waiters("x", 0).await;
}

#[tokio::test]
async fn wrong_arguments_are_usage_errors() {
    let cluster = Cluster::ready("lock-usage", 1).await;
    let long = "x".repeat(1_025);
    let cases: [&[&OsStr]; 9] = [
        &[],
        &["x".as_ref(), "--ttl".as_ref(), "soon".as_ref()],
        &["x".as_ref(), "--ttl".as_ref(), "499ms".as_ref()],
        &["x".as_ref(), "--ttl".as_ref(), "25h".as_ref()],
        &["x".as_ref(), "--try".as_ref(), "--wait=1s".as_ref()],
        &["x".as_ref(), "true".as_ref()],
        &["".as_ref()],
        &[long.as_ref()],
        &[OsStr::from_bytes(b"\xff\xfe")],
    ];
    for case in cases {
        let line = [&["lock".as_ref()][..], case].concat();
        let ended = cluster.run(line).await;
        assert_eq!(ended.code, 64, "{case:?} {ended:?}");
        assert!(ended.stderr.starts_with("conclave: "), "{ended:?}");
    }
    let longest = &long[1..];
    let ended = cluster.run(["lock", longest, "--", "true"]).await;
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[tokio::test]
async fn an_unreachable_cluster_has_its_own_exit_code() {
    let directory = Directory::new("lock-nobody");
    let nobody = free_ports(1)[0].to_string();
    let endpoint = format!("127.0.0.1:{nobody}");
    let commands: [&[&str]; 6] = [
        &["lock", "x", "--", "true"],
        &["unlock", "x", "--force", "--reason", "y"],
        &["locks"],
        &["sessions"],
        &["status"],
        &["bench", "lock", "--clients", "1", "--seconds", "1"],
    ];
    // Run them concurrently, since each retries for a while.
    let running: Vec<Process> = commands
        .iter()
        .map(|command| {
            let mut line = conclave();
            line.args(["--endpoints", &endpoint]).args(*command);
            Process::start(directory.path(), &mut line)
        })
        .collect();
    for (process, command) in running.into_iter().zip(commands) {
        let ended = process.ended().await;
        assert_eq!(ended.code, 69, "{command:?} {ended:?}");
        ended.error_message();
    }
}

/// Kills the holder of lock `a`, waits for its session to expire, and returns the leftover holder.
async fn lost_with_delay(cluster: &Cluster, delay: &str) -> serde_json::Value {
    let holder = cluster.begin(["lock", "a", "--ttl", "1s", "--lock-delay", delay]);
    holder.printed("token").await;
    assert_eq!(cluster.lock("a").await["holder"].get("delay_left_ms"), None);
    holder.signal(Signal::KILL);
    eventually("the delay", || async {
        let left = cluster.lock("a").await["holder"].clone();
        left["delay_left_ms"].is_u64().then_some(left)
    })
    .await
}

#[tokio::test]
async fn a_lost_lock_is_free_again_after_its_lock_delay() {
    let cluster = Cluster::ready("delay", 1).await;
    let left = lost_with_delay(&cluster, "2s").await;
    let held = cluster.run(["lock", "a", "--try", "--", "true"]).await;
    assert_eq!(held.code, 73, "{held:?}");
    let session = left["session_id"].as_str().unwrap();
    assert_eq!(left["key"], format!("a/{session}"));
    assert!(left["delay_left_ms"].as_u64() <= Some(2_001));
    let next = cluster
        .run(["lock", "a", "--", "sh", "-c", "echo $CONCLAVE_LOCK_TOKEN"])
        .await;
    assert!(next.stdout.trim().parse::<u64>().ok() > left["token"].as_u64());
}

#[tokio::test]
async fn a_forced_unlock_ends_a_lock_delay_only_with_skip_delay() {
    let cluster = Cluster::ready("skip", 1).await;
    lost_with_delay(&cluster, "1m").await;
    let table = cluster.run(["locks"]).await.stdout;
    assert!(table.contains("delay "), "{table}");
    let unlock = ["unlock", "a", "--force", "--reason", "it is gone"];
    let rejected = cluster.run(unlock).await;
    assert_eq!(rejected.code, 1);
    assert!(
        rejected.error_message().contains("--skip-delay"),
        "{rejected:?}"
    );
    let freed = cluster
        .run(unlock.into_iter().chain(["--skip-delay"]))
        .await;
    assert_eq!(freed.code, 0, "{freed:?}");
    let next = cluster.run(["lock", "a", "--try", "--", "true"]).await;
    assert_eq!(next.code, 0, "{next:?}");
}

#[tokio::test]
async fn a_plain_key_that_blocks_a_lock_is_named_in_the_error() {
    let cluster = Cluster::ready("lock-stray-key", 1).await;
    assert_eq!(cluster.run(["kv", "put", "deploy/x", "1"]).await.code, 0);
    let rejected = cluster.run(["lock", "deploy", "--try", "--", "true"]).await;
    assert_eq!(rejected.code, 73);
    let hint = "is blocked by the non-lock key `deploy/x`";
    assert!(rejected.stderr.contains(hint), "{}", rejected.stderr);
    let taken = cluster
        .run(["unlock", "deploy", "--force", "--reason", "x"])
        .await;
    assert_eq!(taken.code, 1);
    assert!(taken.stderr.contains(hint), "{}", taken.stderr);
}
