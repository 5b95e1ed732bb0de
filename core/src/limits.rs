//! Every limit of the service, with its reason. The compiler checks the relations between them (at
//! the end of this file).

/// The longest name of a lock, in bytes.
pub const NAME_BYTES_MAX: usize = 1_024;
/// The longest owner inside a session, in bytes, before percent-encoding.
pub const OWNER_BYTES_MAX: usize = 256;
/// The longest value that a candidate can proclaim through the native API, in bytes. Every observer
/// receives it.
pub const ELECTION_VALUE_BYTES_MAX: usize = 64 << 10;
/// The longest reason of an operator, in bytes.
pub const REASON_BYTES_MAX: usize = 1_024;
/// The longest name of a session, in bytes.
pub const SESSION_NAME_BYTES_MAX: usize = 256;
/// The maximum of metadata entries of a session.
pub const SESSION_METADATA_ENTRIES_MAX: usize = 16;
/// The maximum of bytes in all keys and values of a session's metadata.
pub const SESSION_METADATA_BYTES_MAX: usize = 4_096;
/// The shortest TTL. With a shorter one, a garbage collection in a client or a change of leader in
/// a healthy cluster would end sessions.
pub const SESSION_TTL_MS_MIN: u64 = 500;
/// The longest TTL: a day.
pub const SESSION_TTL_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// The shortest TTL of a lease. It is that of etcd, whose clients count in seconds and renew three
/// times per TTL.
pub const LEASE_TTL_MS_MIN: u64 = 2_000;
/// The longest TTL of a lease, as in etcd.
pub const LEASE_TTL_MS_MAX: u64 = 9_000_000_000_000;
/// The TTL of a session that asks for none.
pub const SESSION_TTL_MS_DEFAULT: u64 = 10_000;
/// The length of a session's secret, in bytes: too long to be guessed.
pub const SECRET_BYTES: usize = 16;
/// Unfinished numbered requests of one session. Their waits and answers are stored in the state.
pub const REQUESTS_OPEN_MAX: usize = 4_096;
/// The share of a numbered request in the size of the state, besides its answer.
pub const SLOT_OVERHEAD_BYTES: u64 = 96;
/// The highest number that a client may give to a request. Higher numbers are tags, which servers
/// give to requests without a number.
pub const REQUEST_NUMBER_MAX: u64 = u64::MAX >> 1;

/// The longest lock-delay. It gives a lost holder time to finish, but does not let one faulty
/// client keep a lock from the others for long.
pub const LOCK_DELAY_MS_MAX: u64 = 60_000;
/// Acquires that share one grant. All of them are stored in the value of its key.
pub const LOCK_HOLDS_MAX: usize = 64;
/// Locks and elections that a session may hold, lead and wait for. They are listed, handed over and
/// ended all at once. For this many, that takes about ten milliseconds.
pub const SESSION_LOCKS_MAX: usize = 16_384;

/// Ended sessions whose reason is kept on record.
pub const ENDED_SESSIONS_KEPT: usize = 10_000;
/// Forced releases that are kept on record.
pub const FORCED_RELEASES_KEPT: usize = 1_024;

/// Commands in one Raft entry.
pub const ENTRY_COMMANDS_MAX: usize = 1_024;
/// Bytes of commands in one Raft entry. A larger command gets an entry of its own.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Bytes of one command, unless configured otherwise.
pub const COMMAND_BYTES_MAX: usize = 3 << 19;
/// The most that can be configured. Heartbeats wait behind a command on its way to a member, and
/// one of this size takes a quarter of a second at 1 Gbit/s.
pub const LARGE_COMMAND_BYTES_MAX: usize = 32 << 20;
/// The highest revision that a snapshot may have. It leaves room to count on in 63 bits.
pub const RESTORED_REVISION_MAX: u64 = 1 << 62;
/// Operations in each list of a transaction, unless configured otherwise.
pub const TXN_OPERATIONS_DEFAULT: usize = 128;
/// Compares and operations of a transaction, nested ones included. They take some milliseconds, not
/// counting those over ranges.
pub const TXN_OPERATIONS_MAX: usize = 4_096;
/// Records that all ranges of one transaction may look at together: a tenth of a second of work for
/// every member. A transaction with only one operation over a range has no such limit.
pub const TXN_VISITS_MAX: usize = 1_000_000;
/// How deeply transactions can be nested. A decoder accepts a hundred nested messages. Each
/// transaction takes two of them, and the log entry and its message take some, too.
pub const TXN_DEPTH_MAX: usize = 40;
/// Keys that a read looks at in one turn before it goes on in a later one: a fraction of a
/// millisecond.
pub const READ_STEPS_MAX: usize = 4_096;
/// Keys that all reads of a turn look at together: some milliseconds. Only the last read may exceed
/// it, since each range gets at least [`READ_STEPS_MIN`]. Further reads wait for the next turn.
pub const READ_STEPS_PER_TURN_MAX: usize = 65_536;
/// Keys that a range may look at in any case, see [`READ_STEPS_PER_TURN_MAX`].
pub const READ_STEPS_MIN: usize = 64;
/// The fixed cost of any read, in key lookups.
pub const READ_STEPS_EACH: usize = 8;
/// The cost of one session or contender in an answer, in key lookups. Its names and values are
/// decoded and copied.
pub const READ_STEPS_LISTED: usize = 16;
/// Reads that are ready to be answered but wait for a turn with time for them.
pub const READABLE_MAX: usize = 65_536;
/// Timers that one entry fires, so that no entry takes long to apply.
pub const TIMERS_PER_ENTRY_MAX: usize = 1_024;
/// Changes of keys, and keys in reach of ranges, after which a turn applies no further entry: about
/// ten milliseconds of work.
pub const CHANGES_PER_TURN_MAX: usize = 4_096;
/// Keys that one entry may change for the sessions that it closes or hands over, and have in reach
/// of its ranges. A single command with more gets an entry of its own.
pub const ENTRY_KEYS_MAX: usize = 4_096;
/// Sessions and their keys that one expiry command ends: less than a millisecond of work. So a turn
/// has time for other commands, however many sessions expire.
pub const EXPIRY_WORK_PER_COMMAND_MAX: usize = 256;
/// The pause after a full expiry command, in microseconds. So expiry takes a tenth of every
/// member's time, and 100,000 sessions without keys end in three seconds.
pub const EXPIRY_PAUSE_US: u64 = 8_000;

/// Revisions that automatic compaction keeps.
pub const REVISIONS_KEPT: u64 = 1_000_000;
/// How long automatic compaction keeps old revisions readable, in milliseconds.
pub const HISTORY_KEPT_MS: u64 = 10 * 60 * 1_000;
/// Bytes of history above which automatic compaction keeps less than that.
pub const HISTORY_BYTES_KEPT: u64 = 512 << 20;
/// How often the leader notes the revision during that time.
pub const COMPACTION_SAMPLES: u64 = 600;
/// Compacted versions that one entry drops: some milliseconds of work.
pub const SWEPT_PER_ENTRY_MAX: usize = 4_096;
/// The share of a version of a key in the size of the state, besides its key and value. This is
/// about the memory that it takes; a test compares them for many mixes
/// (`primitives/tests/size.rs`). A past version of a key with others takes 220 bytes, a plain key
/// 410, a lock 500. Members compare the sum, so a change needs a new apply version.
pub const RECORD_OVERHEAD_BYTES: u64 = 380;
/// The share of a session in the size of the state, besides its name, metadata and requests. It
/// includes what the leader stores for it.
pub const SESSION_OVERHEAD_BYTES: u64 = 640;
/// The size of the state above which commands that would grow it are refused, unless configured
/// otherwise.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// Entries between two comparisons of the members' states.
pub const DIGEST_EVERY: u64 = 128;
/// Comparisons that wait for members that lag behind.
pub const DIGESTS_KEPT: usize = 64;

/// Commands and reads that wait for the node's thread.
pub const QUEUED_REQUESTS_MAX: usize = 65_536;
/// The same for commands that give something back, like releases. They have their own limit, so
/// that clients can release locks while too many others want some.
pub const QUEUED_PRIORITY_COMMANDS_MAX: usize = 65_536;
/// Bytes of either, since long requests could fill the memory before there are many of them.
pub const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Renewals that wait for the node's thread. More than other requests, so that overload does not
/// expire sessions.
pub const QUEUED_RENEWALS_MAX: usize = 262_144;
/// Commands and reads that one turn accepts, and as many that give something back: about ten
/// milliseconds of work. Longer turns would delay the member's heartbeats.
pub const REQUESTS_PER_TURN_MAX: usize = 2_048;
/// Renewals that one turn accepts: also about ten milliseconds of work.
pub const RENEWALS_PER_TURN_MAX: usize = 8_192;
/// Messages of other members that wait for the node's thread.
pub const QUEUED_PEER_MESSAGES_MAX: usize = 65_536;
/// Bytes of those messages: as many as six members may have in flight to this one.
pub const QUEUED_PEER_BYTES_MAX: usize = 256 << 20;
/// Commands that were accepted and are not yet applied.
pub const PENDING_COMMANDS_MAX: usize = 131_072;
/// Requests on one node that wait for the same numbered request. All of them are repetitions by one
/// client, which has given up the older ones.
pub const REQUESTS_PER_PLACE_MAX: usize = 8;
/// Bytes of entries that the leader appends beyond the committed ones.
pub const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// Bytes of entries in one append message.
pub const APPEND_BYTES_MAX: u64 = 1 << 20;
/// Append messages in flight to one follower. All of them must fit into the queue of a link, even
/// at their maximum length.
pub const APPENDS_INFLIGHT_MAX: usize = 32;

/// Entries between two checkpoints, unless configured otherwise.
pub const CHECKPOINT_ENTRIES: u64 = 100_000;
/// Bytes written to the log since the last checkpoint was begun, after which the next one is due. A
/// start has to read all of them. For a large state it is more.
pub const CHECKPOINT_LOG_BYTES: u64 = 64 << 20;
/// Versions and sessions that one turn copies for a checkpoint: a fraction of a millisecond.
pub const DRAWN_PER_TURN_MAX: usize = 2_048;
/// Parts of a checkpoint that wait to be written, each with up to [`DRAWN_PER_TURN_MAX`] versions.
/// With more, copying the state waits for the disk.
pub const CHECKPOINT_PARTS_WAITING_MAX: usize = 16;
/// Bytes of values that one turn hashes: also a fraction of a millisecond.
pub const HASHED_BYTES_PER_TURN_MAX: usize = 4 << 20;
/// Hashes over all keys that can wait at a time.
pub const HASHINGS_MAX: usize = 64;
/// How long one of them may wait, including the time for those before it, in microseconds. A state
/// at its quota takes a few seconds. There is a limit since callers do not say when they are gone.
pub const HASHING_US_MAX: u64 = 60_000_000;
/// The log is kept for absent members up to this many bytes, unless configured otherwise. It takes
/// about as much memory.
pub const LOG_BYTES_MAX: u64 = 1 << 30;
/// Bytes of checkpoint records in one message to another member. A larger record gets a message of
/// its own.
pub const CHECKPOINT_CHUNK_BYTES: usize = 128 << 10;
/// Messages with checkpoint records that wait for the disk of the receiving member.
pub const CHECKPOINT_CHUNKS_QUEUED_MAX: usize = 32;

/// Bytes of events that wait for one stream of watchers; the last revision may exceed it. Further
/// events stay in the history until the reader has caught up.
pub const WATCH_QUEUE_BYTES_MAX: u64 = 1 << 20;
/// Changes that are looked at right when a watcher is created, so that one that lacks only a few is
/// live at once.
pub const WATCH_CHANGES_AT_ONCE: usize = 64;
/// Changes that one turn looks at for watchers that are behind, and as many for new watchers: some
/// milliseconds of work.
pub const WATCH_CHANGES_PER_TURN_MAX: usize = 8_192;
/// Changes that are looked at for one watcher before the next one gets its turn. One message
/// therefore covers at most this many revisions.
pub const WATCH_CHANGES_PER_STEP_MAX: usize = 1_000;
/// Events that one turn sends to live watchers, counted once for each watcher: some milliseconds of
/// work. Later turns send the others from the history.
pub const WATCH_DELIVERIES_PER_TURN_MAX: usize = 16_384;
/// Requests for watchers that wait for the node's thread. Further ones may be refused.
pub const QUEUED_WATCHES_MAX: usize = 65_536;

/// Sessions in one answer of a list.
pub const LIST_SESSIONS_MAX: usize = 1_000;
/// Counters in one answer of a list.
pub const LIST_COUNTERS_MAX: usize = 1_000;
/// Requests that wait for one counter. One command may end all of these waits.
pub const COUNTER_WAITS_MAX: usize = 10_000;
/// Waits for a counter that one change of the state ends.
pub const COUNTER_WAITS_ENDED_MAX: usize = 256;
/// The body of a job.
pub const JOB_BYTES_MAX: usize = 1 << 20;
/// Bytes of all jobs that one request puts: less than a command may have.
pub const JOBS_PUT_BYTES_MAX: usize = 5 << 18;
/// Bytes of the names and values of a job's headers.
pub const JOB_HEADERS_BYTES_MAX: usize = 16 << 10;
/// Bytes of a job's group, of its key, and of the error that its worker reports.
pub const JOB_LABEL_BYTES_MAX: usize = 1_024;
/// The result of a job. A longer one is dropped.
pub const JOB_RESULT_BYTES_MAX: usize = 64 << 10;
/// Kept jobs and their results may take one of this many parts of the quota: a quarter of what all
/// records may take.
pub const QUOTA_PARTS_RESULTS: u64 = 8;
/// At the quota, sessions can be opened while all of them take less than one of this many parts.
pub const QUOTA_PARTS_SESSIONS: u64 = 16;
/// How long a job that was cancelled while it was claimed is kept at least.
pub const CANCELLED_CLAIM_KEPT_MS: u64 = 10 * 60 * 1_000;
/// Results that one command evicts to make room for others.
pub const RESULTS_EVICTED_MAX: usize = 1_024;
/// Queues without jobs, settings and workers whose totals are kept. The longest unused go first.
pub const IDLE_QUEUES_MAX: usize = 1_000;
/// While a timer runs, the leader logs an entry at least this often. A restart delays the timer by
/// no more, apart from the time without a leader.
pub const LOG_TIME_SAVED_EVERY_MS: u64 = 3_000;
/// Bytes of the entries in one page of a list. gRPC clients accept 4 MiB by default.
pub const LIST_BYTES_MAX: usize = 3 << 20;
/// Requests that wait for jobs of one queue.
pub const QUEUE_WAITS_MAX: usize = 10_000;
/// Jobs that one request claims or lists.
pub const JOBS_TAKEN_MAX: usize = 1_000;
/// Jobs that one step of a purge looks at: some milliseconds of work.
pub const JOBS_PURGED_MAX: usize = 1_000;
/// Jobs and other records that a session may have when it claims jobs. All are given back at once
/// when the session ends. For this many, that takes about ten milliseconds.
pub const SESSION_JOBS_MAX: usize = 16_384;
/// Bytes of the jobs that one request claims. One job may have more.
pub const JOBS_TAKEN_BYTES_MAX: usize = 1 << 20;
/// Queues in one answer of a list.
pub const LIST_QUEUES_MAX: usize = 1_000;
/// Locks in one answer of a list.
pub const LIST_LOCKS_MAX: usize = 1_000;
/// Names that are looked at for such an answer, since not all are names of locks.
pub const LIST_NAMES_MAX: usize = 2_000;
/// Keys of a name that are looked at to see whether it is the name of a lock.
pub const LIST_QUEUE_LOOKED_AT: usize = 16;
/// Waiters listed in one answer, for all its locks together: some milliseconds of work, and no more
/// than clients accept in one message.
pub const LIST_WAITERS_MAX: usize = 1_000;
/// Further waiters that are counted for one answer: a millisecond of work. If there are more, the
/// answer has the number that was counted.
pub const LIST_COUNTED_MAX: usize = 131_072;
/// Bytes of proclaimed values after which a list of elections ends.
pub const LIST_VALUES_BYTES_MAX: usize = 1 << 20;

/// How long turns go on while a save is in progress, in microseconds. After that the member stops
/// until its disk answers, so that another one becomes leader.
pub const TURNS_DURING_SAVE_US: u64 = 100_000;

/// Voters of a cluster. More would make every write slower and add little safety.
pub const VOTERS_MAX: usize = 7;

/// Operators are warned if a member's clock differs this much from the date of the cluster.
pub const CLOCK_DIFFERENCE_MS: u64 = 1_000;

/// How long a leader may delay a command for group commit.
pub const BATCHED_WITHIN_US: u64 = 1_000;
/// Commands that are delayed for group commit at a time.
pub const BATCHED_MAX: usize = 256;

const _: () = {
    assert!(ENTRY_BYTES_MAX <= COMMAND_BYTES_MAX);
    assert!(UNCOMMITTED_BYTES_MAX > LARGE_COMMAND_BYTES_MAX as u64);
    assert!(QUEUED_BYTES_MAX > LARGE_COMMAND_BYTES_MAX);
    assert!(QUEUED_PEER_BYTES_MAX as u64 >= 6 * APPENDS_INFLIGHT_MAX as u64 * APPEND_BYTES_MAX);
    assert!(QUEUED_REQUESTS_MAX + QUEUED_PRIORITY_COMMANDS_MAX <= PENDING_COMMANDS_MAX);
    // Each entry can drop the versions that single writes of the one before have replaced.
    assert!(SWEPT_PER_ENTRY_MAX >= ENTRY_COMMANDS_MAX);
    // Twice the log that two checkpoints leave.
    assert!(LOG_BYTES_MAX >= 4 * CHECKPOINT_LOG_BYTES);
    assert!(JOBS_PUT_BYTES_MAX < COMMAND_BYTES_MAX);
    // A command fits even if all its fields have their maximum length.
    assert!(NAME_BYTES_MAX + 3 * OWNER_BYTES_MAX + REASON_BYTES_MAX < COMMAND_BYTES_MAX);
    assert!(NAME_BYTES_MAX + 3 * OWNER_BYTES_MAX + ELECTION_VALUE_BYTES_MAX < COMMAND_BYTES_MAX);
    assert!(SESSION_METADATA_BYTES_MAX + SESSION_NAME_BYTES_MAX < COMMAND_BYTES_MAX);
};
