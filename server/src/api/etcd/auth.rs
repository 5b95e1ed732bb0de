//! `etcdserverpb.Auth`: users, passwords and roles.

use std::sync::Arc;

use async_trait::async_trait;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use conclave_core::{
    auth::{Auth, Caller, Kind, ROOT, Refusal as Unchanged},
    replica::{AnswerBody, Query},
};
use conclave_proto::{
    etcd::{
        authpb::{self, permission::Type},
        etcdserverpb::{
            AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
            AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
            AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
            AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
            AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
            AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse,
            AuthUserChangePasswordRequest, AuthUserChangePasswordResponse, AuthUserDeleteRequest,
            AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse,
            AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthUserListRequest,
            AuthUserListResponse, AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse,
            AuthenticateRequest, AuthenticateResponse, ResponseHeader, auth_server,
        },
    },
    internal::{
        AddUser, ChangeAuth, Permission, RolePermission, UserRole, change_auth::Change,
        command::Body, permission,
    },
};
use tonic::{Request, Response, Status};

use super::{
    Etcd,
    status::{AuthError, Error},
};
use crate::{
    auth::{passwords::Attempt, rejections::Proof},
    etcd_format::LOCKED,
    methods::Method,
    node::{caller, status::ApiError},
    random,
};

const UNEXPECTED_RESPONSE: Error = Error::Api(ApiError::Internal("Auth"));

#[derive(Clone, Debug)]
pub(super) struct AuthService(pub(super) Etcd);

/// Implements each RPC by calling the function of the same name.
macro_rules! calls {
    ($($name:ident($Request:ident) -> $Response:ident: $Method:ident,)*) => {
        #[async_trait]
        impl auth_server::Auth for AuthService {
            $(async fn $name(
                &self,
                request: Request<$Request>,
            ) -> Result<Response<$Response>, Status> {
                let etcd = &self.0;
                let work = |request| $name(etcd, request);
                etcd.serve(Method::$Method, request, work).await
            })*
        }
    };
}

calls! {
    auth_enable(AuthEnableRequest) -> AuthEnableResponse: AuthEnable,
    auth_disable(AuthDisableRequest) -> AuthDisableResponse: AuthDisable,
    auth_status(AuthStatusRequest) -> AuthStatusResponse: AuthStatus,
    authenticate(AuthenticateRequest) -> AuthenticateResponse: Authenticate,
    user_add(AuthUserAddRequest) -> AuthUserAddResponse: UserAdd,
    user_get(AuthUserGetRequest) -> AuthUserGetResponse: UserGet,
    user_list(AuthUserListRequest) -> AuthUserListResponse: UserList,
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse: UserDelete,
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse:
        UserChangePassword,
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse: UserGrantRole,
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse: UserRevokeRole,
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse: RoleAdd,
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse: RoleGet,
    role_list(AuthRoleListRequest) -> AuthRoleListResponse: RoleList,
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse: RoleDelete,
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse:
        RoleGrantPermission,
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse:
        RoleRevokePermission,
}

async fn auth_enable(etcd: &Etcd, _: AuthEnableRequest) -> Result<AuthEnableResponse, Error> {
    if etcd.settings.admits_clients_as_peers() && !etcd.handle.status().auth.is_enabled() {
        return Err(Error::SharedCa);
    }
    let key = random::random_key();
    let header = change(etcd, Change::Enable(key)).await?;
    tracing::info!("authentication enabled");
    Ok(AuthEnableResponse { header })
}

/// Enables authentication with this password for root, unless it is enabled. May be repeated.
pub(crate) async fn create_root(etcd: &Etcd, password: &str) -> Result<(), Error> {
    let (_, auth) = read(etcd).await?;
    if auth.is_enabled() {
        return Ok(());
    }
    let root = AddUser {
        name: ROOT.to_owned(),
        password_hash: hashed(etcd, password.to_owned(), "").await?,
    };
    if auth.users().contains_key(ROOT) {
        change(etcd, Change::ChangePassword(root)).await?;
    } else {
        change(etcd, Change::AddUser(root)).await?;
    };
    let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
    change(etcd, Change::GrantRole(UserRole { user, role })).await?;
    auth_enable(etcd, AuthEnableRequest {}).await.map(drop)
}

async fn auth_disable(etcd: &Etcd, _: AuthDisableRequest) -> Result<AuthDisableResponse, Error> {
    let header = change(etcd, Change::Disable(true)).await?;
    tracing::warn!("authentication disabled: every client that is served has full access");
    Ok(AuthDisableResponse { header })
}

async fn auth_status(etcd: &Etcd, _: AuthStatusRequest) -> Result<AuthStatusResponse, Error> {
    let (header, auth) = read(etcd).await?;
    Ok(AuthStatusResponse {
        header,
        enabled: auth.is_enabled(),
        auth_revision: auth.revision(),
    })
}

pub(super) async fn authenticate(
    etcd: &Etcd,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Error> {
    let AuthenticateRequest { name, password } = request;
    loop {
        let (header, auth) = read(etcd).await?;
        if !auth.is_enabled() {
            return Err(AuthError::Disabled.into());
        }
        let logins = &etcd.logins;
        let from = caller::address();
        let Some(user) = auth.users().get(&name) else {
            // Never log unknown usernames: they may be passwords.
            logins
                .rejections
                .report(Proof::Password, "", &from, "user not found");
            return Err(AuthError::Failed.into());
        };
        if user.password_hash.is_empty() {
            return Err(AuthError::NoPassword.into());
        }
        let attempt = Attempt {
            user: name.clone(),
            password: password.clone(),
            hash: user.password_hash.clone(),
            from,
        };
        if !logins.passwords.check(attempt).await {
            return Err(AuthError::Failed.into());
        }
        // The check is slow, so the password may have changed in the meantime.
        let (_, now) = read(etcd).await?;
        let since = now.users().get(&name).map(|user| user.password_revision);
        if now.key() == auth.key() && since == Some(user.password_revision) {
            let token = logins.token(&auth, &name);
            return Ok(AuthenticateResponse { header, token });
        }
    }
}

async fn user_add(etcd: &Etcd, request: AuthUserAddRequest) -> Result<AuthUserAddResponse, Error> {
    let has_password = !request.options.is_some_and(|options| options.no_password);
    let password_hash = if has_password {
        hashed(etcd, request.password, &request.hashed_password).await?
    } else {
        String::new()
    };
    let user = AddUser {
        name: request.name,
        password_hash,
    };
    let header = change(etcd, Change::AddUser(user)).await?;
    Ok(AuthUserAddResponse { header })
}

async fn user_get(etcd: &Etcd, request: AuthUserGetRequest) -> Result<AuthUserGetResponse, Error> {
    let (header, auth) = read(etcd).await?;
    let is_own = matches!(caller::current(), Caller::User(login) if login.user == request.name);
    if !is_own {
        administers(&auth)?;
    }
    let user = auth.users().get(&request.name);
    let user = user.ok_or(Unchanged::UserNotFound)?;
    Ok(AuthUserGetResponse {
        header,
        roles: user.roles.iter().cloned().collect(),
    })
}

async fn user_list(etcd: &Etcd, _: AuthUserListRequest) -> Result<AuthUserListResponse, Error> {
    let (header, auth) = read(etcd).await?;
    administers(&auth)?;
    let users = auth.users().keys().cloned().collect();
    Ok(AuthUserListResponse { header, users })
}

async fn user_delete(
    etcd: &Etcd,
    request: AuthUserDeleteRequest,
) -> Result<AuthUserDeleteResponse, Error> {
    let header = change(etcd, Change::DeleteUser(request.name)).await?;
    Ok(AuthUserDeleteResponse { header })
}

async fn user_change_password(
    etcd: &Etcd,
    request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Error> {
    let user = AddUser {
        name: request.name,
        password_hash: hashed(etcd, request.password, &request.hashed_password).await?,
    };
    let header = change(etcd, Change::ChangePassword(user)).await?;
    Ok(AuthUserChangePasswordResponse { header })
}

async fn user_grant_role(
    etcd: &Etcd,
    request: AuthUserGrantRoleRequest,
) -> Result<AuthUserGrantRoleResponse, Error> {
    let AuthUserGrantRoleRequest { user, role } = request;
    let header = change(etcd, Change::GrantRole(UserRole { user, role })).await?;
    Ok(AuthUserGrantRoleResponse { header })
}

async fn user_revoke_role(
    etcd: &Etcd,
    request: AuthUserRevokeRoleRequest,
) -> Result<AuthUserRevokeRoleResponse, Error> {
    let AuthUserRevokeRoleRequest { name: user, role } = request;
    let header = change(etcd, Change::RevokeRole(UserRole { user, role })).await?;
    Ok(AuthUserRevokeRoleResponse { header })
}

async fn role_add(etcd: &Etcd, request: AuthRoleAddRequest) -> Result<AuthRoleAddResponse, Error> {
    let header = change(etcd, Change::AddRole(request.name)).await?;
    Ok(AuthRoleAddResponse { header })
}

async fn role_get(etcd: &Etcd, request: AuthRoleGetRequest) -> Result<AuthRoleGetResponse, Error> {
    let (header, auth) = read(etcd).await?;
    let is_own = match caller::current() {
        Caller::User(login) => {
            let user = auth.users().get(&login.user);
            user.is_some_and(|user| user.roles.contains(&request.role))
        }
        Caller::Nobody | Caller::Member => false,
    };
    if !is_own {
        administers(&auth)?;
    }
    let role = auth.roles().get(&request.role);
    let role = role.ok_or(Unchanged::RoleNotFound)?;
    let permissions = role.permissions.iter();
    let perm = if request.role == ROOT {
        // The root role needs no permissions; etcd reports this one.
        vec![granted(
            Kind::ReadWrite,
            Bytes::new(),
            Bytes::from_static(b"\0"),
        )]
    } else {
        permissions
            .map(|((key, end), kind)| granted(*kind, key.clone(), end.clone()))
            .collect()
    };
    Ok(AuthRoleGetResponse { header, perm })
}

async fn role_list(etcd: &Etcd, _: AuthRoleListRequest) -> Result<AuthRoleListResponse, Error> {
    let (header, auth) = read(etcd).await?;
    administers(&auth)?;
    let roles = auth.roles().keys().cloned().collect();
    Ok(AuthRoleListResponse { header, roles })
}

async fn role_delete(
    etcd: &Etcd,
    request: AuthRoleDeleteRequest,
) -> Result<AuthRoleDeleteResponse, Error> {
    let header = change(etcd, Change::DeleteRole(request.role)).await?;
    Ok(AuthRoleDeleteResponse { header })
}

async fn role_grant_permission(
    etcd: &Etcd,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, Error> {
    let given = request.perm.ok_or(AuthError::PermissionNotGiven)?;
    let kind = match Type::try_from(given.perm_type) {
        Ok(Type::Read) => permission::Kind::Read,
        Ok(Type::Write) => permission::Kind::Write,
        Ok(Type::Readwrite) => permission::Kind::Readwrite,
        Err(_) => return Err(Unchanged::Invalid.into()),
    };
    let permission = Permission {
        kind: kind.into(),
        key: given.key,
        end: given.range_end,
    };
    let grant = RolePermission {
        role: request.name,
        permission: Some(permission),
    };
    let header = change(etcd, Change::GrantPermission(grant)).await?;
    Ok(AuthRoleGrantPermissionResponse { header })
}

async fn role_revoke_permission(
    etcd: &Etcd,
    request: AuthRoleRevokePermissionRequest,
) -> Result<AuthRoleRevokePermissionResponse, Error> {
    let permission = Permission {
        key: request.key,
        end: request.range_end,
        ..Permission::default()
    };
    let grant = RolePermission {
        role: request.role,
        permission: Some(permission),
    };
    let header = change(etcd, Change::RevokePermission(grant)).await?;
    Ok(AuthRoleRevokePermissionResponse { header })
}

fn granted(kind: Kind, key: Bytes, range_end: Bytes) -> authpb::Permission {
    let kind = match kind {
        Kind::Read => Type::Read,
        Kind::Write => Type::Write,
        Kind::ReadWrite => Type::Readwrite,
    };
    authpb::Permission {
        perm_type: kind.into(),
        key,
        range_end,
    }
}

/// Returns the hash to store. As in etcd, a password takes precedence over `given`, a
/// base64-encoded bcrypt hash, and a malformed hash matches no password.
async fn hashed(etcd: &Etcd, password: String, given: &str) -> Result<String, Error> {
    if password.is_empty() {
        // The `base64` tool wraps a hash over two lines.
        let hash = STANDARD.decode(given.replace(['\r', '\n'], ""));
        let hash = String::from_utf8(hash.map_err(|_| AuthError::NoPassword)?).unwrap_or_default();
        let hash = hash.trim_end();
        let is_hash = hash.is_ascii() && hash.parse::<bcrypt::HashParts>().is_ok();
        return Ok(if is_hash { hash } else { LOCKED }.to_owned());
    }
    let hash = etcd.logins.passwords.hash(password).await;
    hash.ok_or_else(|| AuthError::PasswordTooLong.into())
}

/// Reads users and roles linearizably.
async fn read(etcd: &Etcd) -> Result<(Option<ResponseHeader>, Arc<Auth>), Error> {
    let response = etcd.read(|| Query::Auth).await?;
    let AnswerBody::Auth(auth) = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok((etcd.header(response.revision, response.term), auth))
}

/// Rechecks admin permission: a lagging member admits calls before it learns that auth is enabled.
fn administers(auth: &Auth) -> Result<(), Error> {
    let current = caller::current();
    let permit = auth.permit(&current).map_err(ApiError::Denied)?;
    Ok(permit.administer().map_err(ApiError::Denied)?)
}

async fn change(etcd: &Etcd, change: Change) -> Result<Option<ResponseHeader>, Error> {
    let what = ChangeAuth {
        change: Some(change),
    };
    let response = etcd.command(Body::ChangeAuth(what)).await?;
    let AnswerBody::AuthChanged(changed) = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    changed?;
    Ok(etcd.header(response.revision, response.term))
}
