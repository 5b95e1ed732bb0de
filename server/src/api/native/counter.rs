//! `conclave.v1.Counter`.

use std::sync::Arc;

use conclave_primitives::{
    coordinator::{self, Guarded, Reply},
    counter::{CounterInfo, Query, QueryResult, needs_session},
};
use conclave_proto::{
    internal::{
        CounterAdd, CounterCommand, CounterDelete, CounterSet, CounterWait,
        counter_command::Command,
    },
    v1::{self, counter_server::Counter},
};

use crate::{
    api::native::{dispatch::service, validate, waiter::Waiter},
    node::{
        context::ServiceContext,
        replicated::{Header, REQUEST_ID_REUSED, filled_page, query, run},
        status::ApiError,
    },
};

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("counter");

service! {
    CounterService: Counter {
        add(AddCounterRequest) -> AddCounterResponse: CounterAdd,
        set(SetCounterRequest) -> SetCounterResponse: CounterSet,
        wait(WaitCounterRequest) -> WaitCounterResponse: CounterWait,
        delete(DeleteCounterRequest) -> DeleteCounterResponse: CounterDelete,
        get(GetCounterRequest) -> GetCounterResponse: CounterGet,
        list(ListCountersRequest) -> ListCountersResponse: CounterList,
    }
}

pub(crate) async fn add(
    context: &ServiceContext,
    request: v1::AddCounterRequest,
) -> Result<v1::AddCounterResponse, ApiError> {
    let of = CommonFields {
        name: request.name,
        session_id: request.session_id,
        number: request.number,
        guard: request.guard,
    };
    let command = Command::Add(CounterAdd {
        amount: request.amount,
        min: request.min,
        max: request.max,
        bound: request.bound,
    });
    let (header, value) = execute(context, of, command).await?;
    Ok(v1::AddCounterResponse { header, value })
}

pub(crate) async fn set(
    context: &ServiceContext,
    request: v1::SetCounterRequest,
) -> Result<v1::SetCounterResponse, ApiError> {
    let of = CommonFields {
        name: request.name,
        session_id: request.session_id,
        number: request.number,
        guard: request.guard,
    };
    let command = Command::Set(CounterSet {
        value: request.value,
        expected: request.expected,
        bound: request.bound,
    });
    let (header, _) = execute(context, of, command).await?;
    Ok(v1::SetCounterResponse { header })
}

pub(crate) async fn wait(
    context: &Arc<ServiceContext>,
    request: v1::WaitCounterRequest,
) -> Result<v1::WaitCounterResponse, ApiError> {
    validate::lock_name(&request.name)?;
    let waiter = Waiter::new(context, request.session_id, request.number, request.wait_ms).await?;
    let of = CommonFields {
        name: request.name,
        session_id: waiter.session_id,
        number: waiter.number.clone(),
        guard: None,
    };
    let command = Command::Wait(CounterWait {
        at_least: request.at_least,
        wait_ms: waiter.wait_ms,
    });
    let (header, value) = waiter.wait(execute(context, of, command)).await?;
    Ok(v1::WaitCounterResponse { header, value })
}

pub(crate) async fn delete(
    context: &ServiceContext,
    request: v1::DeleteCounterRequest,
) -> Result<v1::DeleteCounterResponse, ApiError> {
    let of = CommonFields {
        name: request.name,
        session_id: request.session_id,
        number: request.number,
        guard: request.guard,
    };
    let (header, value) = execute(context, of, Command::Delete(CounterDelete {})).await?;
    Ok(v1::DeleteCounterResponse { header, value })
}

pub(crate) async fn get(
    context: &ServiceContext,
    request: v1::GetCounterRequest,
) -> Result<v1::GetCounterResponse, ApiError> {
    let v1::GetCounterRequest { name } = request;
    validate::lock_name(&name)?;
    match ask(context, Query::Get { name }).await? {
        (header, QueryResult::Value(value)) => Ok(v1::GetCounterResponse { header, value }),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}

pub(crate) async fn list(
    context: &ServiceContext,
    request: v1::ListCountersRequest,
) -> Result<v1::ListCountersResponse, ApiError> {
    let v1::ListCountersRequest { after, limit } = request;
    validate::listed(String::new(), &after)?;
    // The primitive caps the limit and treats 0 as its maximum.
    let limit = limit as usize;
    let read = async |after| match ask(context, Query::List { after, limit }).await? {
        (header, QueryResult::Counters { counters, next, .. }) => {
            Ok((header, counters.into_iter().map(info).collect(), next))
        }
        _ => Err(UNEXPECTED_RESPONSE),
    };
    let (header, counters, more) = filled_page(after, read).await?;
    Ok(v1::ListCountersResponse {
        header,
        counters,
        more,
    })
}

/// The fields that all commands share.
struct CommonFields {
    name: String,
    session_id: i64,
    number: Option<v1::RequestNumber>,
    guard: Option<v1::Guard>,
}

async fn execute(
    context: &ServiceContext,
    of: CommonFields,
    command: Command,
) -> Result<(Header, i64), ApiError> {
    let CommonFields {
        name,
        session_id,
        number,
        guard,
    } = of;
    validate::lock_name(&name)?;
    // Only a session makes a request ID effective. Deletions have always ignored it without one.
    let has_request_id = number.as_ref().is_some_and(|number| number.request != 0);
    if needs_session(&command) || (has_request_id && !matches!(command, Command::Delete(_))) {
        validate::session(session_id)?;
    }
    let command = CounterCommand {
        name,
        session_id,
        request: Some(validate::number(number)?),
        command: Some(command),
    };
    let command = Guarded {
        guard: validate::guard(guard)?,
        ..command.into()
    };
    match run(context, command).await? {
        (header, Reply::Counter(value)) => Ok((header, value)),
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

async fn ask(context: &ServiceContext, question: Query) -> Result<(Header, QueryResult), ApiError> {
    match query(context, coordinator::Query::Counter(question)).await? {
        (header, coordinator::QueryResult::Counter(found)) => Ok((header, found)),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}

fn info(counter: CounterInfo) -> v1::CounterInfo {
    v1::CounterInfo {
        name: counter.name,
        value: counter.value,
        session_id: counter.session.map_or(0, |session| session.0),
        waiters: counter.waiters as u64,
    }
}
