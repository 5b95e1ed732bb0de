//! Slots: a fixed number of fenced shards, spread evenly over the live instances of a service.

mod call;
mod member;

use std::{
    fmt, future,
    ops::Deref,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use conclave_proto::v1::{self, Leader, SlotMember, SlotsInfo, slots_client::SlotsClient};
use futures_util::FutureExt as _;

use self::{call::Work, member::Member};
use crate::{
    client::Client,
    error::Error,
    primitives::{election::Leadership, transfer::Transfer},
    queue::failure,
    session::SessionOptions,
    transport::{
        CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, impl_with_header,
        multiplexer::{Alone, named_calls},
        pages,
    },
};

named_calls! {
    "Slots/Drain": DrainSlotsRequest => DrainSlotsResponse,
}

impl_with_header! {
    Native, v1: ListSlotsResponse,
    DrainSlotsResponse,
}

/// The slots of one name. Created by [`Client::slots`].
///
/// Each instance of a service calls [`Slots::serve`]. The cluster gives every slot to one of them,
/// and moves as few as it can when instances come and go. A slot moves only after its work has
/// ended, its session has expired, or an operator has taken it by force.
///
/// ```no_run
/// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
/// let shards = client.slots("shards", 1024);
/// shards
///     .serve("host-1", |slot| async move {
///         while !slot.is_stepping_down() {
///             process_batch(slot.index(), slot.term()).await?;
///         }
///         std::io::Result::Ok(())
///     })
///     .await
/// # }
/// # async fn process_batch(_shard: u32, _token: u64) -> std::io::Result<()> { Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Slots {
    client: Client,
    name: String,
    count: u32,
    options: SessionOptions,
    grace: Duration,
}

/// An owned slot: the [`Leadership`] of the election `NAME/INDEX`, whose term is the fencing token.
/// Cheap to clone. [`Slots::serve`] resigns it when its work ends, even if clones remain.
#[derive(Clone, Debug)]
pub struct Slot {
    index: u32,
    leadership: Arc<Leadership>,
}

impl Slot {
    /// From 0 to the count minus 1.
    pub fn index(&self) -> u32 {
        self.index
    }
}

impl Deref for Slot {
    type Target = Leadership;

    fn deref(&self) -> &Leadership {
        &self.leadership
    }
}

impl Slots {
    /// Sets the options of the sessions that [`Slots::serve`] opens. The TTL is how long the slots
    /// of a crashed instance stay unserved.
    #[must_use = "this returns the changed handle"]
    pub fn session_options(mut self, options: SessionOptions) -> Slots {
        self.options = options;
        self
    }

    /// How long work may keep running after its slot is lost, before it is dropped. The default is
    /// zero, since the slot may already have another owner. Meanwhile, its writes through this client
    /// fail with [`Error::LockLost`], except in [`despite_loss`](crate::despite_loss).
    #[must_use = "this returns the changed handle"]
    pub fn grace(mut self, grace: Duration) -> Slots {
        self.grace = grace;
        self
    }

    /// Joins as a member, and runs `work` in a task for each slot that it owns. `value`, of at most
    /// 1 KiB, is proclaimed in those slots. It identifies the instance, so give each its own.
    /// Outlasts outages and a lack of space: after a lost session, it joins again at once.
    ///
    /// - `work` should return once its slot [is stepping down](Leadership::stepping_down). The
    ///   slot moves only then, or at the deadline of a [transfer](Slots::transfer).
    /// - If the slot is lost, `work` is dropped; tasks it spawned must stop on their own.
    /// - If `work` returns or panics by itself, the slot is resigned after a second, and a failure
    ///   is logged. A second failure benches the instance: new slots then go to the others first.
    /// - Two calls for the same index never overlap. If the earlier one still runs a second after
    ///   a new grant, that is logged, and the slot is resigned.
    ///
    /// Dropping the future drops all work, and leaves in the background. For a graceful stop, use
    /// [`Slots::serve_until`].
    ///
    /// # Errors
    /// Those that a new session cannot change, such as a missing permission, or
    /// [`Error::InvalidArgument`] if the other members gave another count.
    pub async fn serve<F, W, E>(&self, value: impl Into<Bytes>, work: F) -> Result<(), Error>
    where
        F: Fn(Slot) -> W + Send + Sync + 'static,
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        self.serve_until(value, future::pending(), work).await
    }

    /// Like [`Slots::serve`], until `stop` resolves. All slots then step down, each moves as its
    /// work ends, and this returns after the last.
    ///
    /// # Errors
    /// As [`Slots::serve`].
    pub async fn serve_until<F, W, E>(
        &self,
        value: impl Into<Bytes>,
        stop: impl Future<Output = ()>,
        work: F,
    ) -> Result<(), Error>
    where
        F: Fn(Slot) -> W + Send + Sync + 'static,
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        let described = |done: Result<(), E>| done.map_err(|error| failure::describe(&error));
        let work: Work = Arc::new(move |slot| work(slot).map(described).boxed());
        Box::pin(self.serve_in_sessions(value.into(), pin!(stop), work)).await
    }

    async fn serve_in_sessions(
        &self,
        value: Bytes,
        mut stop: Pin<&mut impl Future<Output = ()>>,
        work: Work,
    ) -> Result<(), Error> {
        let open = || self.client.session_when_available(self.options.clone());
        let session = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            opened = open() => opened?,
        };
        let mut member = Member::new(self, session, work);
        let serving = async {
            loop {
                let error = member.serve(self.count, &value).await;
                if !matches!(error, Error::SessionLost(_)) {
                    return Err(error);
                }
                tracing::warn!(%error, slots = self.name, "joining again in a new session");
                member.replace_session(open().await?);
            }
        };
        let served = tokio::select! {
            biased;
            () = stop => Ok(()),
            failed = serving => failed,
        };
        member.leave().await;
        served
    }

    /// Returns the owner of a slot, if it has one. Linearizable. To follow it,
    /// [observe](Client::observe) the election `NAME/INDEX`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the index is not below the count.
    pub async fn owner(&self, index: u32) -> Result<Option<Leader>, Error> {
        self.client.leader(&self.election(index)?).await
    }

    /// Moves a slot, once awaited, and returns its new owner. The cluster may then move another
    /// slot to even out the shares.
    ///
    /// # Errors
    /// As [`Client::transfer`], and [`Error::InvalidArgument`] if the index is not below the count.
    pub fn transfer(&self, index: u32) -> Transfer {
        Transfer::new(&self.client, self.election(index))
    }

    /// Moves all slots away from the instance with this value, and waits until it owns none. It gets
    /// no slots until [`Slots::resume`], even if it restarts. Safe to retry; dropping the future
    /// does not undo it.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the value is unknown. [`Error::Server`] with the reason
    /// `NO_SUCCESSOR` if no other instance could take the slots, or `TRANSFER_FAILED` if the value
    /// is resumed meanwhile.
    pub async fn drain(&self, value: impl Into<Bytes>) -> Result<(), Error> {
        let client = &self.client;
        let request = self.drain_request(value.into(), false);
        let drained = client.await_handover(&self.name, request, Duration::ZERO, true);
        Box::pin(drained).await.map(drop)
    }

    /// Ends the drain and the bench of the instance with this value. Does not wait for its slots.
    pub async fn resume(&self, value: impl Into<Bytes>) -> Result<(), Error> {
        let request = self.drain_request(value.into(), true);
        let transport = &self.client.transport;
        transport.allow_write()?;
        let resumed = transport.retry_call(CALL_TIMEOUT, || Alone(request.clone()));
        resumed.await.map(drop)
    }

    fn drain_request(&self, value: Bytes, resume: bool) -> v1::DrainSlotsRequest {
        v1::DrainSlotsRequest {
            name: self.client.namespace.name(&self.name),
            value,
            resume,
        }
    }

    fn election(&self, index: u32) -> Result<String, Error> {
        let Slots { name, count, .. } = self;
        if index >= *count {
            return Err(Error::InvalidArgument {
                reason: "INVALID_ARGUMENT".to_owned(),
                message: format!("index {index} is not below the count, {count}"),
            });
        }
        Ok(format!("{name}/{index}"))
    }

    /// Lists the members with their slots, benches and drains, in the order in which they joined.
    /// Linearizable.
    pub async fn members(&self) -> Result<Vec<SlotMember>, Error> {
        let info = self.client.slots_info(&self.name).await?;
        Ok(info.unwrap_or_default().members)
    }
}

impl Client {
    /// Returns the slots with this name (1 to 1,019 bytes) and count (1 to 4,096). Sends no
    /// request.
    pub fn slots(&self, name: impl Into<String>, count: u32) -> Slots {
        Slots {
            client: self.clone(),
            name: name.into(),
            count,
            options: SessionOptions::default(),
            grace: Duration::ZERO,
        }
    }

    /// Returns the slots of this name with their members, or `None` if they have none.
    /// Linearizable.
    pub async fn slots_info(&self, name: &str) -> Result<Option<SlotsInfo>, Error> {
        let page = self.list_slots(name, String::new()).await?;
        Ok(page.slots.into_iter().find(|slots| slots.name == name))
    }

    /// Lists by name all slots that have members, without those members. Linearizable for up to
    /// 1,000 names; longer lists take several reads.
    pub async fn all_slots(&self) -> Result<Vec<SlotsInfo>, Error> {
        let page = |after| async {
            let page = self.list_slots("", after).await?;
            Ok((page.slots, page.more))
        };
        pages::all(|slots: &SlotsInfo| slots.name.clone(), page).await
    }

    async fn list_slots(&self, name: &str, after: String) -> Result<v1::ListSlotsResponse, Error> {
        let request = v1::ListSlotsRequest {
            name: self.namespace.name(name),
            limit: 0,
            after: self.namespace.after(&after),
        };
        let call = |line| {
            let request = request.clone();
            async move {
                let mut client =
                    SlotsClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.list(request).await
            }
        };
        let mut page = self
            .transport
            .read(CALL_TIMEOUT, LIST_TIMEOUT, call)
            .await?;
        page.more &= self.namespace.page(&mut page.slots, |it| &it.name);
        Ok(page)
    }
}
