//! The macro that dispatches each method of the machine to the primitives.

/// Combines primitives into one machine. `Contention` must be one of them: it checks guards,
/// reports a session's grants, and responds to requests that were withdrawn before they arrived.
/// So must `Queue`, which alone has a footprint and payloads.
macro_rules! combine {
    (
        primitives { $($Name:ident($field:ident: $Family:ty),)* }
        queries { $($Read:ident($Query:ty) in $index:ident: $Index:ty,)* }
    ) => {
        /// All primitives as one machine.
        #[derive(Debug, PartialEq)]
        pub struct Coordinator {
            $($field: $Family,)*
        }

        /// A command of a primitive. Boxed, since it is large and passes through many functions.
        #[derive(Debug, PartialEq)]
        #[expect(missing_docs, reason = "one variant per primitive")]
        pub enum Command {
            $($Name(Box<<$Family as Primitive>::Command>),)*
        }

        /// The result of a successful command.
        #[derive(Clone, Debug, PartialEq)]
        #[expect(missing_docs, reason = "one variant per primitive")]
        pub enum Reply {
            $($Name(<$Family as Primitive>::Reply),)*
        }

        /// The result of a command that changed nothing, or of a wait that failed.
        #[derive(Clone, Debug, PartialEq)]
        #[expect(missing_docs, reason = "one variant per primitive")]
        pub enum Rejection {
            $($Name(<$Family as Primitive>::Rejection),)*
        }

        /// Why a command changed something.
        #[derive(Debug)]
        #[expect(missing_docs, reason = "one variant per primitive")]
        pub enum Note {
            $($Name(<$Family as Primitive>::Note),)*
        }

        /// An event for a session.
        #[derive(Clone, Debug, PartialEq)]
        #[expect(missing_docs, reason = "one variant per primitive")]
        pub enum Event {
            $($Name(<$Family as Primitive>::Event),)*
        }

        /// A read-only request.
        #[derive(Debug)]
        #[expect(missing_docs, reason = "each variant wraps a documented type")]
        pub enum Query {
            $($Read($Query),)*
        }

        /// The response to a [`Query`].
        #[derive(Clone, Debug, PartialEq)]
        #[expect(missing_docs, reason = "the variants mirror `Query`")]
        pub enum QueryResult {
            $($Read(<$Index as Read<$Query>>::Result),)*
        }

        impl Command {
            /// Whether the command frees resources, like a release. Such commands take priority,
            /// and an overloaded server does not reject them.
            pub fn frees(&self) -> bool {
                match self {
                    $(Self::$Name(command) => <$Family as Primitive>::frees(command),)*
                }
            }

            /// The flow in which the command waits for its turn, if it carries users' data.
            pub fn flow(&self) -> Option<Flow> {
                match self {
                    $(Self::$Name(command) => <$Family as Primitive>::flow(command),)*
                }
            }

            fn known_since(&self) -> u32 {
                match self {
                    $(Self::$Name(command) => <$Family as Primitive>::known_since(command),)*
                }
            }

            fn reach(&self) -> usize {
                match self {
                    $(Self::$Name(command) => <$Family as Primitive>::reach(command),)*
                }
            }

            fn request(&self) -> Option<(SessionId, &Request)> {
                match self {
                    $(Self::$Name(command) => <$Family as Primitive>::request(command),)*
                }
            }
        }

        $(impl From<<$Family as Primitive>::Command> for Command {
            fn from(command: <$Family as Primitive>::Command) -> Self {
                Self::$Name(Box::new(command))
            }
        })*

        impl Rejection {
            /// Describes the rejection for clients.
            pub fn describe(&self) -> Described {
                match self {
                    $(Self::$Name(rejection) => rejection.describe(),)*
                }
            }
        }

        impl Coordinator {
            fn settle_all(
                &mut self,
                changes: &Changes,
                cause: Cause<'_, Note>,
                mut recorder: Option<&mut Recorder<'_>>,
            ) -> Settled<Reply, Rejection, Event> {
                let mut all = Settled::default();
                $(if <$Family as Primitive>::is_affected(changes) {
                    // A primitive treats another primitive's writes like those of any client.
                    let cause = match &cause {
                        Cause::Machine(Note::$Name(note)) => Cause::Machine(note),
                        Cause::Machine(_) | Cause::Txn => Cause::Txn,
                        Cause::SessionEnded(reason) => Cause::SessionEnded(*reason),
                        Cause::Unwanted => Cause::Unwanted,
                    };
                    let Settled { resolved, events } = self.$field.settle(changes, cause, recorder.as_deref_mut());
                    // Converting an empty list is not free.
                    if !resolved.is_empty() {
                        let resolved = resolved.into_iter().map(|(place, result)| {
                            (place, result.map(Reply::$Name).map_err(Rejection::$Name))
                        });
                        append(&mut all.resolved, resolved);
                    }
                    if !events.is_empty() {
                        let events = events.into_iter();
                        append(&mut all.events, events.map(|(to, event)| (to, Event::$Name(event))));
                    }
                })*
                all
            }

            fn run(
                &self,
                context: &mut Context<'_>,
                command: Command,
            ) -> Result<Executed<Reply, Note>, Rejection> {
                match command {
                    $(Command::$Name(command) => {
                        let executed = self.$field.execute(context, *command);
                        let Executed { outcome, note } = executed.map_err(Rejection::$Name)?;
                        Ok(Executed {
                            outcome: outcome.map(Reply::$Name),
                            note: Note::$Name(note),
                        })
                    })*
                }
            }
        }

        impl Coordinator {
            /// Serves the primitives with due timers in round-robin order.
            fn fire_round_robin(&self, context: &mut Context<'_>, fired: usize) -> Note {
                let mut due = Vec::<fn(&Self, &mut Context<'_>) -> Note>::new();
                $(if self.$field.next_due().is_some_and(|it| it <= context.now())
                    || self.$field.next_date().is_some_and(|it| it <= context.date_ms())
                {
                    due.push(|this, context| Note::$Name(this.$field.fire(context)));
                })*
                due[fired % due.len()](self, context)
            }
        }

        impl Machine for Coordinator {
            type Command = Guarded;
            type Reply = Reply;
            type Rejection = Rejection;
            type Note = Note;
            type Event = Event;
            type Query = Query;
            type QueryResult = QueryResult;

            fn extra_work<'a>(&self, records: impl Iterator<Item = &'a Record>) -> usize {
                self.queues.extra_work(records)
            }

            fn footprint(&self) -> Footprint {
                self.queues.footprint()
            }

            fn payloads(&self, records: &Records) -> conclave_core::payloads::Live {
                self.queues.payloads(records)
            }

            fn resolve_flow(&self, flow: Flow) -> Flow {
                self.queues.resolve_flow(flow)
            }

            fn trim(&self, state: View<'_>, command: &Bytes, forecast: &Forecast) -> Option<Bytes> {
                self.trimmed(state, command, forecast)
            }

            fn rebuild(keyspace: &Keyspace, records: &Records) -> Self {
                Self {
                    $($field: Primitive::rebuild(keyspace, records),)*
                }
            }

            fn decode(bytes: Bytes) -> Option<Guarded> {
                wire::decode(bytes)
            }

            fn known_since(command: &Guarded) -> u32 {
                command.command.known_since()
            }

            fn permits(
                &self,
                permit: &Permit<'_>,
                view: View<'_>,
                command: &Guarded,
            ) -> Result<(), Denied> {
                match &command.command {
                    $(Command::$Name(command) => self.$field.permits(permit, view, command),)*
                }
            }

            fn sessions(command: &Guarded) -> NamedSessions {
                match &command.command {
                    $(Command::$Name(command) => <$Family as Primitive>::sessions(command),)*
                }
            }

            fn queried_session(query: &Query) -> Option<SessionId> {
                match query {
                    $(Query::$Read(query) => <$Index as Read<$Query>>::session(query),)*
                }
            }

            fn guard(command: &Guarded) -> Option<&Guard> {
                command.guard.as_ref()
            }

            fn permits_guard(permit: &Permit<'_>, guard: &Guard) -> Result<(), Denied> {
                see_grants(permit, &guard.name)
            }

            fn permits_record(&self, permit: &Permit<'_>, record: &Record) -> Result<(), Denied> {
                None $(.or_else(|| self.$field.permits_record(permit, record)))*
                    .unwrap_or_else(|| permit.administer())
            }

            fn permits_query(
                &self,
                permit: &Permit<'_>,
                view: View<'_>,
                query: &Query,
            ) -> Result<(), Denied> {
                match query {
                    $(Query::$Read(query) => self.$index.permits_query(permit, view, query),)*
                }
            }

            fn reach(command: &Guarded) -> usize {
                command.command.reach()
            }

            fn may_reach_far(command: &[u8]) -> bool {
                wire::may_reach_far(command)
            }

            fn request(command: &Guarded) -> Option<(SessionId, &Request)> {
                command.command.request()
            }

            fn keep(response: &Result<Reply, Rejection>) -> Bytes {
                wire::keep(response)
            }

            fn recall(kept: &Bytes) -> Result<Reply, Rejection> {
                wire::recall(kept)
            }

            fn withdrawn() -> Rejection {
                Rejection::Contention(contention::Rejection::Cancelled.into())
            }

            fn execute(
                &self,
                context: &mut Context<'_>,
                Guarded { guard, command }: Guarded,
            ) -> Result<Executed<Reply, Note>, Rejection> {
                if let Some(guard) = guard {
                    self.check_guard(context, guard)?;
                }
                self.run(context, command)
            }

            fn retried(&self, context: &mut Context<'_>, command: &Guarded, place: &WaiterId) {
                match &command.command {
                    $(Command::$Name(command) => self.$field.retried(context, command, place),)*
                }
            }

            fn check_guard(&self, context: &Context<'_>, guard: Guard) -> Result<(), Rejection> {
                let held = self.contenders.check_guard(context, guard);
                held.map_err(|why| Rejection::Contention(why.into()))
            }

            fn next_date(&self) -> Option<u64> {
                let due = None;
                $(let due = earlier(due, self.$field.next_date());)*
                due
            }

            fn can_wait(&self, view: View<'_>, command: &Guarded) -> bool {
                match &command.command {
                    $(Command::$Name(command) => self.$field.can_wait(view, command),)*
                }
            }

            fn may_be_awaited(place: &WaiterId) -> bool {
                false $(|| <$Family as Primitive>::may_be_awaited(place))*
            }

            #[inline]
            fn next_due(&self) -> Option<LogTime> {
                let due = None;
                $(let due = earlier(due, self.$field.next_due());)*
                due
            }

            fn fire(&self, context: &mut Context<'_>) -> Note {
                if let Some(fired) = context.timer_turn().filter(|_| self.next_due() != Some(0)) {
                    return self.fire_round_robin(context, fired);
                }
                let due = self.next_due().filter(|due| *due <= context.now());
                $(if due.is_some() && self.$field.next_due() == due {
                    return Note::$Name(self.$field.fire(context));
                })*
                let due_ms = self.next_date();
                $(if self.$field.next_date() == due_ms {
                    return Note::$Name(self.$field.fire(context));
                })*
                unreachable!("one primitive has the earliest timer")
            }

            fn before_end(&self, context: &mut Context<'_>, session: SessionId, reason: EndReason) {
                $(self.$field.before_end(context, session, reason);)*
            }

            fn outlives(&self, record: &Record, reason: EndReason, now: LogTime) -> Option<Bytes> {
                None $(.or_else(|| self.$field.outlives(record, reason, now)))*
            }

            fn record_outlives(&self, record: &Record, system: &conclave_core::system::System) -> Option<Bytes> {
                self.queues.lost_claim(record, system)
            }

            fn outliving_records(&self, state: View<'_>, session: SessionId) -> std::collections::BTreeMap<Bytes, Bytes> {
                self.queues.lost_claims(state, session)
            }

            fn after_restore(&self, context: &mut Context<'_>, age_ms: u64) {
                self.contenders.shorten_minimum_holds(context, age_ms);
            }

            fn withdraw(
                &self,
                context: &mut Context<'_>,
                session: SessionId,
                ends: &dyn Fn(u64) -> bool,
            ) {
                $(self.$field.withdraw(context, session, ends);)*
            }

            fn end_wait(&self, context: &mut Context<'_>, place: &WaiterId) {
                $(self.$field.end_wait(context, place);)*
            }

            fn holdings(&self, view: View<'_>, session: SessionId) -> QueryResult {
                let query = contention::Query::GrantsOf(session);
                self.query(view, Query::Contention(query))
            }

            fn follow(&self, overlay: &mut Overlay<'_>) {
                $(self.$field.follow(overlay);)*
            }

            fn settle(&mut self, changes: &Changes, cause: Cause<'_, Note>) -> Settled<Reply, Rejection, Event> {
                self.settle_all(changes, cause, None)
            }

            fn settle_and_record(
                &mut self,
                changes: &Changes,
                cause: Cause<'_, Note>,
                recorder: &mut Recorder<'_>,
            ) -> Settled<Reply, Rejection, Event> {
                self.settle_all(changes, cause, Some(recorder))
            }

            fn query(&self, view: View<'_>, query: Query) -> QueryResult {
                match query {
                    $(Query::$Read(query) => QueryResult::$Read(self.$index.query(view, query)),)*
                }
            }

            fn work(result: &QueryResult) -> usize {
                match result {
                    $(QueryResult::$Read(result) => <$Index as Read<$Query>>::work(result),)*
                }
            }
        }
    };
}
pub(super) use combine;
