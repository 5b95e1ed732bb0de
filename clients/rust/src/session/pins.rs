//! A session's pins of safe points. All its transactions on a name share one pin in the cluster,
//! which a background task moves up to the oldest of them.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use conclave_proto::v1::{self, PinSafePointRequest, RenewSessionRequest};
use tokio::{sync::watch, time::sleep};

use super::{Core, idempotent::retry};
use crate::{
    error::Error,
    transport::{
        ATTEMPT_TIMEOUT, impl_with_header, multiplexer::named_calls, shutdown::spawn_or_release,
    },
};

named_calls! {
    "SafePoint/Pin": PinSafePointRequest => PinSafePointResponse,
}

impl_with_header! {
    Native, v1: PinSafePointResponse,
}

const MOVE_INTERVAL: Duration = Duration::from_secs(10);

/// The pins of one session, by name.
#[derive(Debug, Default)]
pub(super) struct Pins(Mutex<BTreeMap<String, Arc<SharedPin>>>);

#[derive(Debug, Default)]
struct SharedPin {
    /// The cluster's response to the request that creates the pin.
    created: watch::Sender<Option<Result<(), Error>>>,
    /// How many readers each timestamp has.
    readers: Mutex<BTreeMap<u64, usize>>,
}

/// Keeps a pin from moving past a timestamp, until it is dropped.
#[derive(Debug)]
pub(crate) struct Reader {
    pin: Arc<SharedPin>,
    pub(crate) at: u64,
}

impl Reader {
    /// Returns a reader at a fresh timestamp, which the session's pin of this name covers.
    pub(crate) async fn begin(core: &Arc<Core>, name: &str) -> Result<Reader, Error> {
        let pin = SharedPin::of(core, name);
        pin.created().await?;
        // The pin must not pass the timestamp while that is on its way here.
        let _meanwhile = pin.reader(core.timestamps.highest());
        let at = core.timestamps.one(&core.transport).await?;
        Ok(pin.reader(at))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut readers = locked(&self.pin.readers);
        if let Some(count @ 2..) = readers.remove(&self.at) {
            readers.insert(self.at, count - 1);
        }
    }
}

impl SharedPin {
    /// A task creates the pin, since a caller that gives up could leave one that never moves.
    fn of(core: &Arc<Core>, name: &str) -> Arc<SharedPin> {
        let mut pins = locked(&core.pins.0);
        if let Some(pin) = pins.get(name) {
            return Arc::clone(pin);
        }
        let pin = Arc::clone(pins.entry(name.to_owned()).or_default());
        let task = Arc::clone(&pin).maintain(Arc::clone(core), name.to_owned());
        let created = pin.created.clone();
        let release = move || drop(created.send_replace(Some(Err(Error::RuntimeStopped))));
        spawn_or_release(core.transport.runtime(), task, release);
        pin
    }

    async fn created(&self) -> Result<(), Error> {
        let mut created = self.created.subscribe();
        let response = created.wait_for(Option::is_some).await;
        let response = response.ok().and_then(|it| it.clone());
        response.expect("the sender is in `self`")
    }

    fn reader(self: &Arc<Self>, at: u64) -> Reader {
        *locked(&self.readers).entry(at).or_default() += 1;
        let pin = Arc::clone(self);
        Reader { pin, at }
    }

    /// Creates the pin, and moves it until the session ends.
    async fn maintain(self: Arc<Self>, core: Arc<Core>, name: String) {
        if let Err(error) = send(&core, &name, 0).await {
            // The next transaction tries again.
            locked(&core.pins.0).remove(&name);
            self.created.send_replace(Some(Err(error)));
            return;
        }
        self.created.send_replace(Some(Ok(())));
        tokio::select! {
            biased;
            _ = core.lost() => {}
            never = self.keep_moving(&core, &name) => match never {},
        }
    }

    async fn keep_moving(&self, core: &Core, name: &str) -> Infallible {
        loop {
            sleep(MOVE_INTERVAL).await;
            if let Err(error) = self.move_forward(core, name).await {
                tracing::warn!(%error, safe_point = name, "failed to move the pin");
            }
        }
    }

    async fn move_forward(&self, core: &Core, name: &str) -> Result<(), Error> {
        // In this order, a reader that is missed gets a timestamp above `fresh`.
        let fresh = core.timestamps.one(&core.transport).await?;
        let oldest = locked(&self.readers).keys().next().copied();
        send(core, name, oldest.map_or(fresh, |it| it.min(fresh))).await
    }
}

/// Asks the cluster whether the session is alive. A renewal does that without a write. It does not
/// extend the local deadline, so the events in its response can be ignored.
pub(crate) async fn confirm(core: &Core) -> Result<(), Error> {
    let attempt = || {
        let call = RenewSessionRequest {
            session_id: core.id,
            attachment: core.attachment,
        };
        core.transport.call(ATTEMPT_TIMEOUT, call)
    };
    retry(core, attempt).await.map(drop)
}

async fn send(core: &Core, name: &str, at: u64) -> Result<(), Error> {
    let attempt = || {
        let call = PinSafePointRequest {
            name: name.to_owned(),
            session_id: core.id,
            at,
        };
        core.transport.call(ATTEMPT_TIMEOUT, call)
    };
    retry(core, attempt).await.map(drop)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}
