//! The main service limits and their rationale. Their relations are asserted at compile time.
//! Further limits are defined next to the code that enforces them.
//!
//! An iteration is one pass of the node's event loop (`TURN` in the names).

/// The maximum length of a lock name, in bytes. It fits a long path, but stays small because each
/// contender's key repeats it. Changing it needs a new apply version.
pub const NAME_BYTES_MAX: usize = 1_024;
/// The maximum length of an owner within a session, in bytes. It becomes part of the contender's
/// key, where percent-encoding can triple it. Changing it needs a new apply version.
pub const OWNER_BYTES_MAX: usize = 256;
/// The maximum size of a value proclaimed through the native API, since every observer receives it.
pub const ELECTION_VALUE_BYTES_MAX: usize = 64 << 10;
/// The maximum length of an operator's reason, in bytes: a few sentences, since the state retains
/// it with each forced release. Changing it needs a new apply version.
pub const REASON_BYTES_MAX: usize = 1_024;
/// The maximum length of a session name, in bytes. It fits a host name, but stays small because
/// lists repeat it for each session and contender.
pub const SESSION_NAME_BYTES_MAX: usize = 256;
/// Metadata entries per session: enough for a few labels. Each entry takes memory beyond the bytes
/// that count towards the quota.
pub const SESSION_METADATA_ENTRIES_MAX: usize = 16;
/// Total bytes of a session's metadata keys and values. Metadata only describes a session, and
/// every member keeps it in memory.
pub const SESSION_METADATA_BYTES_MAX: usize = 4_096;
/// The minimum TTL. Below it, a client's GC pause or a routine leader change would end sessions.
/// Changing it needs a new apply version.
pub const SESSION_TTL_MS_MIN: u64 = 500;
/// The maximum TTL. It bounds how long the session of a crashed client keeps its locks. Changing it
/// needs a new apply version.
pub const SESSION_TTL_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// The minimum lease TTL, as in etcd, whose clients count in seconds and renew three times per TTL.
/// Changing it needs a new apply version.
pub const LEASE_TTL_MS_MIN: u64 = 2_000;
/// The maximum lease TTL, as in etcd. Changing it needs a new apply version.
pub const LEASE_TTL_MS_MAX: u64 = 9_000_000_000_000;
/// The default session TTL. It outlasts a leader change or a short network outage, while the locks
/// of a crashed client are still freed within seconds.
pub const SESSION_TTL_MS_DEFAULT: u64 = 10_000;
/// The length of a session secret, in bytes: too long to guess.
pub const SECRET_BYTES: usize = 16;
/// Outstanding requests with an ID per session. Their waits and responses are stored in the state,
/// so this weighs a client's concurrency against every member's memory. Changing it needs a new
/// apply version.
pub const REQUESTS_OPEN_MAX: usize = 4_096;
/// A request's contribution to the state size, excluding its response. It stands for the memory of
/// its entry in the session's table. Changing it needs a new apply version.
pub(crate) const SLOT_OVERHEAD_BYTES: u64 = 96;
/// The highest client-assigned request ID. Higher ones are server tags for requests without an ID.
/// Changing it needs a new apply version.
pub const REQUEST_NUMBER_MAX: u64 = u64::MAX >> 1;

/// The maximum lock-delay: long enough for a lost holder to finish, but short enough that one
/// faulty client cannot block the others for long. Changing it needs a new apply version.
pub const LOCK_DELAY_MS_MAX: u64 = 60_000;
/// Reentrant acquires that share one grant. Its key's value lists them all, and is rewritten for
/// each further one. Changing it needs a new apply version.
pub const LOCK_HOLDS_MAX: usize = 64;
/// Locks that one request acquires together. Their keys are written and removed in one step, and
/// validation compares each pair of names. Changing it needs a new apply version.
pub const LOCK_SET_MAX: usize = 64;
/// Shared holders and waiters of one lock. A single release may grant it to all of them, so this
/// bounds how long that takes to apply. Changing it needs a new apply version.
pub const LOCK_SHARED_MAX: usize = 32_768;
/// Ended sets of locks whose remaining keys one state change removes, which keeps it to 4,096 keys.
/// Further changes follow in the same entry. Changing it needs a new apply version.
pub const LOCK_SETS_SWEPT_MAX: usize = 64;
/// Keys that a search for deadlocks examines in each of its two passes. The search blocks the event
/// loop, so it returns a truncated report rather than examine more.
pub const DEADLOCK_KEYS_MAX: usize = 32_768;
/// Locks and elections that a session may hold, lead or wait for. They are listed, handed over and
/// ended together, which takes about 10 ms at this limit. Changing it needs a new apply version.
pub const SESSION_LOCKS_MAX: usize = 16_384;
/// Native candidates of an election that has priorities. One arrival may move all of them, at four
/// key changes each, which stays well within `ENTRY_KEYS_MAX`. Changing it needs a new apply
/// version.
pub const RANKED_CANDIDATES_MAX: usize = 256;
/// How long an election's leader has to step down, after a preemption and by default. Less would
/// force out one that is finishing its work, and more would let a hung one delay its successor.
/// Changing it needs a new apply version.
pub const TRANSFER_WITHIN_MS_DEFAULT: u64 = 30_000;
/// The longest time that a transfer may give an election's leader. It allows for hours of work in
/// progress, but still ends a transfer that the leader ignores.
pub const TRANSFER_WITHIN_MS_MAX: u64 = 24 * 3_600_000;
/// Slots under one name. A member that joins or leaves may affect them all, so this is no more than
/// `ENTRY_KEYS_MAX`. Changing it needs a new apply version.
pub const SLOTS_MAX: u32 = 4_096;
/// The total number of slots under the names that a session has joined. It may come to own them
/// all, and then still has half of its limit left for locks. Changing it needs a new apply version.
pub const SESSION_SLOTS_MAX: usize = SESSION_LOCKS_MAX / 2;
/// Members under one name. Each move of a slot examines them all, so this bounds the cost of
/// rebalancing. Changing it needs a new apply version.
pub const SLOT_MEMBERS_MAX: usize = 1_024;
/// The size of a slot member's value, such as an address. Each of its slots copies it, which makes
/// 4 MiB for `SLOTS_MAX` slots. Lists of candidates omit longer values. Changing it needs a new
/// apply version.
pub const SHORT_VALUE_BYTES_MAX: usize = 1_024;
/// How long joins are gathered before slots move, so that instances which start together do not
/// hand slots to each other. The first members wait as long for their slots. Changing it needs a
/// new apply version.
pub const SLOT_JOINS_GATHERED_MS: u64 = 2_000;
/// Repeated failures double an instance's penalty up to this, so that a repaired one returns within
/// minutes. Failures are forgotten this long after the last one, or after its penalty. Changing it
/// needs a new apply version.
pub const BENCH_MS_MAX: u64 = 600_000;
/// A drain outlasts its instance's last member by this long. That covers the repair of a host,
/// while the names of deleted pods do not pile up. Changing it needs a new apply version.
pub const DRAIN_KEPT_MS: u64 = 7 * 24 * 3_600_000;
/// A suspect that has run for this long no longer keeps others from its worker. It may hang, or be
/// waiting for the result of one of them. Changing it needs a new apply version.
pub const SUSPECT_COUNTS_MS: u64 = 600_000;
/// How long a successor waits at most for a holder with this TTL that was told to stop. A holder that
/// hangs would lose its session within its TTL, and a long TTL must not make a cancel useless. Changing
/// it needs a new apply version.
pub fn stopping_ms(ttl_ms: u64) -> u64 {
    ttl_ms.min(30_000)
}
/// How long a finished batch is remembered. It covers a producer that is slow or restarts between its
/// puts. Changing it needs a new apply version.
pub const BATCH_REMEMBERED_MS: u64 = 3_600_000;
/// The longest minimum hold of a lock. It covers a task that runs daily, and bounds how long a
/// mistaken value blocks the lock.
pub const AT_LEAST_MS_MAX: u64 = 24 * 3_600_000;

/// Ended sessions whose end reason is retained, so that a returning client learns it. More would
/// serve clients that return later, but enlarge every checkpoint. Changing it needs a new apply
/// version.
pub const ENDED_SESSIONS_KEPT: usize = 10_000;
/// Forced releases that are retained, so that a former holder can learn why it lost its grant. With
/// a reason of `REASON_BYTES_MAX` each, the reasons take 1 MiB. Changing it needs a new apply
/// version.
pub(crate) const FORCED_RELEASES_KEPT: usize = 1_024;

/// Commands in one Raft entry. They share the cost of replicating it, but are applied in one step,
/// during which the member does nothing else.
pub(crate) const ENTRY_COMMANDS_MAX: usize = 1_024;
/// Bytes of commands in one Raft entry. A larger command gets an entry of its own. An entry is
/// sent as a whole, so heartbeats wait for it.
pub(crate) const ENTRY_BYTES_MAX: usize = 64 << 10;
/// An estimate of the memory that an entry takes beyond its data. Without it, limits in bytes would
/// not bound a long run of empty entries.
pub const ENTRY_OVERHEAD_BYTES: usize = 192;
/// The default limit on the size of a command: 1.5 MiB, the default of etcd's
/// `--max-request-bytes`.
pub const COMMAND_BYTES_MAX: usize = 3 << 19;
/// The highest configurable command size. Heartbeats queue behind a command in transit, and this
/// size takes 250 ms at 1 Gbit/s.
pub const LARGE_COMMAND_BYTES_MAX: usize = 32 << 20;
/// The highest revision that a snapshot may have, leaving headroom within 63 bits.
pub const RESTORED_REVISION_MAX: u64 = 1 << 62;
/// The default limit on operations in each list of a transaction, as for etcd's `--max-txn-ops`.
pub const TXN_OPERATIONS_DEFAULT: usize = 128;
/// Compares and operations per transaction, including nested ones: a few ms, excluding ranges.
pub const TXN_OPERATIONS_MAX: usize = 4_096;
/// Records that a transaction's ranges may visit in total: 100 ms of work on every member. Does not
/// apply if a single operation has the only range. Changing it needs a new apply version.
pub const TXN_VISITS_MAX: usize = 1_000_000;
/// The maximum transaction nesting depth. The decoder accepts 100 nested messages; each transaction
/// uses two, and the log entry and its message use a few more.
pub const TXN_DEPTH_MAX: usize = 40;
/// Keys that one read visits per iteration: a fraction of a millisecond.
pub const READ_STEPS_MAX: usize = 4_096;
/// Keys that all reads visit per iteration: a few milliseconds. The last read may exceed this,
/// since each range gets at least `READ_STEPS_MIN`. Further reads wait for the next iteration.
pub const READ_STEPS_PER_TURN_MAX: usize = 65_536;
/// Keys that a range may always visit; see [`READ_STEPS_PER_TURN_MAX`].
pub(crate) const READ_STEPS_MIN: usize = 64;
/// The fixed cost of any read, in key lookups.
pub(crate) const READ_STEPS_EACH: usize = 8;
/// The cost of decoding and copying one session or contender for a response, in key lookups.
pub const READ_STEPS_LISTED: usize = 16;
/// Local and confirmed reads that wait for an iteration with spare capacity. It matches
/// `QUEUED_REQUESTS_MAX`, so a burst that fits in the inbox also fits here.
pub(crate) const READABLE_MAX: usize = 65_536;
/// Timers that one entry fires. More would make an entry slow to apply, and fewer would take more
/// entries to work off a backlog. Changing it needs a new apply version.
pub const TIMERS_PER_ENTRY_MAX: usize = 1_024;
/// Keys changed or scanned before an iteration stops applying entries: about 10 ms of work.
pub const CHANGES_PER_TURN_MAX: usize = 4_096;
/// Keys that one entry may scan or change: one iteration's work, like `CHANGES_PER_TURN_MAX`. A
/// larger command gets its own entry. After this much work, an entry's claims and purges handle
/// only one job each, so changing it needs a new apply version.
pub const ENTRY_KEYS_MAX: usize = 4_096;
/// Sessions plus keys that one expiry command ends: under 1 ms of work, so that a mass expiry
/// leaves time for other commands.
pub const EXPIRY_WORK_PER_COMMAND_MAX: usize = 256;
/// The delay after a full expiry command, in microseconds. Expiry then takes a tenth of each
/// member's time, and 100,000 sessions without keys end in three seconds.
pub(crate) const EXPIRY_PAUSE_US: u64 = 8_000;

/// Revisions that automatic compaction retains, so that a watcher can resume after a disconnection.
/// More would cost memory, since each version that they have replaced stays in the state.
pub(crate) const REVISIONS_KEPT: u64 = 1_000_000;
/// How long automatic compaction keeps old revisions readable, in milliseconds. That lets a watcher
/// resume after a restart or a short outage, while the old versions stay in memory.
pub(crate) const HISTORY_KEPT_MS: u64 = 10 * 60 * 1_000;
/// The history size above which automatic compaction retains less: a quarter of the default quota,
/// so that old versions do not crowd out live keys.
pub(crate) const HISTORY_BYTES_KEPT: u64 = 512 << 20;
/// How many times the leader samples the revision during the retention period: once per second by
/// default. A longer period makes the samples coarser, so that their number stays bounded.
pub(crate) const COMPACTION_SAMPLES: u64 = 600;
/// Compacted versions that one entry drops: a few milliseconds of work. At least
/// `ENTRY_COMMANDS_MAX`, so that dropping keeps up with writes. Changing it needs a new apply
/// version.
pub(crate) const SWEPT_PER_ENTRY_MAX: usize = 4_096;
/// A key version's contribution to the state size, excluding its key and value. It approximates
/// memory use (see `primitives/tests/size.rs`): 180 bytes for an additional past version, 210 for a
/// plain key, 400 for a lock. Members compare the sum, so changing it needs a new apply version.
pub const RECORD_OVERHEAD_BYTES: u64 = 380;
/// A session's contribution to the state size. It approximates memory use, including leader-only
/// data but excluding its name, metadata and requests. Changing it needs a new apply version.
pub const SESSION_OVERHEAD_BYTES: u64 = 640;
/// The default quota, as in etcd: above this state size, commands that would grow the state are
/// rejected.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// Queues, counters and sequences leave 1/n of the quota to follow-up jobs and keys: 128 MiB by
/// default. Locks may exceed the quota by as much. Once less than that is free, the leader may drop
/// history early. Changing it needs a new apply version.
pub(crate) const QUOTA_PARTS_FREE: u64 = 16;
/// Entries between comparisons of the members' states. Each costs a message to every peer, and a
/// longer interval lets a diverged member serve for longer. All members must use the same value.
pub const DIGEST_EVERY: u64 = 128;
/// Comparisons retained for lagging members. They span 8,192 entries. A member whose log lags by
/// more than half of that ignores the others' digests until it catches up.
pub const DIGESTS_KEPT: usize = 64;

/// Commands and reads queued for the node's thread: 32 iterations of `REQUESTS_PER_TURN_MAX`. That
/// absorbs a burst, while a longer queue would only add latency under sustained overload.
pub(crate) const QUEUED_REQUESTS_MAX: usize = 65_536;
/// A separate limit for commands that free resources, so that locks can be released under overload.
pub(crate) const QUEUED_PRIORITY_COMMANDS_MAX: usize = 65_536;
/// Bytes in either queue: twice `LARGE_COMMAND_BYTES_MAX`, so that the largest command fits beside
/// others. The requests of a server's clients also count against its budget.
pub(crate) const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Renewals queued for the node's thread. Higher, so that overload does not expire sessions.
pub(crate) const QUEUED_RENEWALS_MAX: usize = 262_144;
/// Commands and reads accepted per iteration, plus as many that free resources: about 10 ms of
/// work. Longer iterations would delay heartbeats.
pub const REQUESTS_PER_TURN_MAX: usize = 2_048;
/// Renewals accepted per iteration: also about 10 ms of work.
pub(crate) const RENEWALS_PER_TURN_MAX: usize = 8_192;
/// Peer messages queued for the node's thread. Further ones are dropped, so this is far above the
/// appends in flight, and only bounds the memory of a node that has fallen behind.
pub(crate) const QUEUED_PEER_MESSAGES_MAX: usize = 65_536;
/// Bytes of queued peer messages, even with a large [allowance](crate::allowance). It fits a
/// command of `LARGE_COMMAND_BYTES_MAX` from each of `VOTERS_MAX` members.
pub(crate) const QUEUED_PEER_BYTES_MAX: usize = 256 << 20;
/// Commands accepted but not yet applied. It covers both command queues when they are full.
pub const PENDING_COMMANDS_MAX: usize = 131_072;
/// Requests on one node that wait on the same request ID. All are one client's retries, of which it
/// has abandoned the older ones.
pub const REQUESTS_PER_PLACE_MAX: usize = 8;
/// The lowest limit on a leader's uncommitted entries, in bytes; the allowance may raise it. It
/// must exceed `LARGE_COMMAND_BYTES_MAX`, so that the largest command fits beside others.
pub(crate) const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// Bytes of entries in one append message, as in etcd. Larger appends let a follower catch up in
/// fewer round trips, but each one in flight is a copy in the leader's memory.
pub(crate) const APPEND_BYTES_MAX: u64 = 1 << 20;
/// Bytes of messages that a peer connection sends at once; a heartbeat waits for one such frame.
/// Appends are split to this size, but entries are not.
pub const FRAME_BYTES: u64 = ENTRY_BYTES_MAX as u64;
/// Appends in flight to one follower: enough to keep sending during a round trip. Each is a copy in
/// memory, so fewer are allowed if it lacks more than `BACKLOG_BYTES_MAX`.
pub const APPENDS_INFLIGHT_MAX: usize = 32;
/// Bytes of entries that a follower may lack before fewer appends are in flight to it. It bounds
/// the copies queued for a slow follower, and fits six commands of `COMMAND_BYTES_MAX`.
pub(crate) const BACKLOG_BYTES_MAX: u64 = 9 << 20;
/// Bytes of entries after which a read from the log on disk ends. One read then fills a few
/// appends, without bringing much of the log back into memory.
pub const LOG_READ_BYTES: u64 = 4 << 20;
/// Bytes of entries after which an iteration stops applying, so that heartbeats continue.
pub(crate) const APPLIED_BYTES_PER_TURN_MAX: usize = 1 << 20;

/// The default number of entries between checkpoints; more for a large state. Fewer would rewrite
/// the whole state more often, and more would lengthen the replay after a restart.
pub const CHECKPOINT_ENTRIES: u64 = 100_000;
/// Log bytes after which a checkpoint is due, since startup must read them. More for a large state.
pub(crate) const CHECKPOINT_LOG_BYTES: u64 = 64 << 20;
/// Versions and sessions copied per iteration for a checkpoint: a fraction of a millisecond.
pub const DRAWN_PER_TURN_MAX: usize = 2_048;
/// Queued checkpoint parts, of up to [`DRAWN_PER_TURN_MAX`] versions each, before copying pauses. A
/// few keep the writer busy, and more would only take memory while the disk is behind.
pub(crate) const CHECKPOINT_PARTS_WAITING_MAX: usize = 16;
/// Bytes of values hashed per iteration: also a fraction of a millisecond.
pub(crate) const HASHED_BYTES_PER_TURN_MAX: usize = 4 << 20;
/// Pending keyspace hash requests. They run one at a time and may take seconds each, so those in a
/// longer queue would time out anyway.
pub(crate) const HASHINGS_MAX: usize = 64;
/// Their timeout, including queueing, in microseconds. A state at its quota takes a few seconds.
/// The timeout is needed because callers do not signal cancellation.
pub const HASHING_US_MAX: u64 = 60_000_000;
/// The default log size retained on disk for absent members. More takes disk space, and with less,
/// a member has to fetch a whole checkpoint after a shorter outage.
pub const LOG_BYTES_MAX: u64 = 1 << 30;
/// Bytes of checkpoint records per message: enough to amortize a message's cost, while the queues
/// at both ends stay small. A larger record gets its own message.
pub const CHECKPOINT_CHUNK_BYTES: usize = 128 << 10;
/// Checkpoint messages queued for the receiving member's disk: about 4 MiB, so that the network and
/// the disk work concurrently.
pub(crate) const CHECKPOINT_CHUNKS_QUEUED_MAX: usize = 32;

/// Bytes of events queued per watch stream; the last revision may exceed it. Further events stay in
/// the history, so a larger queue would only let slow readers hold more memory.
pub const WATCH_QUEUE_BYTES_MAX: u64 = 1 << 20;
/// Bytes of events that a watch stream may queue even if stalled streams have filled the shared
/// buffer. Small, since every stream can take this much outside that buffer.
pub(crate) const WATCH_OWN_BYTES: u64 = 64 << 10;
/// Consumed bytes at which a reader reports them, so that even the smallest queue resumes.
pub const WATCH_CONSUMED_BYTES_MAX: u64 = WATCH_OWN_BYTES / 4;
/// Changes scanned when a watcher is created, so that a nearly current one is live immediately.
pub(crate) const WATCH_CHANGES_AT_ONCE: usize = 64;
/// Changes scanned per iteration for lagging watchers, and as many for new ones: a few ms of work.
pub const WATCH_CHANGES_PER_TURN_MAX: usize = 8_192;
/// Changes scanned for one watcher before moving to the next, so that several lagging watchers
/// advance in each iteration. Also bounds revisions per message.
pub(crate) const WATCH_CHANGES_PER_STEP_MAX: usize = 1_000;
/// Event deliveries to live watchers per iteration: a few milliseconds of work. Later iterations
/// send the rest from the history.
pub const WATCH_DELIVERIES_PER_TURN_MAX: usize = 16_384;
/// Watch requests queued for the node's thread. Further ones may be rejected. Like
/// `QUEUED_REQUESTS_MAX`, it absorbs a burst, such as all clients reconnecting at once.
pub(crate) const QUEUED_WATCHES_MAX: usize = 65_536;

/// Sessions per list response. A page is built in one step of the event loop, so a larger one would
/// delay other requests, and a smaller one would need more round trips.
pub const LIST_SESSIONS_MAX: usize = 1_000;
/// Counters per list response, with the same trade-off as `LIST_SESSIONS_MAX`.
pub const LIST_COUNTERS_MAX: usize = 1_000;
/// Safe points, pins or holds per response, with the same trade-off as `LIST_SESSIONS_MAX`.
pub const LIST_SAFE_POINTS_MAX: usize = 1_000;
/// The pins of one safe point, and likewise its holds. It allows one for each process of a large
/// fleet, but stops a client that leaks them. Changing it needs a new apply version.
pub const PINS_MAX: usize = 10_000;
/// Requests that wait for one counter. A single command may end all of them, so this bounds the
/// work that it causes. Changing it needs a new apply version.
pub const COUNTER_WAITS_MAX: usize = 10_000;
/// Parties of a barrier. The last arrival ends all their waits, so this bounds the work that it
/// causes. Changing it needs a new apply version.
pub const BARRIER_PARTIES_MAX: u32 = 10_000;
/// Barriers per list response, with the same trade-off as `LIST_SESSIONS_MAX`.
pub const LIST_BARRIERS_MAX: usize = 1_000;
/// Counter or barrier waits ended per state change. It keeps the list of changes short; further
/// changes follow in the same entry. Changing it needs a new apply version.
pub const COUNTER_WAITS_ENDED_MAX: usize = 256;
/// Bytes of a job's body. A body passes through the log in one command, so with its headers and
/// labels it must fit in `JOBS_PUT_BYTES_MAX`.
pub const JOB_BYTES_MAX: usize = 1 << 20;
/// A body and headers up to this size stay in memory, where the rest of a job takes more anyway.
pub const INLINE_BYTES_MAX: u32 = 256;
/// By default, job bodies on disk may take this many times the quota. A job counts about 1 KB
/// towards the quota, so both limits are reached together with bodies of about 8 KB.
pub const QUEUE_DISK_QUOTAS: u64 = 8;
/// Total bytes of the jobs in one put request: below the command size limit.
pub const JOBS_PUT_BYTES_MAX: usize = 5 << 18;
/// Bytes of a job's header names and values: room for metadata such as a trace context, while a job
/// with the largest body still fits in `JOBS_PUT_BYTES_MAX`.
pub const JOB_HEADERS_BYTES_MAX: usize = 16 << 10;
/// Bytes of a job's group, key or error message. Unlike a large body, these stay in memory for as
/// long as the job exists.
pub const JOB_LABEL_BYTES_MAX: usize = 1_024;
/// Batches that one job awaits. Each adds an index entry and counts to the job, so this bounds its
/// memory. Changing it needs a new apply version.
pub const JOB_AWAITED_MAX: usize = 16;
/// Bytes of a job's result. A longer one is dropped. Results stay in memory and share a part of the
/// quota, so large ones would evict many others.
pub const JOB_RESULT_BYTES_MAX: usize = 64 << 10;
/// Bytes of a job's progress: enough for a cursor and some counts, and little enough to be written
/// to the log every second for each running job.
pub const JOB_PROGRESS_BYTES_MAX: usize = 1_024;
/// Bytes of its body that a retained job remembers. That shows the name of a task, which all clients
/// write first, and the start of its arguments. Changing it needs a new apply version.
pub const JOB_BODY_KEPT_BYTES: usize = 100;
/// Retained jobs and results may use 1/n of the quota, so that finished work leaves most of it to
/// waiting jobs and keys. Changing it needs a new apply version.
pub const QUOTA_PARTS_RESULTS: u64 = 8;
/// When there is no space for locks, sessions can still be opened while they use less than 1/n of
/// the quota. Workers need sessions to drain a queue, and the bound keeps the excess small.
/// Changing it needs a new apply version.
pub const QUOTA_PARTS_SESSIONS: u64 = 16;
/// The minimum retention of a job that was cancelled while claimed, so that its worker can tell the
/// cancellation from an ack even if it asks minutes later. Changing it needs a new apply version.
pub const CANCELLED_CLAIM_KEPT_MS: u64 = 10 * 60 * 1_000;
/// Results that one command evicts, beyond those whose space its own results need. It bounds the
/// command's work. Only the frozen rules of earlier apply versions use it, so it must not change.
pub const RESULTS_EVICTED_MAX: usize = 1_024;
/// Queues without jobs, settings or workers whose totals are retained. Beyond this, they are
/// evicted in LRU order, so that temporary queue names do not pile up. Changing it needs a new
/// apply version.
pub const IDLE_QUEUES_MAX: usize = 1_000;
/// While a timer runs, the leader logs an entry at least this often. This bounds how much a restart
/// delays the timer, apart from time without a leader.
pub(crate) const LOG_TIME_SAVED_EVERY_MS: u64 = 3_000;
/// Bytes of entries per list page. gRPC clients accept 4 MiB by default.
pub const LIST_BYTES_MAX: usize = 3 << 20;
/// Requests that wait for jobs of one queue. It allows a large fleet of idle workers, whose waits
/// then count about 5 MB towards the quota. Changing it needs a new apply version.
pub const QUEUE_WAITS_MAX: usize = 10_000;
/// Queues that one take may name. Each member visits all of them when its wait begins and ends.
pub const TAKE_QUEUES_MAX: usize = 100;
/// The shortest snooze of a group, so that a date in the past causes no busy loop. Changing it needs
/// a new apply version.
pub const GROUP_SNOOZE_MS_MIN: u64 = 1_000;
/// The longest one, so that a date which is mistaken for seconds stops a group for only a day.
/// Changing it needs a new apply version.
pub const GROUP_SNOOZE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// Jobs that one request enqueues, claims or lists. A large batch amortizes the commit, but is
/// handled in one step of the event loop. Changing it needs a new apply version.
pub const JOBS_TAKEN_MAX: usize = 1_000;
/// Jobs scanned per purge step: a few milliseconds of work. Changing it needs a new apply version.
pub const JOBS_PURGED_MAX: usize = 1_000;
/// Jobs and other records that a session may hold when it claims jobs. All are released together
/// when the session ends, which takes about 10 ms at this limit. Changing it needs a new apply
/// version.
pub const SESSION_JOBS_MAX: usize = 16_384;
/// Bytes of the jobs that one request claims, well below the 4 MiB that gRPC clients accept by
/// default. A single job may exceed it. Changing it needs a new apply version.
pub const JOBS_TAKEN_BYTES_MAX: usize = 1 << 20;
/// Queues or schedules per list response, with the same trade-off as `LIST_SESSIONS_MAX`.
pub const LIST_QUEUES_MAX: usize = 1_000;
/// Keys and folders per list response, with the same trade-off as `LIST_SESSIONS_MAX`.
pub const LIST_KEYS_MAX: usize = 1_000;
/// Locks or elections per list response, with the same trade-off as `LIST_SESSIONS_MAX`.
pub const LIST_LOCKS_MAX: usize = 1_000;
/// Names scanned per page of a list, including those that the caller may not read. At twice a full
/// page, it bounds the work for a caller who may read few of them.
pub const LIST_NAMES_MAX: usize = 2_000;
/// Keys scanned under the name of a sequence to determine whether it is a lock. Few, since a
/// sequence may have millions, and the scan is part of a command. Changing it needs a new apply
/// version.
pub const LIST_QUEUE_LOOKED_AT: usize = 16;
/// Total waiters listed per response: a few ms of work, and within clients' message size limit.
pub const LIST_WAITERS_MAX: usize = 1_000;
/// Additional waiters counted per response: 1 ms of work. Beyond that, the count is truncated.
pub const LIST_COUNTED_MAX: usize = 131_072;
/// Bytes of proclaimed values or of events after which a list page ends, well below the 4 MiB that
/// gRPC clients accept by default.
pub const LIST_VALUES_BYTES_MAX: usize = 1 << 20;

/// How long the event loop continues during a save, in microseconds. It then blocks until the disk
/// responds, so that another member becomes leader. Above the time of a healthy sync, and well
/// below the default election timeout.
pub const TURNS_DURING_SAVE_US: u64 = 100_000;

/// The log sync time from which a disk counts as slow: several times that of a spinning disk.
pub const SLOW_SYNC_US: u64 = 50_000;

/// Voters per cluster. More would slow down every write and add little safety.
pub const VOTERS_MAX: usize = 7;

/// The offset between a member's clock and the cluster's wall-clock time that triggers a warning.
/// It is well above the error of a synchronized clock, and of a reading over the network.
pub const CLOCK_DIFFERENCE_MS: u64 = 1_000;

/// How long a leader may delay a command for group commit. Commands that arrive meanwhile share an
/// entry and a sync, but each may gain this much latency.
pub const BATCHED_WITHIN_US: u64 = 1_000;
/// Commands delayed for group commit at a time. With this many, an entry's fixed cost is already
/// spread thin, so waiting for more would only add latency.
pub const BATCHED_MAX: usize = 256;

const _: () = {
    assert!(ENTRY_BYTES_MAX <= COMMAND_BYTES_MAX);
    assert!(UNCOMMITTED_BYTES_MAX > LARGE_COMMAND_BYTES_MAX as u64);
    assert!(QUEUED_BYTES_MAX > LARGE_COMMAND_BYTES_MAX);
    assert!(QUEUED_PEER_BYTES_MAX > 2 * LARGE_COMMAND_BYTES_MAX);
    assert!(QUEUED_REQUESTS_MAX + QUEUED_PRIORITY_COMMANDS_MAX <= PENDING_COMMANDS_MAX);
    // Each entry can drop the versions that the previous entry's single writes replaced.
    assert!(SWEPT_PER_ENTRY_MAX >= ENTRY_COMMANDS_MAX);
    // Twice the log retained for two checkpoints.
    assert!(LOG_BYTES_MAX >= 4 * CHECKPOINT_LOG_BYTES);
    assert!(JOBS_PUT_BYTES_MAX < COMMAND_BYTES_MAX);
    // A command fits even if all its fields have their maximum length.
    assert!(NAME_BYTES_MAX + 3 * OWNER_BYTES_MAX + REASON_BYTES_MAX < COMMAND_BYTES_MAX);
    assert!(NAME_BYTES_MAX + 3 * OWNER_BYTES_MAX + ELECTION_VALUE_BYTES_MAX < COMMAND_BYTES_MAX);
    assert!(SESSION_METADATA_BYTES_MAX + SESSION_NAME_BYTES_MAX < COMMAND_BYTES_MAX);
};

/// The history truncates longer names, errors and reasons, so that a few events cannot fill a
/// category. A name of `NAME_BYTES_MAX` stays whole. Changing it needs a new apply version.
pub const HISTORY_TEXT_BYTES_MAX: usize = 1_024;
/// Events per response. As for the other lists, it weighs the size of a response against the number
/// of round trips.
pub const LIST_EVENTS_MAX: usize = 1_000;
/// Inspections that wait for the node. It runs only one per event loop iteration, so this queue is
/// much shorter than that of requests.
pub(crate) const QUEUED_INSPECTIONS_MAX: usize = 4_096;
