//! Authentication in the simulator. All clients share one user with full read and write access, and
//! the operator is root. The operator adds the users while clients run, then repeatedly enables and
//! disables authentication. No request may ever be denied.

use std::sync::Arc;

use bytes::Bytes;
use conclave_core::auth::{Caller, Login, ROOT};
use conclave_proto::internal::{
    AddUser, ChangeAuth, Permission, RolePermission, UserRole, change_auth::Change, permission,
};

const CLIENT: &str = "client";

/// The identity of a client or the operator, as authenticated by a certificate.
pub(crate) fn caller(is_operator: bool) -> Caller {
    let user = if is_operator { ROOT } else { CLIENT };
    Caller::User(Arc::new(Login {
        user: user.to_owned(),
        revision: u64::MAX,
    }))
}

/// The operator's change number `number`, counting from 0.
pub(crate) fn change(number: u64) -> ChangeAuth {
    let user = |name: &str| AddUser {
        name: name.to_owned(),
        password_hash: String::new(),
    };
    let role = |name: &str| UserRole {
        user: name.to_owned(),
        role: name.to_owned(),
    };
    let everything = Permission {
        kind: permission::Kind::Readwrite.into(),
        key: Bytes::from_static(b"\0"),
        end: Bytes::from_static(b"\0"),
    };
    let change = match number {
        0 => Change::AddUser(user(ROOT)),
        1 => Change::GrantRole(role(ROOT)),
        2 => Change::AddUser(user(CLIENT)),
        3 => Change::AddRole(CLIENT.to_owned()),
        4 => Change::GrantPermission(RolePermission {
            role: CLIENT.to_owned(),
            permission: Some(everything),
        }),
        5 => Change::GrantRole(role(CLIENT)),
        _ if number.is_multiple_of(2) => {
            Change::Enable(Bytes::from_static(b"a key that signs tokens"))
        }
        _ => Change::Disable(true),
    };
    ChangeAuth {
        change: Some(change),
    }
}
