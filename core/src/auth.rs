//! Users, roles, and who may do what: the rules of etcd, as part of the replicated state.
//!
//! A command carries its [`Caller`] into the log, and is refused when it is applied. A read is
//! checked against the state that it reads. So a member that lags behind never lets through what was
//! forbidden meanwhile.

mod changes;
mod spans;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use conclave_proto::internal;

pub use self::changes::Refusal;
use self::spans::Spans;
use crate::{keyspace::KeyRange, session::Session};

/// The user that administers the others, and the role that may do everything.
pub const ROOT: &str = "root";

/// Who asks for something.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// A client that has not said who it is.
    #[default]
    Nobody,
    /// A user.
    User(Arc<Login>),
    /// A member, on its own account: it may do everything.
    Member,
}

impl Caller {
    /// The name of the user, if it is one.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::User(login) => Some(&login.user),
            Self::Nobody | Self::Member => None,
        }
    }
}

/// A user that has proved who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The name of the user.
    pub user: String,
    /// The auth revision at which its password was checked. It must be checked again after the
    /// password has changed. [`u64::MAX`] for a user that has proved itself with a certificate.
    pub revision: u64,
}

/// Why a caller may not do something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The caller has not said who it is.
    #[error("this cluster asks for a user, and none was given")]
    Nobody,
    /// The user is gone, or its password has changed since the login.
    #[error("the login is over: the user is gone, or its password has changed")]
    LoginOver,
    /// The user has no role that permits it.
    #[error("permission denied")]
    NotPermitted,
}

/// Users and roles.
#[derive(Clone, Debug, PartialEq)]
pub struct Auth {
    pub(crate) is_enabled: bool,
    pub(crate) revision: u64,
    /// Signs login tokens. A new one each time that auth is enabled.
    pub(crate) key: Bytes,
    pub(crate) users: BTreeMap<String, User>,
    pub(crate) roles: BTreeMap<String, Role>,
}

/// A user.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// The hash of the password, as bcrypt has it. Empty: it has none, and cannot log in with one.
    pub password_hash: String,
    /// The names of its roles.
    pub roles: BTreeSet<String>,
    /// The auth revision at which the password changed last.
    pub password_revision: u64,
    /// What follows from the roles.
    pub(crate) rights: Rights,
}

/// A role: what its users may do.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Role {
    /// For ranges as on the wire: see [`KeyRange::new`].
    pub permissions: BTreeMap<(Bytes, Bytes), Kind>,
}

/// What a permission is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Kind {
    Read,
    Write,
    ReadWrite,
}

/// All that the roles of a user permit together.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rights {
    is_root: bool,
    reads: Spans,
    writes: Spans,
}

/// What one caller may do.
#[derive(Clone, Copy, Debug)]
pub struct Permit<'a> {
    /// `None`: everything.
    user: Option<(&'a str, &'a Rights)>,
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
    /// Whether callers need permissions.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Grows with each change of users and roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The key that signs login tokens; empty while auth is not enabled.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// In order of name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// In order of name.
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    /// What this caller may do. As in etcd, whose certificate names no user counts as one without
    /// roles: clients that log in as another user need leases before.
    pub fn permit<'a>(&'a self, caller: &'a Caller) -> Result<Permit<'a>, Denied> {
        static NONE: Rights = Rights {
            is_root: false,
            reads: Spans::NONE,
            writes: Spans::NONE,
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

    /// May the caller read this whole range, given as on the wire?
    pub fn read(&self, key: &Bytes, end: &Bytes) -> Result<(), Denied> {
        self.check(|rights| rights.reads.cover(key, end))
    }

    /// May the caller write this whole range?
    pub fn write(&self, key: &Bytes, end: &Bytes) -> Result<(), Denied> {
        self.check(|rights| rights.writes.cover(key, end))
    }

    /// May the caller read everything whose key begins like this?
    pub fn read_all(&self, prefix: &[u8]) -> Result<(), Denied> {
        let (key, end) = KeyRange::prefix(prefix).into_wire();
        self.read(&key, &end)
    }

    /// May the caller write everything whose key begins like this?
    pub fn write_all(&self, prefix: &[u8]) -> Result<(), Denied> {
        let (key, end) = KeyRange::prefix(prefix).into_wire();
        self.write(&key, &end)
    }

    /// May the caller administer the cluster?
    pub fn administer(&self) -> Result<(), Denied> {
        self.check(|rights| rights.is_root)
    }

    /// Whether the caller is root, or the user that this session belongs to.
    pub fn owns(&self, session: &Session) -> bool {
        let user = self.user.map(|(name, _)| name);
        self.administer().is_ok() || session.owner.as_deref() == user
    }

    /// Rejects a session that belongs to another user.
    pub(crate) fn check_owner(&self, session: &Session) -> Result<(), Denied> {
        match session.owner.is_none() || self.owns(session) {
            true => Ok(()),
            false => Err(Denied::NotPermitted),
        }
    }

    /// The user that a new session belongs to.
    pub(crate) fn owner(&self) -> Option<String> {
        self.user.map(|(name, _)| name.to_owned())
    }

    fn check(&self, is_permitted: impl Fn(&Rights) -> bool) -> Result<(), Denied> {
        let permits = |(_, rights): (_, &Rights)| rights.is_root || is_permitted(rights);
        match self.user.is_none_or(permits) {
            true => Ok(()),
            false => Err(Denied::NotPermitted),
        }
    }
}

impl Caller {
    /// The form for the log; `None` for nobody.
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
