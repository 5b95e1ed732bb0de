//! Streams that observe an election, for both APIs.
//!
//! An observer reads the election's keys at a revision, and then watches the changes after it.
//! [`Observer`] derives the leader from them.

use std::{
    collections::VecDeque,
    pin::{Pin, pin},
    sync::Arc,
};

use conclave_core::{
    ids::Revision,
    keyspace::{Filter, Interest, KeyRange, Record, RevisionError},
    replica::{AnswerBody, Failure, Query},
    watch::{Notice, Request},
};
use conclave_primitives::contention::observer::{Observation, Observer};
use futures_util::stream::{self, Stream};

use crate::node::{caller, context::ServiceContext, status::ApiError, watch_streams::WatchStream};

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("observer");

struct Observing {
    context: Arc<ServiceContext>,
    observer: Observer,
    reader: WatchStream,
    /// The revision up to which all changes were reported.
    reported: Revision,
    ready: VecDeque<Observation>,
    is_over: Pin<Box<dyn Future<Output = Failure> + Send>>,
}

/// Streams an election's state and then every change; if `after` is not 0, only the changes after
/// that revision. Ends only with an error. With `wants_leader`, losing the Raft leader is such an
/// error, because a partitioned member sees no changes.
pub(crate) async fn observe(
    context: &Arc<ServiceContext>,
    name: &str,
    after: Revision,
    wants_leader: bool,
) -> Result<impl Stream<Item = Result<Observation, ApiError>> + Send + use<>, ApiError> {
    let revision = (after != 0).then_some(after);
    let range = Observer::range(name);
    let (reported, records) = read(context, range.clone(), revision).await?;
    let observer = Observer::new(name, records);
    let mut ready = VecDeque::new();
    if revision.is_none() {
        let leader = observer.leader();
        ready.push_back(Observation {
            revision: reported,
            leader,
        });
    }
    let reader = context.reader();
    reader.ask(Request::Create {
        stream: reader.id(),
        watcher: reader.watcher(),
        of: Interest {
            range,
            puts: true,
            deletes: true,
        },
        start: Some(reported + 1),
        caller: caller::current(),
    })?;
    let observing = Observing {
        context: Arc::clone(context),
        observer,
        reader,
        reported,
        ready,
        is_over: Box::pin(Arc::clone(context).wait_closed(wants_leader)),
    };
    Ok(stream::unfold(Some(observing), |observing| async {
        let mut observing = observing?;
        let context = Arc::clone(&observing.context);
        let next = caller::while_logged_in(&context, pin!(observing.next())).await;
        match next.flatten() {
            Ok(observation) => Some((Ok(observation), Some(observing))),
            Err(error) => Some((Err(error), None)),
        }
    }))
}

/// Reads a range at a revision, by default the latest. Also returns that revision.
async fn read(
    context: &ServiceContext,
    range: KeyRange,
    mut at: Option<Revision>,
) -> Result<(Revision, Vec<Record>), ApiError> {
    let mut records = Vec::new();
    let mut rest = range;
    loop {
        let query = Query::Range {
            range: rest.clone(),
            revision: at,
            filter: Filter::default(),
            limit: usize::MAX,
        };
        let response = if records.is_empty() {
            context.read(query).await?
        } else {
            // The revision is confirmed, so a local read is enough.
            context.read_local(query).await?
        };
        let AnswerBody::Range(Ok(piece)) = response.body else {
            return Err(UNEXPECTED_RESPONSE);
        };
        let at = *at.get_or_insert(response.revision);
        records.extend(piece.records);
        match piece.next {
            Some(key) => rest = rest.from(key),
            None => return Ok((at, records)),
        }
    }
}

impl Observing {
    async fn next(&mut self) -> Result<Observation, ApiError> {
        loop {
            if let Some(observation) = self.ready.pop_front() {
                return Ok(observation);
            }
            let notice = tokio::select! {
                failure = &mut self.is_over => return Err(failure.into()),
                notice = self.reader.next() => notice,
            };
            self.take(notice)?;
        }
    }

    fn take(&mut self, notice: Notice) -> Result<(), ApiError> {
        match notice {
            Notice::Events {
                revision,
                events,
                bytes,
                ..
            } => {
                self.ready.extend(self.observer.take(&events));
                self.reported = revision;
                let stream = self.reader.id();
                // If this fails, the stream ends and the client can resume from its last revision.
                self.reader.ask(Request::Consumed { stream, bytes })?;
            }
            Notice::Canceled {
                compacted: Some(compacted),
                ..
            } => {
                let asked = self.reported + 1;
                return Err(RevisionError::Compacted { asked, compacted }.into());
            }
            Notice::Canceled {
                compacted: None, ..
            } => return Err(UNEXPECTED_RESPONSE),
            Notice::Denied { why, .. } => return Err(ApiError::Denied(why)),
            Notice::Refused { .. } => return Err(Failure::Overloaded.into()),
            Notice::Created { .. } | Notice::Progress { .. } => {}
        }
        Ok(())
    }
}
