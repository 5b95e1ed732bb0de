//! What stands for a primitive in the permissions of roles, which are ranges of keys.
//!
//! A lock, an election or a sequence `N` is everything that begins with `N/`, as its keys do. The
//! other primitives have no keys, and stand for names below `_conclave/`. There a `/` in a name is
//! encoded, so that who may use the queue `a` may not use `a/b`.

use conclave_core::auth::{Denied, Permit};

use crate::name::percent_encode;

/// A primitive without keys.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Counter,
    Queue,
    Schedule,
}

impl Kind {
    fn prefix(self) -> &'static str {
        match self {
            Self::Counter => "_conclave/counter/",
            Self::Queue => "_conclave/queue/",
            Self::Schedule => "_conclave/schedule/",
        }
    }

    fn prefix_of(self, name: &str) -> String {
        let mut prefix = self.prefix().to_owned();
        percent_encode(name, &mut prefix);
        prefix.push('/');
        prefix
    }

    /// May the caller look at this one?
    pub(crate) fn read(self, permit: &Permit<'_>, name: &str) -> Result<(), Denied> {
        permit.read_all(self.prefix_of(name).as_bytes())
    }

    /// May the caller use this one?
    pub(crate) fn write(self, permit: &Permit<'_>, name: &str) -> Result<(), Denied> {
        permit.write_all(self.prefix_of(name).as_bytes())
    }
}

/// May the caller use this lock, election or sequence?
pub(crate) fn write_keys(permit: &Permit<'_>, name: &str) -> Result<(), Denied> {
    permit.write_all(format!("{name}/").as_bytes())
}

/// May the caller look at this lock or election?
pub(crate) fn read_keys(permit: &Permit<'_>, name: &str) -> Result<(), Denied> {
    permit.read_all(format!("{name}/").as_bytes())
}

/// May the caller learn whether a grant of this lock or election is held, and how it ended? Write
/// permission is enough, since holders need no more.
pub fn see_grants(permit: &Permit<'_>, name: &str) -> Result<(), Denied> {
    write_keys(permit, name).or_else(|_| read_keys(permit, name))
}
