//! Users, roles and permissions (etcd's model), stored in the replicated state.
//!
//! A command carries its [`Caller`] into the log and is authorized when it is applied. A read is
//! authorized against the state it reads. A lagging member therefore never allows an operation
//! whose permission has since been revoked.

mod changes;
mod range_set;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use conclave_proto::internal;

pub use self::changes::Refusal;
use self::range_set::RangeSet;
use crate::{keyspace::KeyRange, session::Session};

/// The name of the administrator user and of the role that has all permissions.
pub const ROOT: &str = "root";

/// The identity behind a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// An unauthenticated client.
    #[default]
    Nobody,
    /// An authenticated user.
    User(Arc<Login>),
    /// A member acting on its own behalf. It has all permissions.
    Member,
}

impl Caller {
    /// The username, if the caller is a user.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::User(login) => Some(&login.user),
            Self::Nobody | Self::Member => None,
        }
    }
}

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The username.
    pub user: String,
    /// The auth revision at which the password was verified; a later password change invalidates
    /// the login. [`u64::MAX`] for certificate authentication.
    pub revision: u64,
}

/// An authentication or authorization error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The caller is not authenticated.
    #[error("authentication required")]
    Nobody,
    /// The user was deleted, or its password has changed since the login.
    #[error("the login is no longer valid: the user was deleted or its password changed")]
    LoginOver,
    /// None of the user's roles grants the permission.
    #[error("permission denied")]
    NotPermitted,
}

/// Users and roles.
// With `Eq`, an `Arc` of it equals its clones at once. The node compares its status in each iteration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    pub(crate) is_enabled: bool,
    pub(crate) revision: u64,
    /// Signs login tokens. Replaced each time authentication is enabled.
    pub(crate) key: Bytes,
    pub(crate) users: BTreeMap<String, User>,
    pub(crate) roles: BTreeMap<String, Role>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The bcrypt hash of the password. If empty, password login is disabled.
    pub password_hash: String,
    /// The names of its roles.
    pub roles: BTreeSet<String>,
    /// The auth revision of the last password change.
    pub password_revision: u64,
    /// Derived from the roles.
    pub(crate) rights: EffectivePermissions,
}

/// A set of permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// Keyed by range in wire format; see [`KeyRange::new`].
    pub permissions: BTreeMap<(Bytes, Bytes), Kind>,
}

/// The access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum Kind {
    Read,
    Write,
    ReadWrite,
}

/// The union of the permissions of a user's roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EffectivePermissions {
    is_root: bool,
    reads: RangeSet,
    writes: RangeSet,
}

/// A caller's effective permissions.
#[derive(Clone, Copy, Debug)]
pub struct Permit<'a> {
    /// `None` permits everything.
    user: Option<(&'a str, &'a EffectivePermissions)>,
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            is_enabled: false,
            // As in etcd.
            revision: 1,
            key: Bytes::new(),
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl Auth {
    /// Whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Increases with each change to users or roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The key that signs login tokens; empty while authentication is disabled.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// All users, by name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// All roles, by name.
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    /// Returns the caller's permissions. As in etcd, a certificate for an unknown user counts as a
    /// user without roles: clients that log in as another user need leases first.
    pub fn permit<'a>(&'a self, caller: &'a Caller) -> Result<Permit<'a>, Denied> {
        static NONE: EffectivePermissions = EffectivePermissions {
            is_root: false,
            reads: RangeSet::NONE,
            writes: RangeSet::NONE,
        };
        let login = match caller {
            _ if !self.is_enabled => return Ok(Permit { user: None }),
            Caller::Member => return Ok(Permit { user: None }),
            Caller::Nobody => return Err(Denied::Nobody),
            Caller::User(login) => login,
        };
        match self.users.get_key_value(&login.user) {
            Some((name, user)) if login.revision >= user.password_revision => Ok(Permit {
                user: Some((name, &user.rights)),
            }),
            None if login.revision == u64::MAX => Ok(Permit {
                user: Some((&login.user, &NONE)),
            }),
            _ => Err(Denied::LoginOver),
        }
    }
}

impl Permit<'_> {
    /// Permits everything.
    pub(crate) const ALL: Self = Self { user: None };

    /// Checks read access to an entire range, given in wire format.
    pub fn read(&self, key: &Bytes, end: &Bytes) -> Result<(), Denied> {
        self.check(|rights| rights.reads.cover(key, end))
    }

    /// Checks write access to an entire range.
    pub fn write(&self, key: &Bytes, end: &Bytes) -> Result<(), Denied> {
        self.check(|rights| rights.writes.cover(key, end))
    }

    /// The first readable range `[start, end)` from `key` on. An end of `None` is unbounded.
    pub(crate) fn readable_from(&self, key: &Bytes) -> Option<(Bytes, Option<Bytes>)> {
        match self.user {
            Some((_, rights)) if !rights.is_root => rights.reads.first_from(key),
            _ => Some((key.clone(), None)),
        }
    }

    /// Checks read access to a set of keys, in which `first_from` finds the lowest from a key on.
    pub(crate) fn read_each<'k>(
        &self,
        first_from: impl Fn(&[u8]) -> Option<&'k Bytes>,
    ) -> Result<(), Denied> {
        self.check(|rights| rights.reads.cover_each(&first_from))
    }

    /// The same for write access.
    pub(crate) fn write_each<'k>(
        &self,
        first_from: impl Fn(&[u8]) -> Option<&'k Bytes>,
    ) -> Result<(), Denied> {
        self.check(|rights| rights.writes.cover_each(&first_from))
    }

    /// Checks read access to all keys with this prefix.
    pub fn read_all(&self, prefix: &[u8]) -> Result<(), Denied> {
        let (key, end) = KeyRange::prefix(prefix).into_wire();
        self.read(&key, &end)
    }

    /// Checks write access to all keys with this prefix.
    pub fn write_all(&self, prefix: &[u8]) -> Result<(), Denied> {
        let (key, end) = KeyRange::prefix(prefix).into_wire();
        self.write(&key, &end)
    }

    /// Checks that the caller may administer the cluster.
    pub fn administer(&self) -> Result<(), Denied> {
        self.check(|rights| rights.is_root)
    }

    /// Whether the caller is root or the session's owner.
    pub fn owns(&self, session: &Session) -> bool {
        let user = self.user.map(|(name, _)| name);
        self.administer().is_ok() || session.owner.as_deref() == user
    }

    /// Rejects a session that belongs to another user.
    pub(crate) fn check_owner(&self, session: &Session) -> Result<(), Denied> {
        if session.owner.is_none() || self.owns(session) {
            Ok(())
        } else {
            Err(Denied::NotPermitted)
        }
    }

    /// The owner of a new session.
    pub(crate) fn owner(&self) -> Option<String> {
        self.user.map(|(name, _)| name.to_owned())
    }

    fn check(&self, is_permitted: impl Fn(&EffectivePermissions) -> bool) -> Result<(), Denied> {
        let permits =
            |(_, rights): (_, &EffectivePermissions)| rights.is_root || is_permitted(rights);
        if self.user.is_none_or(permits) {
            Ok(())
        } else {
            Err(Denied::NotPermitted)
        }
    }
}

impl Caller {
    /// Encodes the caller for the log; `None` if unauthenticated.
    pub(crate) fn to_schema(&self) -> Option<internal::Caller> {
        match self {
            Self::Nobody => None,
            Self::Member => Some(internal::Caller {
                is_member: true,
                ..internal::Caller::default()
            }),
            Self::User(login) => Some(internal::Caller {
                user: login.user.clone(),
                login_revision: login.revision,
                is_member: false,
            }),
        }
    }

    pub(crate) fn from_schema(caller: Option<internal::Caller>) -> Self {
        match caller {
            None => Self::Nobody,
            Some(caller) if caller.is_member => Self::Member,
            Some(caller) => Self::User(Arc::new(Login {
                user: caller.user,
                revision: caller.login_revision,
            })),
        }
    }
}
