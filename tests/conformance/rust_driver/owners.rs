//! The driver's commands for the group `owners`.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use conclave_client::{Error, Leadership, Session, Slot, Slots};
use tokio::sync::oneshot;

use super::{Driver, millis};

impl Driver {
    pub(super) async fn run_as_owner(self: &Arc<Self>, words: &[&str]) -> Result<String, Error> {
        let slots = |name: &str, count: &str| self.client.slots(name, count.parse().unwrap());
        match words[1..] {
            ["preside", name, value, priority, ref preempt @ ..] => {
                let (priority, preempt) = (
                    priority.parse().unwrap(),
                    preempt.first().copied().map(millis),
                );
                self.preside(name, value, priority, preempt).await?;
            }
            ["slots", name, count, value] => self.serve_slots(slots(name, count), value).await?,
            ["transfer", name, value, within] => {
                let transfer = self.client.transfer(name).to(value.to_owned());
                return Ok(transfer.within(millis(within)).await?.term.to_string());
            }
            ["move", name, count, index, value] => {
                let transfer = slots(name, count).transfer(index.parse().unwrap());
                transfer.to(value.to_owned()).await?;
            }
            ["drain", name, count, value] => slots(name, count).drain(value.to_owned()).await?,
            ["resume", name, count, value] => slots(name, count).resume(value.to_owned()).await?,
            ["hold", name, time] => {
                let request = self.session().await?.lock(name).owner(words[0]);
                let lock = request.at_least(millis(time)).await?;
                let token = lock.token();
                return lock.release().await.map(|()| token.to_string());
            }
            _ => return self.run_with_timestamps(words).await,
        }
        Ok(String::new())
    }

    async fn preside(
        self: &Arc<Self>,
        name: &str,
        value: &str,
        priority: u32,
        preempt: Option<Duration>,
    ) -> Result<(), Error> {
        let campaign = |session: &Session| {
            let campaign = session
                .campaign(name)
                .value(value.to_owned())
                .priority(priority);
            match preempt {
                Some(wait) => campaign.preempt_after(wait),
                None => campaign,
            }
        };
        let term = |it: Arc<Leadership>| async move {
            let done = self.own(&it, value, false).await;
            done.inspect_err(|_| it.mark_failed())
        };
        self.client.lead(self.options(), campaign, term).await?
    }

    async fn serve_slots(self: &Arc<Self>, slots: Slots, value: &str) -> Result<(), Error> {
        let will_hang = AtomicBool::new(value.starts_with("hang"));
        // With this grace, a loss does not drop a call that hangs.
        let slots = slots.session_options(self.options()).grace(Duration::MAX);
        let (driver, value, published) = (Arc::clone(self), value.to_owned(), value.to_owned());
        let work = move |slot: Slot| {
            let hangs = slot.index() == 0 && will_hang.swap(false, Ordering::Relaxed);
            let (driver, value) = (Arc::clone(&driver), value.clone());
            async move { driver.own(&slot, &value, hangs).await }
        };
        let (_running, aborted) = oneshot::channel::<()>();
        let stop = async { aborted.await.unwrap_or_default() };
        let served = tokio::spawn(async move { slots.serve_until(published, stop, work).await });
        served.await.unwrap()
    }

    /// One call of a leader's or a slot's function.
    async fn own(
        self: &Arc<Self>,
        leadership: &Leadership,
        value: &str,
        hangs: bool,
    ) -> Result<(), Error> {
        self.count(format!("{value}-started")).await?;
        fail_if(value.starts_with("fail"))?;
        if hangs {
            pending::<()>().await;
        }
        let (working, ended) = oneshot::channel::<()>();
        let (driver, counter) = (Arc::clone(self), format!("{value}-ended"));
        // In a task of its own, since a loss drops a leader's call.
        let counted = tokio::spawn(async move {
            ended.await.ok();
            driver.count(counter).await
        });
        leadership.stepping_down().await;
        drop(working);
        counted.await.unwrap()?;
        fail_if(value.starts_with("throw"))
    }

    pub(super) async fn count(&self, counter: String) -> Result<i64, Error> {
        self.session().await?.counter(counter).add(1).await
    }
}

fn fail_if(fails: bool) -> Result<(), Error> {
    if fails {
        Err(Error::Server {
            reason: "FAILED".to_owned(),
            message: "the function failed".to_owned(),
        })
    } else {
        Ok(())
    }
}
