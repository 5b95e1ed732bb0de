//! `conclave.v1.Lock`.

use std::sync::Arc;

use bytes::Bytes;
use conclave_core::{ids::SessionId, limits};
use conclave_primitives::{
    contention::{Detailed, Details, Query, QueryResult, Reply},
    coordinator,
    name::contender_key,
};
use conclave_proto::{
    internal::{
        self, LockAcquire, LockAcquireSet, LockCancel, LockDowngrade, LockForceRelease,
        LockRelease, primitive_command::Contention as Command,
    },
    v1::{self, lock_server::Lock},
};

use crate::{
    api::native::{blocking_key, convert, dispatch::service, validate},
    node::{
        context::ServiceContext,
        replicated::{self, Header, REQUEST_ID_REUSED, filled_page, run_without_request_id},
        status::{ApiError, Invalid},
    },
};

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("lock");

service! {
    LockService: Lock {
        acquire(AcquireRequest) -> AcquireResponse: LockAcquire,
        acquire_set(AcquireSetRequest) -> AcquireResponse: LockAcquireSet,
        downgrade(DowngradeRequest) -> DowngradeResponse: LockDowngrade,
        release(ReleaseRequest) -> ReleaseResponse: LockRelease,
        cancel(CancelRequest) -> CancelResponse: LockCancel,
        force_release(ForceReleaseRequest) -> ForceReleaseResponse: LockForceRelease,
        list(ListLocksRequest) -> ListLocksResponse: LockList,
        check(CheckRequest) -> CheckResponse: LockCheck,
        deadlocks(DeadlocksRequest) -> DeadlocksResponse: LockDeadlocks,
    }
}

pub(crate) async fn acquire(
    context: &Arc<ServiceContext>,
    request: v1::AcquireRequest,
) -> Result<v1::AcquireResponse, ApiError> {
    validate::contender(&request.name, request.session_id, &request.owner)?;
    validate::party(&request.party)?;
    let party = request.party;
    validate::lock_delay(request.lock_delay_ms)?;
    validate::minimum_hold(request.at_least_ms, request.wait_ms)?;
    let number = validate::number(request.number)?;
    let acquirer = Acquirer::new(&request.name, request.session_id, &request.owner, &number)?;
    let names = [request.name.clone()];
    let command = |tag| {
        let command = LockAcquire {
            name: request.name,
            session_id: request.session_id,
            owner: request.owner,
            request: Some(number),
            tag,
            wait_ms: request.wait_ms,
            delay_ms: request.lock_delay_ms,
            reentrant: request.reentrant,
            plain: false,
            at_least_ms: request.at_least_ms,
        };
        if party.is_empty() || command.at_least_ms != 0 {
            Command::LockAcquire(command)
        } else {
            // Only a set has a record in which to store a party.
            Command::LockAcquireSet(set_of_one(command, party))
        }
    };
    let outcome = acquirer.run(context, command).await;
    blocking_key::explain(context, names, outcome).await
}

pub(crate) async fn acquire_set(
    context: &Arc<ServiceContext>,
    request: v1::AcquireSetRequest,
) -> Result<v1::AcquireResponse, ApiError> {
    let locks = validate::locks(request.locks, request.reentrant)?;
    validate::contender(&locks[0].name, request.session_id, &request.owner)?;
    validate::lock_delay(request.lock_delay_ms)?;
    let number = validate::number(request.number)?;
    validate::party(&request.party)?;
    let party = request.party;
    let acquirer = Acquirer::new(&locks[0].name, request.session_id, &request.owner, &number)?;
    let names = Vec::from_iter(locks.iter().map(|lock| lock.name.clone()));
    let command = |tag| {
        Command::LockAcquireSet(LockAcquireSet {
            locks,
            session_id: request.session_id,
            owner: request.owner,
            request: Some(number),
            tag,
            wait_ms: request.wait_ms,
            delay_ms: request.lock_delay_ms,
            reentrant: request.reentrant,
            party,
        })
    };
    let outcome = acquirer.run(context, command).await;
    blocking_key::explain(context, names, outcome).await
}

fn set_of_one(command: LockAcquire, party: String) -> LockAcquireSet {
    let lock = internal::LockSpec {
        name: command.name,
        ..internal::LockSpec::default()
    };
    LockAcquireSet {
        locks: vec![lock],
        session_id: command.session_id,
        owner: command.owner,
        request: command.request,
        tag: command.tag,
        wait_ms: command.wait_ms,
        delay_ms: command.delay_ms,
        reentrant: command.reentrant,
        party,
    }
}

/// The contender for a lock, or for the first lock of a set.
enum Acquirer {
    /// Its key. Its client can retry or cancel the request.
    WithRequestId(Bytes),
    /// Its lock, session and owner, with which the server withdraws a call that is abandoned.
    WithoutRequestId((String, i64, String)),
}

impl Acquirer {
    fn new(
        name: &str,
        session_id: i64,
        owner: &str,
        request: &internal::Request,
    ) -> Result<Self, Invalid> {
        Ok(match request.number {
            0 => Self::WithoutRequestId((name.to_owned(), session_id, owner.to_owned())),
            _ => Self::WithRequestId(contender_key(name, SessionId(session_id), owner)?),
        })
    }

    /// Runs the command, which gets a tag in place of a request ID, and waits for the grant.
    async fn run(
        self,
        context: &Arc<ServiceContext>,
        tagged: impl FnOnce(u64) -> Command,
    ) -> Result<v1::AcquireResponse, ApiError> {
        match self {
            Self::WithRequestId(key) => {
                let response = granted(run(context, tagged(0)).await?)?;
                // A grant with another key is the stored response to another acquire with this request
                // ID.
                let response = Some(response).filter(|it| it.key == key);
                response.ok_or_else(|| REQUEST_ID_REUSED.into())
            }
            Self::WithoutRequestId(contender) => {
                let ran = run_without_request_id(context, contender, None, tagged).await?;
                granted(of_contention(ran)?)
            }
        }
    }
}

fn granted((header, reply): (Header, Reply)) -> Result<v1::AcquireResponse, ApiError> {
    match reply {
        Reply::Granted { key, token } => Ok(v1::AcquireResponse { header, key, token }),
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

pub(crate) async fn downgrade(
    context: &ServiceContext,
    request: v1::DowngradeRequest,
) -> Result<v1::DowngradeResponse, ApiError> {
    validate::contender(&request.name, request.session_id, &request.owner)?;
    let command = Command::LockDowngrade(LockDowngrade {
        name: request.name,
        session_id: request.session_id,
        owner: request.owner,
        token: request.token,
        request: Some(validate::number(request.number)?),
    });
    match run(context, command).await? {
        (header, Reply::Downgraded) => Ok(v1::DowngradeResponse { header }),
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

pub(crate) async fn release(
    context: &ServiceContext,
    request: v1::ReleaseRequest,
) -> Result<v1::ReleaseResponse, ApiError> {
    validate::contender(&request.name, request.session_id, &request.owner)?;
    // The schemas call the acquire's request ID `entry`, `request` (in `cancel`) and `hold`.
    let v1::ReleaseRequest {
        name,
        session_id,
        owner,
        token,
        entry: acquire_id,
        number,
    } = request;
    let command = Command::LockRelease(LockRelease {
        name,
        session_id,
        owner,
        token,
        hold: acquire_id,
        request: number
            .map(|number| validate::number(Some(number)))
            .transpose()?,
    });
    match run(context, command).await? {
        (header, reply @ (Reply::Released | Reply::ReleasedAfterLoss)) => {
            let lost = reply == Reply::ReleasedAfterLoss;
            Ok(v1::ReleaseResponse { header, lost })
        }
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

pub(crate) async fn cancel(
    context: &ServiceContext,
    request: v1::CancelRequest,
) -> Result<v1::CancelResponse, ApiError> {
    validate::contender(&request.name, request.session_id, &request.owner)?;
    if !(1..=limits::REQUEST_NUMBER_MAX).contains(&request.request) {
        return Err(Invalid::Argument("request: must be the number of an Acquire request").into());
    }
    let v1::CancelRequest {
        name,
        session_id,
        owner,
        request: acquire_id,
        attachment,
    } = request;
    let command = Command::LockCancel(LockCancel {
        name,
        session_id,
        owner,
        hold: acquire_id,
        request: Some(internal::Request {
            attachment,
            ..internal::Request::default()
        }),
    });
    let (header, _) = run(context, command).await?;
    Ok(v1::CancelResponse { header })
}

async fn force_release(
    context: &ServiceContext,
    request: v1::ForceReleaseRequest,
) -> Result<v1::ForceReleaseResponse, ApiError> {
    validate::lock_name(&request.name)?;
    validate::reason(&request.reason)?;
    let v1::ForceReleaseRequest {
        name,
        reason,
        token,
        skip_delay,
    } = request;
    tracing::info!(
        lock = name,
        reason,
        token,
        skip_delay,
        "force-releasing a lock"
    );
    let command = Command::LockForceRelease(LockForceRelease {
        name,
        reason,
        token,
        skip_delay,
    });
    let (header, reply) = run(context, command).await?;
    let Reply::ForceReleased(released) = reply else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok(v1::ForceReleaseResponse {
        header,
        released: Some(convert::contender(released)),
    })
}

async fn list(
    context: &ServiceContext,
    request: v1::ListLocksRequest,
) -> Result<v1::ListLocksResponse, ApiError> {
    let v1::ListLocksRequest { name, limit, after } = request;
    let name = validate::listed(name, &after)?;
    // The primitive caps the limit and treats 0 as its maximum.
    let limit = limit as usize;
    let read = async |after| {
        let name = name.clone();
        let (header, details) = detailed(context, Query::Locks { name, after, limit }).await?;
        let QueryResult::Locks { locks, next, .. } = details.result else {
            return Err(UNEXPECTED_RESPONSE);
        };
        let locks = locks.into_iter().zip(details.minimum_holds_ms);
        Ok((header, locks.map(convert::lock).collect(), next))
    };
    let (header, locks, more) = filled_page(after, read).await?;
    Ok(v1::ListLocksResponse {
        header,
        locks,
        more,
    })
}

async fn check(
    context: &ServiceContext,
    request: v1::CheckRequest,
) -> Result<v1::CheckResponse, ApiError> {
    validate::lock_name(&request.name)?;
    let v1::CheckRequest { name, token } = request;
    let awaited = (token == 0).then(|| vec![name.clone()]);
    let (header, found) = query(context, Query::Check { name, token }).await?;
    let QueryResult::Checked(held) = found else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let obstacle = match awaited {
        Some(names) => blocking_key::find(context, names).await.unwrap_or_default(),
        None => String::new(),
    };
    Ok(v1::CheckResponse {
        header,
        held,
        obstacle,
    })
}

async fn deadlocks(
    context: &ServiceContext,
    _: v1::DeadlocksRequest,
) -> Result<v1::DeadlocksResponse, ApiError> {
    let (header, found) = query(context, Query::Deadlocks).await?;
    let QueryResult::Deadlocks {
        deadlocks,
        is_truncated,
        ..
    } = found
    else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok(v1::DeadlocksResponse {
        header,
        deadlocks: deadlocks.into_iter().map(convert::deadlock).collect(),
        truncated: is_truncated,
    })
}

/// Replicates a command for a lock or election.
pub(crate) async fn run(
    context: &ServiceContext,
    command: Command,
) -> Result<(Header, Reply), ApiError> {
    of_contention(replicated::run(context, command).await?)
}

pub(crate) fn of_contention(
    (header, reply): (Header, coordinator::Reply),
) -> Result<(Header, Reply), ApiError> {
    match reply {
        coordinator::Reply::Contention(Reply::Stopped(rejection)) => Err(ApiError::Rejected(
            coordinator::Rejection::Contention(*rejection),
        )),
        coordinator::Reply::Contention(reply) => Ok((header, reply)),
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

/// Runs a linearizable query about locks and elections.
pub(crate) async fn query(
    context: &ServiceContext,
    query: Query,
) -> Result<(Header, QueryResult), ApiError> {
    match replicated::query(context, coordinator::Query::Contention(query)).await? {
        (header, coordinator::QueryResult::Contention(found)) => Ok((header, found)),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}

/// Like [`query`], with priorities and transfers.
pub(crate) async fn detailed(
    context: &ServiceContext,
    query: Query,
) -> Result<(Header, Details), ApiError> {
    match replicated::query(context, coordinator::Query::Detailed(Detailed(query))).await? {
        (header, coordinator::QueryResult::Detailed(found)) => Ok((header, *found)),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}
