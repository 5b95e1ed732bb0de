//! Translates a proxy's error pages, which tonic would report as malformed gRPC responses.

use tonic::{
    Code, Status,
    codegen::http::{Response, StatusCode},
};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::error::{AuthFailure, ERROR_DOMAIN};

/// The status for an HTTP error that does not come from a gRPC server.
pub(super) fn status_of<B>(response: &Response<B>) -> Option<Status> {
    let code = response.status();
    if code == StatusCode::OK || response.headers().contains_key("grpc-status") {
        return None;
    }
    let message = format!("a proxy responded with HTTP {code}");
    Some(match code {
        StatusCode::PAYLOAD_TOO_LARGE => Status::with_error_details(
            Code::InvalidArgument,
            format!("the request is too large: {message}"),
            ErrorDetails::with_error_info("INVALID_ARGUMENT", ERROR_DOMAIN, []),
        ),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            let mut status = Status::permission_denied(message);
            AuthFailure::Refused.mark(&mut status);
            status
        }
        StatusCode::NOT_FOUND => Status::unimplemented(message),
        _ => Status::unavailable(message),
    })
}
