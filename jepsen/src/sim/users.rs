//! Authentication in the simulator. Ordinary clients share one user with full read and write access,
//! so none of their requests may ever be denied. The operator is root. It adds the users while
//! clients run, then repeatedly enables and disables authentication, and grants and revokes the role
//! of a guest.

use std::sync::Arc;

use bytes::Bytes;
use conclave_core::auth::{Caller, Login, ROOT};
use conclave_proto::internal::{
    AddUser, ChangeAuth, Permission, RolePermission, UserRole, change_auth::Change, permission,
};

use crate::checkers::permissions::{Outsider, Rules};

const CLIENT: &str = "client";
const GUEST: &str = "guest";
/// The key that outsiders read and write.
pub(crate) const SECRET: &[u8] = b"secret";
/// The number of changes that add the users.
pub(crate) const SET_UP_CHANGES: u64 = 9;

/// The identity of a client or the operator.
pub(crate) fn caller(is_operator: bool) -> Caller {
    certified(if is_operator { ROOT } else { CLIENT })
}

pub(crate) fn outsider(who: Outsider) -> Caller {
    match who {
        Outsider::Anonymous => Caller::Nobody,
        Outsider::Guest => certified(GUEST),
    }
}

/// A user as authenticated by a certificate.
fn certified(user: &str) -> Caller {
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
    let everything = |role: &str| RolePermission {
        role: role.to_owned(),
        permission: Some(Permission {
            kind: permission::Kind::Readwrite.into(),
            key: Bytes::from_static(b"\0"),
            end: Bytes::from_static(b"\0"),
        }),
    };
    let change = match number {
        0 => Change::AddUser(user(ROOT)),
        1 => Change::GrantRole(role(ROOT)),
        2 => Change::AddUser(user(CLIENT)),
        3 => Change::AddRole(CLIENT.to_owned()),
        4 => Change::GrantPermission(everything(CLIENT)),
        5 => Change::GrantRole(role(CLIENT)),
        6 => Change::AddUser(user(GUEST)),
        7 => Change::AddRole(GUEST.to_owned()),
        8 => Change::GrantPermission(everything(GUEST)),
        _ => match (number - SET_UP_CHANGES) % 4 {
            0 => Change::Enable(Bytes::from_static(b"a key that signs tokens")),
            1 => Change::GrantRole(role(GUEST)),
            2 => Change::RevokeRole(role(GUEST)),
            _ => Change::Disable(true),
        },
    };
    ChangeAuth {
        change: Some(change),
    }
}

/// What a successful change means for outsiders.
pub(crate) fn follow(rules: &mut Rules, change: &ChangeAuth) {
    match &change.change {
        Some(Change::Enable(_)) => rules.is_enabled = true,
        Some(Change::Disable(_)) => rules.is_enabled = false,
        Some(Change::GrantRole(it)) if it.user == GUEST => rules.guest_has_role = true,
        Some(Change::RevokeRole(it)) if it.user == GUEST => rules.guest_has_role = false,
        _ => {}
    }
}
