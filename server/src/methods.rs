//! What the server knows about each RPC method: its name, its access level, and how it is served.

mod table;

use conclave_core::{apply_version::APPLY_VERSION_LATEST, limits};
pub(crate) use table::with_methods;

macro_rules! row {
    ([$Access:ident $Budget:ident $Wait:ident $Purpose:ident]) => {
        Row {
            access: AccessLevel::$Access,
            budget: Budget::$Budget,
            wait: Wait::$Wait,
            purpose: Purpose::$Purpose,
        }
    };
}

macro_rules! define_methods {
    (
        releases { $($Releasing:ident $releasing_label:literal $releasing:tt $release:path,)* }
        requires { $($Unary:ident $unary_label:literal $unary:tt $work:path,)* }
        others { $($Other:ident $label:literal $other:tt,)* }
    ) => {
        /// An RPC method.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Method {
            $($Releasing,)*
            $($Unary,)*
            $($Other,)*
        }

        impl Method {
            pub(crate) const ALL: &[Self] =
                &[$(Self::$Releasing,)* $(Self::$Unary,)* $(Self::$Other,)*];

            /// The method name. Dashboards rely on it.
            pub(crate) fn label(self) -> &'static str {
                match self {
                    $(Self::$Releasing => $releasing_label,)*
                    $(Self::$Unary => $unary_label,)*
                    $(Self::$Other => $label,)*
                }
            }

            /// The method with this name; see [`label_of`].
            pub(crate) fn named(name: &str) -> Option<Self> {
                match label_of(name) {
                    $($releasing_label => Some(Self::$Releasing),)*
                    $($unary_label => Some(Self::$Unary),)*
                    $($label => Some(Self::$Other),)*
                    _ => None,
                }
            }

            fn row(self) -> Row {
                const ROWS: &[Row] = &[$(row!($releasing),)* $(row!($unary),)* $(row!($other),)*];
                ROWS[self as usize]
            }
        }

        /// Whether the named call releases a resource, and so is accepted even under overload.
        pub(crate) fn releases_resource(name: &str) -> bool {
            [$($releasing_label),*].contains(&label_of(name))
        }
    };
}

/// Other names of methods, which the schema has and some clients send.
const ALIASES: [(&str, &str); 3] = [
    ("Queue/Submit", "Queue/Put"),
    ("Queue/Complete", "Queue/Finish"),
    ("Queue/Declare", "Queue/Schedule"),
];

/// The label of the method with this name, which may be one of the [`ALIASES`]. On a channel, it
/// may also end in `@VERSION`, so that a server which lacks that apply version finds no method.
pub(crate) fn label_of(name: &str) -> &str {
    let is_known = |version: &str| {
        version
            .parse()
            .is_ok_and(|it: u32| it <= APPLY_VERSION_LATEST)
    };
    let name = match name.split_once('@') {
        Some((name, version)) if is_known(version) => name,
        _ => name,
    };
    let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
    alias.map_or(name, |(_, label)| label)
}

impl Method {
    /// The method at this gRPC path.
    pub(crate) fn at(path: &str) -> Option<Self> {
        let call = path.strip_prefix('/')?;
        Self::named(call.strip_prefix("conclave.v1.").unwrap_or(call))
    }

    /// Whether it belongs to the native API, whose labels have no package.
    pub(crate) fn is_native(self) -> bool {
        !self.label().contains('.')
    }

    /// The access level required when authentication is enabled.
    pub(crate) fn needs(self) -> AccessLevel {
        self.row().access
    }

    /// Whether its requests release or renew something, and so are admitted even without budget.
    pub(crate) fn releases(self) -> bool {
        self.row().budget == Budget::Exempt
    }

    /// The budget to reserve before a call that returns a page of a list.
    pub(crate) fn page_bytes(self) -> Option<usize> {
        match self.row().budget {
            Budget::Page => Some(limits::LIST_VALUES_BYTES_MAX),
            Budget::BigPage => Some(limits::LIST_BYTES_MAX),
            Budget::BySize | Budget::Exempt => None,
        }
    }

    /// Whether the call only serves to look at the cluster, and so is not part of its load.
    pub(crate) fn inspects(self) -> bool {
        self.row().purpose == Purpose::Inspection
    }

    /// Whether the history may record the call with its client's address.
    pub(crate) fn needs_address(self) -> bool {
        self.row().purpose == Purpose::Recorded
    }

    /// Whether the call waits in the server rather than in a queue of the state machine.
    pub(crate) fn waits_for_events(self) -> bool {
        matches!(
            self.row().wait,
            Wait::ForClaims | Wait::ForResult | Wait::ForLeader
        )
    }

    /// Who makes this call, if it can block for a long time.
    pub(crate) fn waiter(self) -> Option<Waiter> {
        match self.row().wait {
            Wait::Never => None,
            Wait::InLine | Wait::ForLeader => Some(Waiter::Contender),
            Wait::ForJobs | Wait::ForClaims => Some(Waiter::Worker),
            Wait::ForResult => Some(Waiter::Producer),
        }
    }

    /// Whether this is a unary call that can block for a long time.
    pub(crate) fn may_wait(self) -> bool {
        self.waiter().is_some()
    }
}

/// The kinds of clients that make blocking calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// It waits for a lock, an election, a counter or a barrier.
    Contender,
    /// It waits for jobs, or watches its claims.
    Worker,
    /// It waits for the result of a job, which only a worker can provide.
    Producer,
}

/// The access level that a call requires when authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessLevel {
    /// None: the call reveals nothing or is a login.
    Nobody,
    /// Any authenticated user.
    User,
    /// The root role.
    Root,
    /// The permissions that the replica checks when it reads or writes for the call.
    Permissions,
}

/// How a call uses the budget for bytes in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Budget {
    /// A large request or response reserves its size.
    BySize,
    /// Its requests release or renew something, and are admitted even without budget.
    Exempt,
    /// It reserves a page of a list before it runs.
    Page,
    /// It reserves a page of jobs or the like, which is larger.
    BigPage,
}

/// Whether a unary call can block for a long time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Never,
    /// It waits in the state machine, for a lock or the like.
    InLine,
    /// It waits in the state machine, for jobs.
    ForJobs,
    /// It waits in the server, until a claim ends.
    ForClaims,
    /// It waits in the server, until a job ends.
    ForResult,
    /// It waits in the server, until an election or a slot has another leader.
    ForLeader,
}

/// What a call means to an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// It is part of the cluster's load.
    Routine,
    /// It is part of the load, and the history may record it with its client's address.
    Recorded,
    /// It only serves to look at the cluster.
    Inspection,
}

/// The columns of the table, in order.
#[derive(Clone, Copy, Debug)]
struct Row {
    access: AccessLevel,
    budget: Budget,
    wait: Wait,
    purpose: Purpose,
}

with_methods!(define_methods);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_name_may_ask_for_a_version_that_this_binary_knows() {
        let named = |version| Method::named(&format!("Barrier/Wait@{version}"));
        assert_eq!(named(APPLY_VERSION_LATEST), Some(Method::BarrierWait));
        assert_eq!(named(APPLY_VERSION_LATEST + 1), None);
    }

    #[test]
    fn an_alias_is_the_same_method() {
        assert_eq!(Method::named("Queue/Submit@6"), Some(Method::QueuePut));
        assert_eq!(
            Method::at("/conclave.v1.Queue/Declare"),
            Some(Method::QueueSchedule)
        );
        assert!(releases_resource("Queue/Complete"));
    }

    #[test]
    fn the_columns_of_each_row_agree() {
        for method in Method::ALL.iter().copied() {
            let is_release = releases_resource(method.label());
            let is_exempt = is_release || method == Method::QueueWork;
            assert_eq!(method.releases(), is_exempt, "{method:?}");
            let is_roots = method.needs() == AccessLevel::Root;
            assert!(method.needs_address() || !is_roots, "{method:?}");
        }
    }

    #[test]
    fn methods_are_listed_in_index_order_with_unique_labels() {
        for (index, method) in Method::ALL.iter().enumerate() {
            assert_eq!(*method as usize, index);
        }
        let labels: BTreeSet<_> = Method::ALL.iter().map(|method| method.label()).collect();
        assert_eq!(labels.len(), Method::ALL.len());
    }
}
