//! Runs one command for each owned slot.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    ffi::OsString,
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use conclave_client::{Client, SessionOptions, Slot};
use rustix::process::Signal;
use tokio::{
    runtime::{Builder, Handle},
    sync::watch,
    time::sleep,
};

use super::{SlotsArgs, warnings};
use crate::{
    child::{
        group::Group,
        held::Held,
        supervise::{Outcome, Running, is_renewed, kill_when_due, may_resume, warn_of_short},
        suspension::suspend_all,
    },
    common::{
        connect::{connect, signals_after_prompt},
        failure::Failure,
        global::Global,
        output,
        process::{Signals, allow_descriptors, is_termination},
    },
};

/// Two pipes to the watchdog, and a handle for each of the two processes.
const DESCRIPTORS_PER_SLOT: u64 = 4;

/// The commands of this instance.
struct Commands {
    args: Vec<OsString>,
    /// The runtime of the client's thread.
    background: Handle,
    running: Mutex<BTreeMap<u32, (Group, Held)>>,
    /// What to exit with, once there is a reason to stop.
    exit: watch::Sender<Option<Result<u8, Failure>>>,
}

pub(super) async fn run(
    name: &str,
    value: String,
    count: u32,
    args: &SlotsArgs,
    global: &Global,
) -> Result<u8, Failure> {
    let mut signals = signals_after_prompt(global)?;
    signals.listen_for(Signal::TSTP)?;
    warn_of_short(args.ttl);
    warnings::report();
    allow_descriptors(u64::from(count) * DESCRIPTORS_PER_SLOT);
    let (client, background) = connect_in_background(global)?;
    let commands = Arc::new(Commands {
        args: args.command.clone(),
        background,
        running: Mutex::default(),
        exit: watch::Sender::new(None),
    });
    let options = SessionOptions {
        ttl: args.ttl,
        ..SessionOptions::default()
    };
    // The supervisor limits the time after a loss. Dropping it would kill without SIGTERM.
    let slots = client.slots(name, count).grace(Duration::MAX);
    let slots = slots.session_options(options);
    let mut exit = commands.exit.subscribe();
    let shared = Arc::clone(&commands);
    let stop = async { drop(exit.wait_for(Option::is_some).await) };
    tokio::select! {
        served = slots.serve_until(value, stop, move |slot| Arc::clone(&shared).serve(slot)) => served?,
        never = commands.handle(signals) => match never {},
        never = report_outages(&client, name) => match never {},
    }
    commands.exit.send_replace(None).unwrap_or(Ok(0))
}

/// Starting and stopping hundreds of commands keeps this thread busy, so renewals get their own.
fn connect_in_background(global: &Global) -> Result<(Client, Handle), Failure> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new().spawn(move || runtime.block_on(pending::<()>()))?;
    let client = {
        let _within = handle.enter();
        connect(global)?
    };
    Ok((client, handle))
}

async fn report_outages(client: &Client, name: &str) -> Infallible {
    let mut is_reported = false;
    loop {
        sleep(Duration::from_secs(1)).await;
        // A failure is remembered until the next call, even if another server is available.
        let is_down = client.last_failure().is_some()
            && client.leader(name).await.is_err_and(|it| it.is_retryable());
        if !is_down {
            is_reported = false;
        } else if !is_reported && let Some(cause) = client.last_failure() {
            output::report_line(&format!("waiting for the cluster: {cause}"));
            is_reported = true;
        }
    }
}

impl Commands {
    /// A command that cannot be started stops this instance, so that others get its slots.
    async fn serve(self: Arc<Self>, slot: Slot) -> Result<(), Infallible> {
        let mut outcome = self.supervise(&slot).await;
        // Giving up its slots after an outage that the session has survived would bench the instance.
        while matches!(outcome, Ok(Outcome::Unrenewed))
            && is_renewed(&Held::Slot(slot.clone())).await
        {
            outcome = self.supervise(&slot).await;
        }
        match outcome {
            Ok(Outcome::Exited(code)) if !slot.is_stepping_down() => {
                let name = slot.name();
                output::report_line(&format!(
                    "slot `{name}`: the command exited with code {code}; giving up the slot"
                ));
            }
            Ok(_) => {}
            Err(failure) => drop(self.exit.send_replace(Some(Err(failure)))),
        }
        Ok(())
    }

    async fn supervise(&self, slot: &Slot) -> Result<Outcome, Failure> {
        let held = || Held::Slot(slot.clone());
        let running = Running::start(&held(), &self.args).await?;
        let group = running.group();
        self.running().insert(slot.index(), (group, held()));
        let backstop = self.background.spawn(kill_when_due(held(), group));
        let outcome = running.supervise(&held()).await;
        self.running().remove(&slot.index());
        backstop.abort();
        backstop.await.ok();
        Ok(outcome?)
    }

    async fn handle(&self, mut signals: Signals) -> Infallible {
        loop {
            let signal = signals.next().await;
            let is_stopping = self.exit.borrow().is_some();
            match signal {
                Signal::TSTP => self.suspend(),
                signal if !is_termination(signal) => self.signal(signal),
                _ if is_stopping => self.signal(Signal::KILL),
                _ => drop(self.exit.send_replace(Some(Ok(0)))),
            }
        }
    }

    fn signal(&self, signal: Signal) {
        for (group, _) in self.running().values() {
            group.signal(signal);
        }
    }

    fn suspend(&self) {
        let running = self.running();
        let commands = running.values();
        let commands = commands.map(|(group, held)| (*group, move || may_resume(held)));
        suspend_all(&Vec::from_iter(commands));
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<u32, (Group, Held)>> {
        self.running.lock().expect("the mutex is not poisoned")
    }
}
