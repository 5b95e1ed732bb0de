//! Guards, which make a request depend on a held lock or leadership.

use conclave_proto::v1::Guard;

pub(crate) fn exclusive(name: String, token: u64) -> Guard {
    Guard {
        allow_shared: false,
        ..any_holder(name, token)
    }
}

pub(crate) fn any_holder(name: String, token: u64) -> Guard {
    Guard {
        name,
        token,
        allow_shared: true,
    }
}
