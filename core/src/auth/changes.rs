//! Changes to users and roles, following etcd's rules.

use bytes::Bytes;
use conclave_proto::internal::{
    AddUser, ChangeAuth, CheckpointAuth, CheckpointRole, CheckpointUser, Permission,
    RolePermission, UserRole, change_auth::Change, permission,
};

use super::{Auth, EffectivePermissions, Kind, ROOT, Role, User, range_set::RangeSet};

/// Why a change to users or roles was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "documented by the error messages")]
pub enum Refusal {
    #[error("root user does not exist")]
    RootUserMissing,
    #[error("root user does not have root role")]
    RootRoleMissing,
    #[error("user name is empty")]
    UserNameEmpty,
    #[error("user name already exists")]
    UserExists,
    #[error("user name not found")]
    UserNotFound,
    #[error("role name is empty")]
    RoleNameEmpty,
    #[error("role name already exists")]
    RoleExists,
    #[error("role name not found")]
    RoleNotFound,
    #[error("role is not granted to the user")]
    RoleNotGranted,
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// The change would leave no administrator, or the permission's key range is empty.
    #[error("invalid auth management")]
    Invalid,
}

impl Auth {
    /// Applies a change. Returns `None` if this version does not know it.
    pub(crate) fn change(&mut self, change: ChangeAuth) -> Option<Result<(), Refusal>> {
        Some(match change.change? {
            Change::Enable(key) => self.enable(key),
            Change::Disable(_) => {
                if self.is_enabled {
                    self.is_enabled = false;
                    self.key = Bytes::new();
                    self.revision += 1;
                }
                Ok(())
            }
            Change::AddUser(user) => self.add_user(user),
            Change::DeleteUser(name) => self.delete_user(&name),
            Change::ChangePassword(user) => self.change_password(user),
            Change::GrantRole(grant) => self.grant_role(grant),
            Change::RevokeRole(grant) => self.revoke_role(&grant),
            Change::AddRole(name) => self.add_role(name),
            Change::DeleteRole(name) => self.delete_role(&name),
            Change::GrantPermission(grant) => self.grant_permission(grant),
            Change::RevokePermission(grant) => self.revoke_permission(&grant),
        })
    }

    fn enable(&mut self, key: Bytes) -> Result<(), Refusal> {
        if self.is_enabled {
            return Ok(());
        }
        let root = self.users.get(ROOT).ok_or(Refusal::RootUserMissing)?;
        if !root.roles.contains(ROOT) {
            return Err(Refusal::RootRoleMissing);
        }
        self.is_enabled = true;
        self.key = key;
        Ok(())
    }

    fn add_user(&mut self, user: AddUser) -> Result<(), Refusal> {
        let AddUser {
            name,
            password_hash,
        } = user;
        if name.is_empty() {
            return Err(Refusal::UserNameEmpty);
        }
        if self.users.contains_key(&name) {
            return Err(Refusal::UserExists);
        }
        self.revision += 1;
        let user = User {
            password_hash,
            roles: Default::default(),
            password_revision: self.revision,
            rights: EffectivePermissions::default(),
        };
        self.users.insert(name, user);
        Ok(())
    }

    fn delete_user(&mut self, name: &str) -> Result<(), Refusal> {
        if self.is_enabled && name == ROOT {
            return Err(Refusal::Invalid);
        }
        self.users.remove(name).ok_or(Refusal::UserNotFound)?;
        self.revision += 1;
        Ok(())
    }

    fn change_password(&mut self, change: AddUser) -> Result<(), Refusal> {
        let user = self.users.get_mut(&change.name);
        let user = user.ok_or(Refusal::UserNotFound)?;
        self.revision += 1;
        // As in etcd, a user created without a password never gets one.
        if !user.password_hash.is_empty() {
            user.password_hash = change.password_hash;
        }
        user.password_revision = self.revision;
        Ok(())
    }

    fn grant_role(&mut self, UserRole { user, role }: UserRole) -> Result<(), Refusal> {
        let of = self.users.get_mut(&user).ok_or(Refusal::UserNotFound)?;
        if role != ROOT && !self.roles.contains_key(&role) {
            return Err(Refusal::RoleNotFound);
        }
        if of.roles.insert(role) {
            self.revision += 1;
            self.recompute_permissions(&user);
        }
        Ok(())
    }

    fn revoke_role(&mut self, UserRole { user, role }: &UserRole) -> Result<(), Refusal> {
        if self.is_enabled && user == ROOT && role == ROOT {
            return Err(Refusal::Invalid);
        }
        let of = self.users.get_mut(user).ok_or(Refusal::UserNotFound)?;
        if !of.roles.remove(role) {
            return Err(Refusal::RoleNotGranted);
        }
        self.revision += 1;
        self.recompute_permissions(user);
        Ok(())
    }

    fn add_role(&mut self, name: String) -> Result<(), Refusal> {
        if name.is_empty() {
            return Err(Refusal::RoleNameEmpty);
        }
        if self.roles.contains_key(&name) {
            return Err(Refusal::RoleExists);
        }
        self.revision += 1;
        self.roles.insert(name, Role::default());
        Ok(())
    }

    fn delete_role(&mut self, name: &str) -> Result<(), Refusal> {
        if self.is_enabled && name == ROOT {
            return Err(Refusal::Invalid);
        }
        self.roles.remove(name).ok_or(Refusal::RoleNotFound)?;
        self.revision += 1;
        for user in self.users_of(name) {
            if let Some(user) = self.users.get_mut(&user) {
                user.roles.remove(name);
            }
            self.recompute_permissions(&user);
        }
        Ok(())
    }

    fn grant_permission(&mut self, grant: RolePermission) -> Result<(), Refusal> {
        let RolePermission { role, permission } = grant;
        let Permission { kind, key, end } = permission.unwrap_or_default();
        let is_range = end.is_empty() || end[..] == [0] || key < end;
        if key.is_empty() || !is_range {
            return Err(Refusal::Invalid);
        }
        let of = self.roles.get_mut(&role).ok_or(Refusal::RoleNotFound)?;
        of.permissions.insert((key, end), kind_of(kind));
        self.revision += 1;
        self.recompute_permissions_of(&role);
        Ok(())
    }

    fn revoke_permission(&mut self, grant: &RolePermission) -> Result<(), Refusal> {
        let of = self.roles.get_mut(&grant.role);
        let of = of.ok_or(Refusal::RoleNotFound)?;
        let permission = grant.permission.clone().unwrap_or_default();
        let range = (permission.key, permission.end);
        let removed = of.permissions.remove(&range);
        removed.ok_or(Refusal::PermissionNotGranted)?;
        self.revision += 1;
        self.recompute_permissions_of(&grant.role);
        Ok(())
    }

    fn users_of(&self, role: &str) -> Vec<String> {
        let users = self.users.iter();
        let users = users.filter(|(_, user)| user.roles.contains(role));
        users.map(|(name, _)| name.clone()).collect()
    }

    fn recompute_permissions_of(&mut self, role: &str) {
        for user in self.users_of(role) {
            self.recompute_permissions(&user);
        }
    }

    fn recompute_permissions(&mut self, name: &str) {
        let Some(user) = self.users.get_mut(name) else {
            return;
        };
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        let all: Vec<_> = roles.flat_map(|role| &role.permissions).collect();
        let permitted_keys = |other: Kind| {
            let permitted = all.iter().filter(|(_, kind)| **kind != other);
            RangeSet::union(permitted.map(|((key, end), _)| (key, end)))
        };
        user.rights = EffectivePermissions {
            is_root: user.roles.contains(ROOT),
            reads: permitted_keys(Kind::Write),
            writes: permitted_keys(Kind::Read),
        };
    }

    /// The checkpoint records; `None` in the default state.
    pub(crate) fn to_records(
        &self,
    ) -> Option<(CheckpointAuth, Vec<CheckpointUser>, Vec<CheckpointRole>)> {
        if *self == Self::default() {
            return None;
        }
        let auth = CheckpointAuth {
            is_enabled: self.is_enabled,
            revision: self.revision,
            key: self.key.clone(),
        };
        let users = self.users.iter().map(|(name, user)| CheckpointUser {
            name: name.clone(),
            password_hash: user.password_hash.clone(),
            roles: user.roles.iter().cloned().collect(),
            password_revision: user.password_revision,
        });
        let roles = self.roles.iter().map(|(name, role)| CheckpointRole {
            name: name.clone(),
            permissions: role.permissions.iter().map(permission).collect(),
        });
        Some((auth, users.collect(), roles.collect()))
    }

    pub(crate) fn restore(&mut self, auth: CheckpointAuth) {
        let CheckpointAuth {
            is_enabled,
            revision,
            key,
        } = auth;
        self.is_enabled = is_enabled;
        self.revision = revision;
        self.key = key;
    }

    /// Roles must be restored before the users that have them.
    pub(crate) fn restore_user(&mut self, user: CheckpointUser) {
        let CheckpointUser {
            name,
            password_hash,
            roles,
            password_revision,
        } = user;
        let user = User {
            password_hash,
            roles: roles.into_iter().collect(),
            password_revision,
            rights: EffectivePermissions::default(),
        };
        self.users.insert(name.clone(), user);
        self.recompute_permissions(&name);
    }

    pub(crate) fn restore_role(&mut self, role: CheckpointRole) {
        let permissions = role.permissions.into_iter();
        let permissions = permissions.map(|it| ((it.key, it.end), kind_of(it.kind)));
        let permissions = permissions.collect();
        self.roles.insert(role.name, Role { permissions });
    }
}

fn permission(((key, end), kind): (&(Bytes, Bytes), &Kind)) -> Permission {
    let kind = match kind {
        Kind::Read => permission::Kind::Read,
        Kind::Write => permission::Kind::Write,
        Kind::ReadWrite => permission::Kind::Readwrite,
    };
    Permission {
        kind: kind.into(),
        key: key.clone(),
        end: end.clone(),
    }
}

fn kind_of(kind: i32) -> Kind {
    match permission::Kind::try_from(kind) {
        Ok(permission::Kind::Write) => Kind::Write,
        Ok(permission::Kind::Readwrite) => Kind::ReadWrite,
        Ok(permission::Kind::Read) | Err(_) => Kind::Read,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::auth::{Caller, Denied, Login};

    fn user(name: &str) -> AddUser {
        AddUser {
            name: name.to_owned(),
            password_hash: "hash".to_owned(),
        }
    }

    fn role(user: &str, role: &str) -> UserRole {
        UserRole {
            user: user.to_owned(),
            role: role.to_owned(),
        }
    }

    fn permission(role: &str, key: &'static str, end: &'static str) -> RolePermission {
        RolePermission {
            role: role.to_owned(),
            permission: Some(Permission {
                kind: permission::Kind::Readwrite.into(),
                key: key.into(),
                end: end.into(),
            }),
        }
    }

    fn change(auth: &mut Auth, change: Change) -> Result<(), Refusal> {
        let known = auth.change(ChangeAuth {
            change: Some(change),
        });
        known.unwrap()
    }

    /// Authentication is enabled, and alice has access to the prefix `a/`.
    fn auth() -> Auth {
        let mut auth = Auth::default();
        for step in [
            Change::AddUser(user(ROOT)),
            Change::GrantRole(role(ROOT, ROOT)),
            Change::AddUser(user("alice")),
            Change::AddRole("r".to_owned()),
            Change::GrantRole(role("alice", "r")),
            Change::GrantPermission(permission("r", "a/", "a0")),
            Change::Enable("key".into()),
        ] {
            change(&mut auth, step).unwrap();
        }
        auth
    }

    fn caller(user: &str, revision: u64) -> Caller {
        let user = user.to_owned();
        Caller::User(Arc::new(Login { user, revision }))
    }

    fn may_write(auth: &Auth, caller: &Caller, key: &'static str) -> Result<(), Denied> {
        auth.permit(caller)?.write(&key.into(), &Bytes::new())
    }

    #[test]
    fn roles_grant_permissions_and_root_has_all() {
        let mut auth = auth();
        let alice = caller("alice", auth.revision());
        let root = caller(ROOT, auth.revision());
        assert_eq!(may_write(&auth, &alice, "a/1"), Ok(()));
        assert_eq!(may_write(&auth, &alice, "b"), Err(Denied::NotPermitted));
        assert_eq!(may_write(&auth, &root, "b"), Ok(()));
        assert_eq!(may_write(&auth, &Caller::Member, "b"), Ok(()));
        assert_eq!(
            may_write(&auth, &Caller::Nobody, "a/1"),
            Err(Denied::Nobody)
        );
        assert!(auth.permit(&alice).unwrap().administer().is_err());

        change(
            &mut auth,
            Change::RevokePermission(permission("r", "a/", "a0")),
        )
        .unwrap();
        assert_eq!(may_write(&auth, &alice, "a/1"), Err(Denied::NotPermitted));
        change(&mut auth, Change::Disable(true)).unwrap();
        assert_eq!(may_write(&auth, &Caller::Nobody, "b"), Ok(()));
    }

    #[test]
    fn only_its_own_password_change_ends_a_login() {
        let mut auth = auth();
        let alice = caller("alice", auth.revision());
        change(&mut auth, Change::AddUser(user("bob"))).unwrap();
        change(&mut auth, Change::ChangePassword(user("bob"))).unwrap();
        assert_eq!(may_write(&auth, &alice, "a/1"), Ok(()));
        change(&mut auth, Change::ChangePassword(user("alice"))).unwrap();
        assert_eq!(may_write(&auth, &alice, "a/1"), Err(Denied::LoginOver));
        let alice = caller("alice", auth.revision());
        change(&mut auth, Change::DeleteUser("alice".to_owned())).unwrap();
        change(&mut auth, Change::AddUser(user("alice"))).unwrap();
        assert_eq!(may_write(&auth, &alice, "a/1"), Err(Denied::LoginOver));
        let certified = caller("nobody", u64::MAX);
        let denied = may_write(&auth, &certified, "a/1");
        assert_eq!(denied, Err(Denied::NotPermitted));
    }

    #[test]
    fn root_cannot_be_locked_out() {
        let mut auth = auth();
        let before = auth.clone();
        for step in [
            Change::DeleteUser(ROOT.to_owned()),
            Change::RevokeRole(role(ROOT, ROOT)),
            Change::DeleteRole(ROOT.to_owned()),
            Change::GrantPermission(permission("r", "", "")),
            Change::GrantPermission(permission("r", "b", "a")),
        ] {
            assert_eq!(change(&mut auth, step), Err(Refusal::Invalid));
        }
        assert_eq!(auth, before);
        let mut fresh = Auth::default();
        let enable = || Change::Enable("key".into());
        assert_eq!(change(&mut fresh, enable()), Err(Refusal::RootUserMissing));
        change(&mut fresh, Change::AddUser(user(ROOT))).unwrap();
        assert_eq!(change(&mut fresh, enable()), Err(Refusal::RootRoleMissing));
    }
}
