//! One step of `conclave auth apply`. Its descriptions never contain a password.

use conclave_client::{Access, Error, KeyRange, Resource, Users};
use serde_json::{Value, json};

use super::{ROOT, access_name, end};
use crate::common::output::{plain, shown};

/// The first key and the end of a permission.
pub(super) type Range = (Vec<u8>, Vec<u8>);

/// The first field names the user or role that changes.
#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    AddRole(&'a str),
    DeleteRole(&'a str),
    Permit(&'a str, &'a Range, Access),
    Forbid(&'a str, &'a Range),
    AddUser(&'a str, Option<&'a str>),
    DeleteUser(&'a str),
    SetPassword(&'a str, &'a str),
    Grant(&'a str, &'a str),
    Revoke(&'a str, &'a str),
}

impl Change<'_> {
    pub(super) async fn make(self, users: &Users) -> Result<(), Error> {
        let keys = |(key, end): &Range| Resource::keys(KeyRange::between(key.clone(), end.clone()));
        match self {
            Self::AddRole(role) => users.add_role(role).await,
            Self::DeleteRole(role) => users.delete_role(role).await,
            Self::Permit(role, range, access) => users.permit(role, access, &keys(range)).await,
            Self::Forbid(role, range) => users.forbid(role, &keys(range)).await,
            // An empty password never authenticates. Unlike none, it can be changed later.
            Self::AddUser(user, password) => users.add(user, password.or(Some(""))).await,
            Self::DeleteUser(user) => users.delete(user).await,
            Self::SetPassword(user, password) => users.change_password(user, password).await,
            Self::Grant(user, role) => users.grant(user, role).await,
            Self::Revoke(user, role) => users.revoke(user, role).await,
        }
    }

    /// Whether `caller` could make no further change after this one.
    pub(super) fn demotes(self, caller: &str) -> bool {
        matches!(self, Self::DeleteUser(user) | Self::Revoke(user, ROOT) if user == caller)
    }

    /// Likewise, if its login depends on its password.
    pub(super) fn may_lock_out(self, caller: &str) -> bool {
        self.demotes(caller) || matches!(self, Self::SetPassword(user, _) if user == caller)
    }

    pub(super) fn text(self) -> String {
        let keys = |(key, until): &Range| match (&key[..], &until[..]) {
            (_, []) => shown(key),
            ([0], [0]) => "everything".to_owned(),
            _ => format!("{} up to {}", shown(key), end(until)),
        };
        plain(&match self {
            Self::AddRole(role) => format!("role {role}: add"),
            Self::DeleteRole(role) => format!("role {role}: delete"),
            Self::Permit(role, range, access) => {
                format!(
                    "role {role}: set {} on {}",
                    access_name(access),
                    keys(range)
                )
            }
            Self::Forbid(role, range) => format!("role {role}: revoke {}", keys(range)),
            Self::AddUser(user, _) => format!("user {user}: add"),
            Self::DeleteUser(user) => format!("user {user}: delete"),
            Self::SetPassword(user, _) => format!("user {user}: set the password"),
            Self::Grant(user, role) => format!("user {user}: grant {role}"),
            Self::Revoke(user, role) => format!("user {user}: revoke {role}"),
        })
    }

    /// The `action` is the command that makes the same change.
    pub(super) fn json(self) -> Value {
        match self {
            Self::AddRole(role) => json!({ "action": "role add", "role": role }),
            Self::DeleteRole(role) => json!({ "action": "role delete", "role": role }),
            Self::Permit(role, (key, until), access) => json!({
                "action": "role grant", "role": role, "key": shown(key), "end": end(until),
                "access": access_name(access),
            }),
            Self::Forbid(role, (key, until)) => json!({
                "action": "role revoke", "role": role, "key": shown(key), "end": end(until),
            }),
            Self::AddUser(user, _) => json!({ "action": "user add", "user": user }),
            Self::DeleteUser(user) => json!({ "action": "user delete", "user": user }),
            Self::SetPassword(user, _) => json!({ "action": "user passwd", "user": user }),
            Self::Grant(user, role) => {
                json!({ "action": "user grant", "user": user, "role": role })
            }
            Self::Revoke(user, role) => {
                json!({ "action": "user revoke", "user": user, "role": role })
            }
        }
    }
}
