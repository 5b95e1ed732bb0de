//! The paths and errors of the native API.

use axum::http::StatusCode;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use serde_json::{Value, json};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::etcd;
use crate::node::status::DOMAIN;

pub(super) const PREFIX: &str = "/v1/";
const MAY_HAVE_APPLIED: &str = "may_have_applied";
const PACKAGE: &str = "conclave.v1";
/// It only multiplexes the other services, in binary.
const CHANNEL: &str = "Channel";
/// HTTP libraries take these to mean that nothing happened, and repeat even a POST.
const REPEATED: [StatusCode; 2] = [
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::SERVICE_UNAVAILABLE,
];
/// The streams that only report events. They never end in silence.
pub(super) const SUBSCRIPTIONS: [&str; 2] = [
    "/conclave.v1.Election/Observe",
    "/conclave.v1.Session/Watch",
];

/// Each method with its path, such as `/v1/lock/force_release`.
pub(super) fn methods(schemas: &DescriptorPool) -> Vec<(String, MethodDescriptor)> {
    let services = schemas.services();
    let services = services.filter(|it| it.package_name() == PACKAGE && it.name() != CHANNEL);
    let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    let path = |method: &MethodDescriptor| {
        let service = snake_case(method.parent_service().name());
        format!("{PREFIX}{service}/{}", snake_case(method.name()))
    };
    methods.map(|method| (path(&method), method)).collect()
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(c.to_ascii_lowercase());
    }
    snake
}

/// The HTTP status and body of an error. Every error has a reason, also if the transport caused it.
pub(super) fn error(status: &Status) -> (StatusCode, Value) {
    let (http, reason, mut metadata) = match status.get_details_error_info() {
        Some(info) => (http_code(status.code()), info.reason, info.metadata),
        None => {
            let (http, reason, may_have_applied) = of_transport(status.code());
            let metadata = [(MAY_HAVE_APPLIED.to_owned(), may_have_applied.to_string())];
            (http, reason.to_owned(), metadata.into())
        }
    };
    let may_have_applied = metadata.remove(MAY_HAVE_APPLIED);
    let may_have_applied = may_have_applied.is_some_and(|it| it == "true");
    let body = json!({
        "code": i32::from(status.code()),
        "reason": reason,
        "message": status.message(),
        MAY_HAVE_APPLIED: may_have_applied,
        "metadata": metadata,
    });
    if may_have_applied && REPEATED.contains(&http) {
        (StatusCode::INTERNAL_SERVER_ERROR, body)
    } else {
        (http, body)
    }
}

/// Marks an error in a later message of a request stream: earlier ones may have been applied.
pub(super) fn after_earlier_requests(status: &Status) -> Status {
    let (_, reason, _) = of_transport(status.code());
    let metadata = [(MAY_HAVE_APPLIED.to_owned(), true.to_string())];
    let details = ErrorDetails::with_error_info(reason, DOMAIN, metadata);
    Status::with_error_details(status.code(), status.message(), details)
}

/// A rejection because of the cluster's state is a conflict. That includes a wait's own timeout,
/// which proxies would retry if it were a 504.
fn http_code(code: Code) -> StatusCode {
    match code {
        Code::FailedPrecondition | Code::Cancelled | Code::DeadlineExceeded => StatusCode::CONFLICT,
        code => etcd::http_code(code),
    }
}

/// The HTTP status, the reason, and whether the call may have been applied, for an error that no
/// service produced.
fn of_transport(code: Code) -> (StatusCode, &'static str, bool) {
    match code {
        Code::InvalidArgument => (StatusCode::BAD_REQUEST, "INVALID_ARGUMENT", false),
        // The limits for JSON and for protobuf, respectively.
        Code::ResourceExhausted | Code::OutOfRange => {
            (StatusCode::PAYLOAD_TOO_LARGE, "REQUEST_TOO_LARGE", false)
        }
        Code::Unimplemented => (StatusCode::NOT_FOUND, "UNKNOWN_METHOD", false),
        Code::PermissionDenied => (StatusCode::FORBIDDEN, "PERMISSION_DENIED", false),
        Code::DeadlineExceeded => (StatusCode::GATEWAY_TIMEOUT, "OUTCOME_UNKNOWN", true),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "OUTCOME_UNKNOWN", true),
    }
}
