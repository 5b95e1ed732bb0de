//! The exhaustive types of [`Primitives`](super::Primitives). They never change.

use conclave_proto::internal::{
    BarrierCommand, CounterCommand, Guard, QueueCommand, SequenceCommand,
    primitive_command::Contention,
};

use crate::{barrier, contention, coordinator, counter, described::Described, queue, sequence};

/// Defines an enum, with conversions from and to the coordinator's enum of the same name. The
/// function after `by` converts that enum's payloads.
macro_rules! frozen {
    ($($(#[$attribute:meta])* pub enum $Enum:ident { $($Name:ident($Payload:ty),)* } by $narrow:path;)*) => {$(
        $(#[$attribute])*
        #[expect(missing_docs, reason = "one variant per primitive")]
        pub enum $Enum {
            $($Name($Payload),)*
        }

        #[allow(
            unreachable_code,
            unreachable_patterns,
            unused_variables,
            clippy::useless_conversion,
            clippy::unit_arg,
            reason = "this depends on how the coordinator's types have grown"
        )]
        impl $Enum {
            /// Panics on what only a later apply version produces.
            pub(super) fn of(wide: coordinator::$Enum) -> Self {
                match wide {
                    $(coordinator::$Enum::$Name(it) => Self::$Name($narrow(it)),)*
                    later => unreachable!("{later:?} needs a later apply version"),
                }
            }

            #[allow(dead_code, reason = "events are only received")]
            pub(super) fn widened(&self) -> coordinator::$Enum {
                match self {
                    $(Self::$Name(it) => coordinator::$Enum::$Name(Clone::clone(it).into()),)*
                }
            }
        }
    )*};
}

frozen! {
    /// A command of a primitive.
    #[derive(Debug, PartialEq)]
    #[expect(clippy::large_enum_variant, reason = "a command is decoded, run and dropped")]
    pub enum Command {
        Contention(Contention),
        Counter(CounterCommand),
        Queue(QueueCommand),
        Sequence(SequenceCommand),
        Barrier(BarrierCommand),
    } by unboxed;

    /// The result of a successful command.
    #[derive(Clone, Debug, PartialEq)]
    pub enum Reply {
        Contention(contention::Reply),
        Counter(i64),
        Queue(queue::Reply),
        Sequence(sequence::Reply),
        Barrier(barrier::Opened),
    } by Into::into;

    /// The result of a command that changed nothing, or of a wait that failed.
    #[derive(Clone, Debug, PartialEq)]
    pub enum Rejection {
        Contention(contention::Rejection),
        Counter(counter::Rejection),
        Queue(queue::Rejection),
        Sequence(sequence::Rejection),
        Barrier(barrier::Rejection),
    } by Into::into;

    /// Why a command changed something.
    #[derive(Debug)]
    pub enum Note {
        Contention(contention::Note),
        Counter(counter::Note),
        Queue(queue::Note),
        Sequence(()),
        Barrier(barrier::Note),
    } by Into::into;

    /// An event for a session.
    #[derive(Clone, Debug, PartialEq)]
    pub enum Event {
        Contention(contention::Event),
        Counter(counter::Event),
        Queue(queue::Event),
        Sequence(sequence::Nothing),
        Barrier(barrier::Event),
    } by Into::into;
}

#[expect(clippy::boxed_local, reason = "that is its purpose")]
fn unboxed<T>(boxed: Box<T>) -> T {
    *boxed
}

impl Command {
    /// Whether the command frees resources, like a release. Such commands take priority, and an
    /// overloaded server does not reject them.
    pub fn frees(&self) -> bool {
        self.widened().frees()
    }
}

macro_rules! commands_from {
    ($($Name:ident($Payload:ty)),*) => {$(
        impl From<$Payload> for Command {
            fn from(command: $Payload) -> Self {
                Self::$Name(command)
            }
        }
    )*};
}

commands_from! {
    Contention(Contention),
    Counter(CounterCommand),
    Queue(QueueCommand),
    Sequence(SequenceCommand),
    Barrier(BarrierCommand)
}

/// A command with an optional guard.
#[derive(Debug, PartialEq)]
pub struct Guarded {
    /// The command does nothing unless this grant is held.
    pub guard: Option<Guard>,
    /// The command itself.
    pub command: Command,
}

impl Guarded {
    pub(super) fn widened(&self) -> coordinator::Guarded {
        coordinator::Guarded {
            guard: self.guard.clone(),
            command: self.command.widened(),
        }
    }
}

impl<C: Into<Command>> From<C> for Guarded {
    fn from(command: C) -> Self {
        Self {
            guard: None,
            command: command.into(),
        }
    }
}

impl Rejection {
    /// Describes the rejection for clients.
    pub fn describe(&self) -> Described {
        self.widened().describe()
    }
}

/// A read-only request.
#[derive(Debug)]
#[expect(missing_docs, reason = "one variant per primitive")]
pub enum Query {
    Contention(contention::Query),
    Counter(counter::Query),
    Queue(queue::Query),
    Sequence(()),
    Barrier(barrier::Query),
}

impl Query {
    /// `None` for sequences, which have no queries.
    pub(super) fn widened(&self) -> Option<coordinator::Query> {
        Some(match self {
            Self::Contention(it) => coordinator::Query::Contention(it.clone()),
            Self::Counter(it) => coordinator::Query::Counter(it.clone()),
            Self::Queue(it) => coordinator::Query::Queue(it.clone()),
            Self::Sequence(()) => return None,
            Self::Barrier(it) => coordinator::Query::Barrier(it.clone()),
        })
    }
}

/// The response to a [`Query`].
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "one variant per primitive")]
pub enum QueryResult {
    Contention(contention::QueryResult),
    Counter(counter::QueryResult),
    Queue(queue::QueryResult),
    Sequence(()),
    Barrier(barrier::QueryResult),
}

impl QueryResult {
    pub(super) fn of(wide: coordinator::QueryResult) -> Self {
        match wide {
            coordinator::QueryResult::Contention(it) => Self::Contention(it),
            coordinator::QueryResult::Counter(it) => Self::Counter(it),
            coordinator::QueryResult::Queue(it) => Self::Queue(it),
            coordinator::QueryResult::Barrier(it) => Self::Barrier(it),
            later => unreachable!("no released query returns {later:?}"),
        }
    }

    pub(super) fn widened(&self) -> Option<coordinator::QueryResult> {
        Some(match self.clone() {
            Self::Contention(it) => coordinator::QueryResult::Contention(it),
            Self::Counter(it) => coordinator::QueryResult::Counter(it),
            Self::Queue(it) => coordinator::QueryResult::Queue(it),
            Self::Sequence(()) => return None,
            Self::Barrier(it) => coordinator::QueryResult::Barrier(it),
        })
    }
}
