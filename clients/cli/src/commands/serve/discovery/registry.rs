//! A token's keys in the discovery cluster, and the rules for changing them, without I/O.
//!
//! | key under `/_etcd/registry/TOKEN/` | value | written by |
//! |---|---|---|
//! | `_config/size` | the number of members | the operator |
//! | `members/ID` | `name=url` | each member |
//! | `initial-cluster` | all `name=url`, joined by commas | the first member that sees them all |
//!
//! etcd has only the first two, so its members disagree if these change between their reads. Here
//! members start only from the third, which is written once: it *seals* the list.

use std::{fmt, net::IpAddr};

use conclave_client::{Compare, Get, KeyRange, KeyValue, OpResult, Put, SortBy, Txn, TxnDone};
use conclave_server::options::{Options, OptionsError, Url, VOTERS_MAX, parse_member};

use crate::common::discovery::address_of;

/// How much of an invalid value a message quotes.
const QUOTED_BYTES_MAX: usize = 100;

/// The keys of one token. Displays as their prefix.
pub(super) struct Keys(String);

impl Keys {
    pub(super) fn new(token: &str) -> Self {
        Self(format!("/_etcd/registry/{token}/"))
    }

    pub(super) fn all(&self) -> KeyRange {
        KeyRange::prefix(self.0.clone())
    }

    /// Reads everything that [`Registry::new`] needs, at one revision.
    pub(super) fn read(&self) -> Txn {
        let oldest = Get::new(KeyRange::prefix(self.members()))
            .ascending(SortBy::CreateRevision)
            .limit(VOTERS_MAX as i64);
        Txn::when([]).then([Get::new(self.size()), Get::new(self.sealed()), oldest])
    }

    fn size(&self) -> String {
        format!("{self}_config/size")
    }

    fn sealed(&self) -> String {
        format!("{self}initial-cluster")
    }

    fn members(&self) -> String {
        format!("{self}members/")
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A member as `--initial-cluster` lists it.
#[derive(PartialEq)]
struct Entry {
    name: String,
    url: Url,
}

impl Entry {
    fn parse(text: &str) -> Option<Self> {
        let (name, url) = parse_member(text.trim()).ok()?;
        Some(Self { name, url })
    }

    /// The address without TLS, which does not distinguish members.
    fn address(&self) -> String {
        address_of(&self.url.to_string()).to_owned()
    }

    fn collides_with(&self, other: &Self) -> bool {
        self.name == other.name || self.address() == other.address()
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.url)
    }
}

/// This member.
pub(super) struct Applicant {
    /// Depends only on the peer address and the token, so a restart finds its own registration.
    id: String,
    entry: Entry,
    /// Whether `--peer-tls` overrides the schemes of the peer URLs.
    has_tls_mode: bool,
}

impl Applicant {
    pub(super) fn new(options: &Options) -> Result<Self, OptionsError> {
        let own = options.validate()?.topology.own().clone();
        Ok(Self {
            id: own.id.to_string(),
            entry: Entry {
                name: own.name,
                url: own.peer_url,
            },
            has_tls_mode: options.peer_tls_mode.is_some(),
        })
    }

    pub(super) fn log(&self, keys: &Keys) {
        let Self { id, entry, .. } = self;
        let key = format!("{}{id}", keys.members());
        tracing::info!(member = %entry, key, "registering with the discovery cluster");
        let host = entry.url.host();
        let is_local = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
        if host == "localhost" || host.parse().is_ok_and(is_local) {
            tracing::warn!(
                "members on other machines cannot reach {}; if there are any, set \
                 --listen-peer-urls or --initial-advertise-peer-urls",
                entry.url
            );
        }
    }
}

/// What a member does next.
pub(super) enum Step {
    /// Register, or seal the list, if the registry is still unchanged.
    Write(Put),
    /// Wait for more members.
    Wait { names: Vec<String>, size: usize },
    /// Start with these `name=url` entries.
    Start(Vec<String>),
}

/// The keys of a token at one revision.
pub(super) struct Registry<'a> {
    keys: &'a Keys,
    pub(super) revision: i64,
    size: Option<KeyValue>,
    sealed: Option<KeyValue>,
    /// Oldest first.
    members: Vec<KeyValue>,
}

impl<'a> Registry<'a> {
    /// Takes the result of [`Keys::read`].
    pub(super) fn new(keys: &'a Keys, read: TxnDone) -> Self {
        let mut results = read.results.into_iter();
        let mut next = || match results.next() {
            Some(OpResult::Found(found)) => found.kvs,
            _ => Vec::new(),
        };
        Self {
            keys,
            revision: read.revision,
            size: next().pop(),
            sealed: next().pop(),
            members: next(),
        }
    }

    /// A transaction that writes only if none of the keys has changed since the read.
    pub(super) fn if_unchanged(&self, put: Put) -> Txn {
        let no_new_member = Compare::mod_revision(KeyRange::prefix(self.keys.members()))
            .is_below(self.revision + 1);
        let unsealed = Compare::create_revision(self.keys.sealed()).equals(0);
        // A comparison of a range does not notice deletions.
        let read = self.size.iter().chain(&self.members);
        let kept = read.map(|it| Compare::mod_revision(&it.key).equals(it.mod_revision));
        Txn::when(kept.chain([no_new_member, unsealed])).then([put])
    }

    /// Decides the next step, or explains why this member cannot be part of the cluster.
    pub(super) fn step(&self, own: &Applicant) -> Result<Step, String> {
        if let Some(sealed) = &self.sealed {
            let entries = sealed_entries(sealed)?;
            return if entries.contains(&own.entry) {
                Ok(Step::Start(texts(&entries)))
            } else {
                Err(full(&entries, own))
            };
        }
        let size = self.size()?;
        let entries = self.entries(size)?;
        let key = format!("{}{}", self.keys.members(), own.id);
        let mut registered = self.members.iter().zip(&entries);
        let is_registered = registered.any(|(it, entry)| it.key == key && *entry == own.entry);
        match (is_registered, entries.len() == size) {
            (false, false) => {
                self.check_fits(own, &entries)?;
                Ok(Step::Write(Put::new(key, own.entry.to_string())))
            }
            // etcd derives other IDs. Its cluster's data must not be replaced by an empty one.
            (false, true) if entries.contains(&own.entry) => Err(format!(
                "cluster is full: another program, such as etcd, has registered {}; use a new token, or \
                 import etcd's data with `conclave snapshot restore`",
                own.entry
            )),
            (false, true) => Err(full(&entries, own)),
            (true, false) => {
                let names = entries.into_iter().map(|it| it.name).collect();
                Ok(Step::Wait { names, size })
            }
            (true, true) => {
                let list = texts(&entries).join(",");
                Ok(Step::Write(Put::new(self.keys.sealed(), list)))
            }
        }
    }

    fn size(&self) -> Result<usize, String> {
        let key = self.keys.size();
        let Some(size) = &self.size else {
            return Err(format!(
                "size key not found; check the token, or set the number of members on the \
                 discovery cluster, as in `conclave kv put {key} 3`"
            ));
        };
        let number = str::from_utf8(&size.value)
            .ok()
            .and_then(|it| it.trim().parse().ok());
        number
            .filter(|it| (1..=VOTERS_MAX).contains(it))
            .ok_or_else(|| {
                format!(
                    "size key is bad: {}, not a number from 1 to {VOTERS_MAX}",
                    quoted(size)
                )
            })
    }

    /// The oldest `size` registrations. There are more only if the size was lowered.
    fn entries(&self, size: usize) -> Result<Vec<Entry>, String> {
        let mut entries: Vec<Entry> = Vec::new();
        for member in self.members.iter().take(size) {
            let invalid = |what| format!("{}, {what}; delete that key", quoted(member));
            let entry = str::from_utf8(&member.value).ok().and_then(Entry::parse);
            let entry = entry.ok_or_else(|| invalid("not NAME=URL with one peer URL"))?;
            if entries.iter().any(|it| it.collides_with(&entry)) {
                return Err(invalid("which repeats another member's name or address"));
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Checks that this member can form a cluster with those that have registered.
    fn check_fits(&self, own: &Applicant, entries: &[Entry]) -> Result<(), String> {
        for (member, other) in self.members.iter().zip(entries) {
            let (problem, remedy) =
                if other.url.is_tls() != own.entry.url.is_tls() && !own.has_tls_mode {
                    ("different peer TLS settings", "use the same on all members")
                } else if other.address() == own.entry.address() {
                    (
                        "duplicate peer URL",
                        "give each member its own --initial-advertise-peer-urls",
                    )
                } else if other.name == own.entry.name {
                    ("duplicate name", "give each member its own --name")
                } else {
                    continue;
                };
            return Err(format!(
                "{problem}: this member is {}, and {other} has registered; {remedy}, or delete {} \
                 if that registration is obsolete",
                own.entry,
                String::from_utf8_lossy(&member.key)
            ));
        }
        Ok(())
    }
}

fn sealed_entries(sealed: &KeyValue) -> Result<Vec<Entry>, String> {
    let list = str::from_utf8(&sealed.value).ok();
    let list = list.filter(|it| it.split(',').count() <= VOTERS_MAX);
    let entries = list.and_then(|it| it.split(',').map(Entry::parse).collect());
    entries.ok_or_else(|| format!("{}, not a member list; use a new token", quoted(sealed)))
}

fn full(entries: &[Entry], own: &Applicant) -> String {
    format!(
        "cluster is full: its members are {}, and this is {}; use --join to add a member to it, or \
         a new token for a new cluster",
        texts(entries).join(","),
        own.entry
    )
}

fn texts(entries: &[Entry]) -> Vec<String> {
    entries.iter().map(Entry::to_string).collect()
}

/// Describes a key and the beginning of its value.
fn quoted(found: &KeyValue) -> String {
    let shown = &found.value[..found.value.len().min(QUOTED_BYTES_MAX)];
    let rest = if shown.len() < found.value.len() {
        "..."
    } else {
        ""
    };
    let key = String::from_utf8_lossy(&found.key);
    let shown = String::from_utf8_lossy(shown);
    format!("{key} is {shown:?}{rest}")
}
