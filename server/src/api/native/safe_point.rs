//! `conclave.v1.SafePoint`.

use std::ops::RangeInclusive;

use conclave_core::{limits::NAME_BYTES_MAX, oracle::first_of};
use conclave_primitives::{
    coordinator::{self, QueryResult},
    safe_point::{Listing, Query, Reply},
};
use conclave_proto::{
    internal::{
        SafePointCommand,
        safe_point_command::{Command, Hold},
    },
    v1::{self, safe_point_server::SafePoint},
};

use crate::{
    api::native::{dispatch::service, oracle, validate},
    node::{
        context::ServiceContext,
        replicated::{Header, REQUEST_ID_REUSED, filled_page, query, run},
        status::{ApiError, Invalid},
    },
};

/// The TTLs that a hold may have. A shorter one could end before its caller has used it, and the
/// upper bound ensures that a forgotten one ends.
const HOLD_TTL_MS: RangeInclusive<u64> = 1_000..=365 * 24 * 3_600_000;

service! {
    SafePointService: SafePoint {
        pin(PinSafePointRequest) -> PinSafePointResponse: SafePointPin,
        hold(HoldSafePointRequest) -> HoldSafePointResponse: SafePointHold,
        release(ReleaseSafePointRequest) -> ReleaseSafePointResponse: SafePointRelease,
        advance(AdvanceSafePointRequest) -> AdvanceSafePointResponse: SafePointAdvance,
        show(ShowSafePointRequest) -> ShowSafePointResponse: SafePointShow,
        list(ListSafePointsRequest) -> ListSafePointsResponse: SafePointList,
    }
}

pub(crate) async fn pin(
    context: &ServiceContext,
    request: v1::PinSafePointRequest,
) -> Result<v1::PinSafePointResponse, ApiError> {
    validate::session(request.session_id)?;
    let mut command = addressed(request.name, request.session_id, None)?;
    command.command = Some(match request.at {
        0 => Command::StartPin(fresh(context).await?),
        at => Command::MovePin(at),
    });
    let (header, at) = place(context, command).await?;
    Ok(v1::PinSafePointResponse { header, at })
}

pub(crate) async fn hold(
    context: &ServiceContext,
    request: v1::HoldSafePointRequest,
) -> Result<v1::HoldSafePointResponse, ApiError> {
    let mut command = addressed(request.name, request.session_id, request.number)?;
    let id = hold_id(request.id)?;
    let at = request.at;
    let ttl_ms = request.ttl_ms;
    if at == 0 {
        return Err(Invalid::Argument("at: a hold needs a timestamp").into());
    }
    if !HOLD_TTL_MS.contains(&ttl_ms) {
        return Err(Invalid::Argument("ttl_ms: must be from 1 second to 365 days").into());
    }
    command.command = Some(Command::Hold(Hold { id, at, ttl_ms }));
    let (header, _) = place(context, command).await?;
    Ok(v1::HoldSafePointResponse { header })
}

pub(crate) async fn release(
    context: &ServiceContext,
    request: v1::ReleaseSafePointRequest,
) -> Result<v1::ReleaseSafePointResponse, ApiError> {
    let mut command = addressed(request.name, request.session_id, request.number)?;
    command.command = Some(Command::Release(hold_id(request.id)?));
    match run(context, command).await? {
        (header, coordinator::Reply::SafePoint(Reply::Released(released))) => {
            Ok(v1::ReleaseSafePointResponse { header, released })
        }
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

pub(crate) async fn advance(
    context: &ServiceContext,
    request: v1::AdvanceSafePointRequest,
) -> Result<v1::AdvanceSafePointResponse, ApiError> {
    let mut command = addressed(request.name, 0, None)?;
    // Start from a fresh timestamp. The end of the oracle's reservation would be above the timestamps
    // of transactions that begin later.
    let target = fresh(context)
        .await?
        .saturating_sub(first_of(request.keep_ms));
    command.command = Some(Command::Advance(target));
    let (header, safe_point) = place(context, command).await?;
    Ok(v1::AdvanceSafePointResponse { header, safe_point })
}

pub(crate) async fn show(
    context: &ServiceContext,
    request: v1::ShowSafePointRequest,
) -> Result<v1::ShowSafePointResponse, ApiError> {
    validate::lock_name(&request.name)?;
    let (header, mut found) = ask(context, Query::Show(request.name)).await?;
    Ok(v1::ShowSafePointResponse {
        header,
        info: found.safe_points.pop(),
        pins: found.pins,
        holds: found.holds,
    })
}

pub(crate) async fn list(
    context: &ServiceContext,
    request: v1::ListSafePointsRequest,
) -> Result<v1::ListSafePointsResponse, ApiError> {
    validate::listed(String::new(), &request.after)?;
    let limit = request.limit as usize;
    let read = async |after| {
        let (header, page) = ask(context, Query::List { after, limit }).await?;
        Ok((header, page.safe_points, page.next))
    };
    let (header, safe_points, more) = filled_page(request.after, read).await?;
    Ok(v1::ListSafePointsResponse {
        header,
        safe_points,
        more,
    })
}

/// A command with only the fields that all have.
fn addressed(
    name: String,
    session_id: i64,
    number: Option<v1::RequestNumber>,
) -> Result<SafePointCommand, ApiError> {
    validate::lock_name(&name)?;
    let number = number.filter(|it| it.request != 0);
    if number.is_some() {
        validate::session(session_id)?;
    }
    Ok(SafePointCommand {
        name,
        session_id,
        request: number.map(|it| validate::number(Some(it))).transpose()?,
        command: None,
    })
}

fn hold_id(id: String) -> Result<String, Invalid> {
    match id.len() {
        1..=NAME_BYTES_MAX => Ok(id),
        _ => Err(Invalid::Argument("id: must have 1 to 1,024 bytes")),
    }
}

async fn fresh(context: &ServiceContext) -> Result<u64, ApiError> {
    let request = v1::GetTimestampsRequest::default();
    Ok(oracle::get(context, request).await?.first)
}

/// Runs a command that responds with a timestamp.
async fn place(
    context: &ServiceContext,
    command: SafePointCommand,
) -> Result<(Header, u64), ApiError> {
    match run(context, command).await? {
        (header, coordinator::Reply::SafePoint(Reply::At(at))) => Ok((header, at)),
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

async fn ask(context: &ServiceContext, question: Query) -> Result<(Header, Listing), ApiError> {
    match query(context, coordinator::Query::SafePoint(question)).await? {
        (header, QueryResult::SafePoint(found)) => Ok((header, found)),
        _ => Err(ApiError::Internal("safe point")),
    }
}
