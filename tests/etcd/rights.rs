//! Generates the steps of a case that change users, roles and permissions. The other requests run
//! as [`USER`], whom etcd and Conclave identify by client certificate.

use std::path::Path;

use bytes::Bytes;
use conclave_proto::etcd::{
    authpb::{Permission, UserAddOptions, permission::Type},
    etcdserverpb::{
        AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
        AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest,
        AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
        AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest,
        AuthUserRevokeRoleRequest, auth_client::AuthClient, request_op::Request,
    },
};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::{
    differences::{After, Detection, KnownDifference},
    generate::Rng,
    names::Names,
    reference::serves,
    side::{Reply, to_reply},
    step::{Step, with_nested},
    watching::FENCE_KEY,
};

pub const USER: &str = "ann";
pub const ROOT: &str = "root";
/// The role with the permissions that the harness needs. Cases never modify it.
const KEPT: &str = "kept";
const USERS: [&str; 5] = [USER, USER, "bob", "bob", "nobody"];
const ROLES: [&str; 5] = ["r1", "r1", "r1", "r2", "none"];

#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    UserAdd(AuthUserAddRequest),
    UserDelete(AuthUserDeleteRequest),
    UserGet(AuthUserGetRequest),
    UserList(AuthUserListRequest),
    ChangePassword(AuthUserChangePasswordRequest),
    GrantRole(AuthUserGrantRoleRequest),
    RevokeRole(AuthUserRevokeRoleRequest),
    RoleAdd(AuthRoleAddRequest),
    RoleDelete(AuthRoleDeleteRequest),
    RoleGet(AuthRoleGetRequest),
    RoleList(AuthRoleListRequest),
    GrantPermission(AuthRoleGrantPermissionRequest),
    RevokePermission(AuthRoleRevokePermissionRequest),
}

impl Call {
    pub async fn perform(self, channel: Channel, names: &Names) -> Reply {
        let mut auth = AuthClient::new(channel);
        match self {
            Self::UserAdd(request) => to_reply(auth.user_add(request).await, names),
            Self::UserDelete(request) => to_reply(auth.user_delete(request).await, names),
            Self::UserGet(request) => to_reply(auth.user_get(request).await, names),
            Self::UserList(request) => to_reply(auth.user_list(request).await, names),
            Self::ChangePassword(request) => {
                to_reply(auth.user_change_password(request).await, names)
            }
            Self::GrantRole(request) => to_reply(auth.user_grant_role(request).await, names),
            Self::RevokeRole(request) => to_reply(auth.user_revoke_role(request).await, names),
            Self::RoleAdd(request) => to_reply(auth.role_add(request).await, names),
            Self::RoleDelete(request) => to_reply(auth.role_delete(request).await, names),
            Self::RoleGet(request) => to_reply(auth.role_get(request).await, names),
            Self::RoleList(request) => to_reply(auth.role_list(request).await, names),
            Self::GrantPermission(request) => {
                to_reply(auth.role_grant_permission(request).await, names)
            }
            Self::RevokePermission(request) => {
                to_reply(auth.role_revoke_permission(request).await, names)
            }
        }
    }

    fn draw(draw: &mut Rng) -> Self {
        let (user, role) = (draw.pick(&USERS).to_owned(), draw.pick(&ROLES).to_owned());
        let (key, range_end) = draw.range();
        match draw.below(24) {
            0 => Self::UserAdd(with_name(user)),
            1 => Self::UserDelete(AuthUserDeleteRequest { name: user }),
            2 => Self::UserGet(AuthUserGetRequest { name: user }),
            3 => Self::UserList(AuthUserListRequest {}),
            4 => Self::ChangePassword(AuthUserChangePasswordRequest {
                name: user,
                password: "pw".to_owned(),
                ..Default::default()
            }),
            5..=7 => Self::GrantRole(AuthUserGrantRoleRequest { user, role }),
            8 => Self::RevokeRole(AuthUserRevokeRoleRequest { name: user, role }),
            9 => Self::RoleAdd(AuthRoleAddRequest { name: role }),
            10 => Self::RoleDelete(AuthRoleDeleteRequest { role }),
            11 | 12 => Self::RoleGet(AuthRoleGetRequest { role }),
            13 => Self::RoleList(AuthRoleListRequest {}),
            14..=16 => Self::RevokePermission(AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            }),
            _ => {
                let kind = draw.pick(&[Type::Read, Type::Write, Type::Readwrite]);
                grant(&role, kind, key, range_end)
            }
        }
    }
}

fn with_name(name: String) -> AuthUserAddRequest {
    AuthUserAddRequest {
        name,
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    }
}

fn grant(role: &str, kind: Type, key: Bytes, range_end: Bytes) -> Call {
    Call::GrantPermission(AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(Permission {
            perm_type: kind.into(),
            key,
            range_end,
        }),
    })
}

/// Interleaves permission changes with a case. Most cases start with a broad grant, so that most of
/// their steps are allowed.
pub fn add_to(case: &[Step], seed: u64) -> Vec<Step> {
    /// Makes the random sequence differ from that of the case itself.
    const OTHER: u64 = 0x5ec0_0bad;
    let mut draw = Rng::new(seed ^ OTHER);
    let mut steps = Vec::new();
    if draw.chance(70) {
        let all = Bytes::from_static(b"\0");
        let call = grant("r1", Type::Readwrite, all.clone(), all);
        steps.push(Step::AuthCall { by: ROOT, call });
    }
    for step in case {
        while draw.chance(25) {
            let by = if draw.chance(95) { ROOT } else { USER };
            let call = Call::draw(&mut draw);
            steps.push(Step::AuthCall { by, call });
        }
        steps.push(step.clone());
    }
    steps
}

/// Connects with the client certificate of `user`.
pub fn connection(endpoint: &str, certificates: &Path, user: &str) -> Channel {
    let file = |name: &str| std::fs::read(certificates.join(name)).unwrap();
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(file("ca.pem")))
        .identity(Identity::from_pem(
            file(&format!("{user}.pem")),
            file(&format!("{user}-key.pem")),
        ));
    let endpoint = Endpoint::from_shared(format!("https://{endpoint}")).unwrap();
    let endpoint = endpoint.tls_config(tls).unwrap();
    endpoint.tcp_nodelay(true).connect_lazy()
}

/// Enables authentication on a new server.
pub async fn enable(root: &Channel) {
    serves(root).await;
    let mut auth = AuthClient::new(root.clone());
    auth.user_add(with_name(ROOT.to_owned())).await.unwrap();
    let request = AuthUserGrantRoleRequest {
        user: ROOT.to_owned(),
        role: ROOT.to_owned(),
    };
    auth.user_grant_role(request).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
}

/// Resets users and roles for a new case.
pub async fn begin(root: &Channel) {
    let mut auth = AuthClient::new(root.clone());
    let users = auth.user_list(AuthUserListRequest {}).await.unwrap();
    for name in users.into_inner().users {
        if name != ROOT {
            let request = AuthUserDeleteRequest { name };
            auth.user_delete(request).await.unwrap();
        }
    }
    let roles = auth.role_list(AuthRoleListRequest {}).await.unwrap();
    for role in roles.into_inner().roles {
        if role != ROOT {
            let request = AuthRoleDeleteRequest { role };
            auth.role_delete(request).await.unwrap();
        }
    }
    let fence = Bytes::from_static(FENCE_KEY);
    let mut calls = vec![Call::UserAdd(with_name(USER.to_owned()))];
    for role in [KEPT, "r1"] {
        calls.push(Call::RoleAdd(AuthRoleAddRequest {
            name: role.to_owned(),
        }));
        calls.push(Call::GrantRole(AuthUserGrantRoleRequest {
            user: USER.to_owned(),
            role: role.to_owned(),
        }));
    }
    calls.push(grant(KEPT, Type::Read, fence, Bytes::new()));
    for call in calls {
        let Reply(reply) = call.perform(root.clone(), &Names::default()).await;
        assert!(reply.contains("Response"), "{reply}");
    }
}

/// Intentional differences in authorization, in addition to [`crate::differences`].
pub const KNOWN: &[KnownDifference] = &[
    KnownDifference {
        name: "a watch whose user loses his rights",
        reason: "it ends; in etcd it goes on",
        seen: Detection::Predicted(|side, _, step| {
            matches!(step, Step::AuthCall { .. }) && side.streams.iter().any(Option::is_some)
        }),
    },
    KnownDifference {
        name: "why somebody whose user is gone may not do what root may",
        reason: "it is denied like all else",
        seen: Detection::InResponses(After::InSync, |_, theirs, ours| {
            theirs.ends_with("etcdserver: user name not found") && ours.ends_with(DENIED)
        }),
    },
    KnownDifference {
        name: "somebody who observes an election and may not read it",
        reason: "he is told; in etcd the stream ends without a word",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::Observe { .. }))
                && theirs == "the stream has ended"
                && ours.ends_with(DENIED)
        }),
    },
    KnownDifference {
        name: "an empty range",
        reason: "everybody may read nothing; etcd denies it",
        seen: Detection::InResponses(After::Diverged, |step, theirs, ours| {
            theirs.contains(DENIED) && !ours.contains(DENIED) && step.is_some_and(has_empty_range)
        }),
    },
    KnownDifference {
        name: "the lease of a lock that is refused",
        reason: "etcd grants one first, and it stays",
        seen: Detection::InResponses(After::Diverged, |step, theirs, ours| {
            matches!(step, Some(Step::Leases))
                && theirs.contains("LeaseStatus { id: -1 }")
                && !ours.contains("LeaseStatus { id: -1 }")
        }),
    },
    KnownDifference {
        name: "a list of leases, some with keys that the user may not read",
        reason: "it shows the others; etcd denies it",
        seen: Detection::InResponses(After::InSync, |step, theirs, ours| {
            matches!(step, Some(Step::Leases)) && theirs.contains(DENIED) && !ours.contains(DENIED)
        }),
    },
    KnownDifference {
        name: "resigning with a lease that the user may not renew",
        reason: "it is denied, since it renews the lease; etcd ignores the failed renewal",
        seen: Detection::InResponses(After::Diverged, |step, theirs, ours| {
            matches!(step, Some(Step::Resign { .. }))
                && !theirs.contains(DENIED)
                && ours.contains(DENIED)
        }),
    },
    KnownDifference {
        name: "a lock by somebody who may only write",
        reason: "that is enough; in etcd he must be able to read, too",
        seen: Detection::Predicted(|_, before, step| {
            let is_for_writing = |step: &Step| {
                let grants = |grant: &AuthRoleGrantPermissionRequest| {
                    let kind = grant.perm.as_ref().map(|it| it.perm_type);
                    kind == Some(Type::Write.into())
                };
                matches!(step, Step::AuthCall { call: Call::GrantPermission(it), .. } if grants(it))
            };
            matches!(step, Step::Lock { .. } | Step::Campaign { .. })
                && before.iter().any(is_for_writing)
        }),
    },
];

const DENIED: &str = "etcdserver: permission denied";

/// Returns whether a request has a range whose end is not after its start.
fn has_empty_range(step: &Step) -> bool {
    let is_empty = |key: &Bytes, end: &Bytes| !end.is_empty() && end != "\0" && end <= key;
    match step {
        Step::Range(it) => is_empty(&it.key, &it.range_end),
        Step::Delete(it) => is_empty(&it.key, &it.range_end),
        Step::Watch { create, .. } => is_empty(&create.key, &create.range_end),
        Step::Txn(txn) => with_nested(txn).into_iter().any(|txn| {
            let mut compares = txn.compare.iter();
            let mut ops = txn.success.iter().chain(&txn.failure);
            compares.any(|it| is_empty(&it.key, &it.range_end))
                || ops.any(|op| match &op.request {
                    Some(Request::RequestRange(it)) => is_empty(&it.key, &it.range_end),
                    Some(Request::RequestDeleteRange(it)) => is_empty(&it.key, &it.range_end),
                    _ => false,
                })
        }),
        _ => false,
    }
}
