//! The thread and the connections for renewals that the application's runtime has not made in time.
//! [`crate::session::fallback`] decides when they are used.

use std::{
    io, process,
    sync::{Arc, Mutex, PoisonError, Weak, mpsc},
    thread,
};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

use super::Transport;

/// What a client needs for fallback renewals. Both parts are created at their first use.
#[derive(Debug, Default)]
pub(crate) struct Fallback {
    thread: Mutex<Option<Arc<Thread>>>,
    /// The connections on that thread, which last while some session needs them.
    transport: Mutex<Weak<Transport>>,
}

/// The thread that all clients of a process share. It ends with the last of them.
#[derive(Debug)]
struct Thread {
    runtime: Handle,
    /// A forked child inherits this value, but not the thread.
    process: u32,
    _stop: oneshot::Sender<()>,
}

impl Fallback {
    /// The runtime of the thread.
    pub(crate) fn runtime(&self) -> io::Result<Handle> {
        let mut held = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(held.insert(Thread::shared()?).runtime.clone())
    }

    /// Must be called on the thread. New connections begin with the server that `main` uses.
    pub(crate) fn transport(&self, main: &Transport) -> Arc<Transport> {
        let mut latest = self
            .transport
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        latest.upgrade().unwrap_or_else(|| {
            let transport = Arc::new(main.copy_for(Handle::current()));
            *latest = Arc::downgrade(&transport);
            transport
        })
    }
}

impl Thread {
    fn shared() -> io::Result<Arc<Thread>> {
        static LATEST: Mutex<Weak<Thread>> = Mutex::new(Weak::new());
        let mut latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(thread) = latest.upgrade().filter(|it| it.process == process::id()) {
            return Ok(thread);
        }
        let thread = Arc::new(Thread::start()?);
        *latest = Arc::downgrade(&thread);
        Ok(thread)
    }

    /// The thread builds its runtime itself, since dropping one panics in an async caller.
    fn start() -> io::Result<Thread> {
        let (stop, stopped) = oneshot::channel();
        let (started, result) = mpsc::channel();
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                started.send(Ok(runtime.handle().clone())).ok();
                runtime.block_on(stopped).ok();
            }
            Err(error) => drop(started.send(Err(error))),
        };
        let name = "conclave-renew".to_owned();
        thread::Builder::new().name(name).spawn(run)?;
        Ok(Thread {
            runtime: result.recv().map_err(io::Error::other)??,
            process: process::id(),
            _stop: stop,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use conclave_testkit::soon;

    use super::*;

    #[tokio::test]
    async fn clients_share_the_thread_and_the_last_one_ends_it() {
        let first = Fallback::default();
        let second = Fallback::default();
        let thread_of = |it: &Fallback| {
            it.runtime()
                .unwrap()
                .spawn(async { thread::current().id() })
        };
        let thread = thread_of(&first).await.unwrap();
        let task = second.runtime().unwrap().spawn(pending::<()>());
        drop(first);
        assert_eq!(thread_of(&second).await.unwrap(), thread);
        drop(second);
        assert!(soon(task).await.unwrap_err().is_cancelled());
    }
}
