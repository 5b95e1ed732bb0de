//! `conclave.v1.Keys`.

use std::sync::Arc;

use conclave_core::{
    ids::Revision,
    keyspace::txn::{self, OperationReply, TxnError},
    replica::AnswerBody,
};
use conclave_primitives::{
    coordinator::{Guarded, Rejection, Reply},
    sequence,
};
use conclave_proto::{
    etcd::etcdserverpb::PutResponse,
    internal::{
        GuardedWrite, Request, SequenceCommand, SequenceNext, command::Body, guarded_write::Write,
        sequence_command::Command,
    },
    v1::{
        self, keys_server::Keys, write_keys_request::Write as WriteOp, write_keys_response::Written,
    },
};
use prost::Message;

use crate::{
    api::{
        etcd::kv::{convert, encode, estimate::WritePermit},
        native::{dispatch::service, validate},
        response::{Outgoing, encoding::Encoding},
    },
    node::{
        context::ServiceContext,
        replicated::{Header, REQUEST_ID_REUSED, run},
        status::{ApiError, Invalid},
    },
};

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("keys");
/// The numbers of the fields in `WriteKeysResponse.written`.
const WRITTEN_DELETE: u32 = 3;
const WRITTEN_TXN: u32 = 4;

service! {
    KeysService: Keys {
        write(WriteKeysRequest) -> WriteKeysResponse: KeysWrite,
        next(NextKeyRequest) -> NextKeyResponse: KeysNext,
        forget(ForgetSequenceRequest) -> ForgetSequenceResponse: KeysForget,
    }
}

pub(crate) async fn write(
    context: &Arc<ServiceContext>,
    request: v1::WriteKeysRequest,
) -> Result<Outgoing<v1::WriteKeysResponse>, ApiError> {
    check_size(context, &request)?;
    let guard = validate::guard(request.guard)?;
    let guard = guard.ok_or(Invalid::Argument("guard: required"))?;
    let (permit, write) = match request.write {
        Some(WriteOp::Put(put)) => {
            let put = convert::put(put);
            txn::check_put(&put).map_err(wrong)?;
            (WritePermit::of_put(context, &put).await?, Write::Put(put))
        }
        Some(WriteOp::Delete(delete)) => {
            let delete = convert::delete(delete);
            txn::check_delete(&delete).map_err(wrong)?;
            let permit = WritePermit::of_delete(context, &delete).await?;
            (permit, Write::DeleteRange(delete))
        }
        Some(WriteOp::Txn(txn)) => {
            let txn = convert::txn(txn);
            txn::check(&txn, context.settings.max_txn_ops).map_err(wrong)?;
            (WritePermit::of_txn(context, &txn).await?, Write::Txn(txn))
        }
        None => return Err(Invalid::Argument("write: required").into()),
    };
    let write = GuardedWrite {
        guard: Some(guard),
        write: Some(write),
    };
    let response = context.command(Body::GuardedWrite(write)).await?;
    let header = context.header(response.revision, response.term);
    let revision = response.revision;
    let reply = match response.body {
        AnswerBody::Operation(reply) => reply.map_err(wrong)?,
        AnswerBody::Txn(reply) => OperationReply::Txn(reply.map_err(wrong)?),
        _ => return Err(UNEXPECTED_RESPONSE),
    };
    let build = move || v1::WriteKeysResponse {
        header,
        written: written(reply, revision),
    };
    Ok(permit.respond(build, split).await)
}

fn written(reply: OperationReply, revision: Revision) -> Option<Written> {
    let header = convert::header_of(revision);
    Some(match reply {
        OperationReply::Put(previous) => Written::Put(PutResponse {
            header,
            prev_kv: previous.map(convert::key_value),
        }),
        OperationReply::DeleteRange { deleted, previous } => {
            Written::Delete(convert::deleted(header, deleted, previous))
        }
        OperationReply::Txn(reply) => Written::Txn(convert::transacted(header, reply, revision)),
        // A range is no write.
        OperationReply::Range(_) => return None,
    })
}

fn split(mut response: v1::WriteKeysResponse) -> Encoding {
    let written = match response.written.take() {
        Some(Written::Delete(it)) => encode::deleted(it).nested(WRITTEN_DELETE),
        Some(Written::Txn(it)) => encode::txn(it).nested(WRITTEN_TXN),
        written => {
            return Encoding::of(v1::WriteKeysResponse {
                written,
                ..response
            });
        }
    };
    Encoding::of(response).then(written)
}

fn lacks_request_id(number: Option<&v1::RequestNumber>) -> bool {
    number.is_none_or(|number| number.request == 0)
}

fn check_size(context: &ServiceContext, request: &impl Message) -> Result<(), ApiError> {
    if request.encoded_len() > context.settings.max_request_bytes {
        Err(ApiError::Wrong("the request is too large".to_owned()))
    } else {
        Ok(())
    }
}

fn wrong(error: TxnError) -> ApiError {
    match error {
        TxnError::Revision(error) => error.into(),
        TxnError::SessionNotAlive(_) => {
            ApiError::Rejected(Rejection::Sequence(sequence::Rejection::NoLease))
        }
        error => ApiError::Wrong(error.to_string()),
    }
}

pub(crate) async fn next(
    context: &Arc<ServiceContext>,
    request: v1::NextKeyRequest,
) -> Result<v1::NextKeyResponse, ApiError> {
    check_size(context, &request)?;
    let number = match request.session_id {
        0 if lacks_request_id(request.number.as_ref()) => Request::default(),
        0 => return Err(Invalid::Argument("number: only allowed with a session").into()),
        _ => validate::number(request.number)?,
    };
    let next = SequenceNext {
        value: request.value,
        lease: request.lease,
    };
    let command = SequenceCommand {
        session_id: request.session_id,
        request: Some(number),
        name: request.name.clone(),
        command: Some(Command::Next(next)),
    };
    let (header, reply) = sequenced(context, request.guard, command).await?;
    let sequence::Reply::Next(number) = reply else {
        return Err(REQUEST_ID_REUSED.into());
    };
    let key = sequence::key(&request.name, number);
    Ok(v1::NextKeyResponse {
        header,
        number,
        key,
    })
}

pub(crate) async fn forget(
    context: &ServiceContext,
    request: v1::ForgetSequenceRequest,
) -> Result<v1::ForgetSequenceResponse, ApiError> {
    let command = SequenceCommand {
        name: request.name,
        command: Some(Command::Forget(true)),
        ..SequenceCommand::default()
    };
    let (header, _) = sequenced(context, None, command).await?;
    Ok(v1::ForgetSequenceResponse { header })
}

async fn sequenced(
    context: &ServiceContext,
    guard: Option<v1::Guard>,
    command: SequenceCommand,
) -> Result<(Header, sequence::Reply), ApiError> {
    validate::lock_name(&command.name)?;
    let command = Guarded {
        guard: validate::guard(guard)?,
        ..command.into()
    };
    match run(context, command).await? {
        (header, Reply::Sequence(reply)) => Ok((header, reply)),
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}
