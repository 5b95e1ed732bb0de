//! `conclave kv`: reads, writes and watches keys.

pub(crate) mod args;
pub(crate) mod config;
pub(crate) mod show;
mod txn;
mod usage;

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _, Read as _},
    os::unix::ffi::OsStringExt as _,
    pin::pin,
};

use conclave_client::{
    Client, Delete, Deleted, Error, Get, GetResponse, KeyRange, KeyValue, Kv, OpResult, Put,
    PutResponse, Session, SortBy, TxnDone, Watch,
};
use serde_json::{Value, json};

use self::{
    args::{
        CompactKvArgs, DelArgs, GetArgs, Keys, KvArgs, KvCommand, NextArgs, PutArgs, Sort, TxnArgs,
        WatchOptions,
    },
    txn::bytes_of,
};
use crate::common::{
    connect::{connect, signals_after_prompt},
    failure::{Failure, GENERAL, HELD, USAGE},
    global::Global,
    output::{self, Format},
    session::{Ended, Guard, in_session},
};

pub(crate) async fn run(args: KvArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    match args.what {
        KvCommand::Next(args) => next(args, &global).await,
        KvCommand::Put(args) => put(&client, args, global.output).await,
        KvCommand::Get(args) => get(&client, args, global.output).await,
        KvCommand::Del(args) => del(&client, args, global.output).await,
        KvCommand::Txn(args) => txn(&client, args, global.output).await,
        KvCommand::Watch(args) => watch(&client, args.watched, global.output).await,
        KvCommand::History(args) => config::history(&client, args, global.output).await,
        KvCommand::Rollback(args) => config::rollback(&client, args, global.output).await,
        KvCommand::Export(args) => config::export(&client, args, global.output).await,
        KvCommand::Import(args) => config::import(&client, args, global.output).await,
        KvCommand::Usage(args) => usage::run(&client, args, global.output).await,
        KvCommand::Compact(args) => compact(&client, args, global.output).await,
    }
}

async fn put(client: &Client, args: PutArgs, format: Format) -> Result<u8, Failure> {
    let value = match &args.value {
        _ if args.keep_value => Vec::new(),
        Some(value) if value != "-" => bytes_of(value),
        _ => stdin()?,
    };
    let kv = guarded(client.kv(), args.guard)?;
    let written = kv.put(put_of(args, value)).await.map_err(write_failure)?;
    match format {
        Format::Json => output::json(&written_json(&written))?,
        Format::Table => {
            output::text(&format!("revision {}\n", written.revision))?;
            table_if_any(written.previous.as_slice())?;
        }
    }
    Ok(0)
}

/// With `--guard`, makes writes conditional on the enclosing `conclave lock` or `conclave elect`.
fn guarded(kv: Kv, guard: Guard) -> Result<Kv, Failure> {
    Ok(match guard.grant()? {
        Some(it) if it.may_be_shared => kv.guarded_shared(it.name, it.token),
        Some(it) => kv.guarded(it.name, it.token),
        None => kv,
    })
}

/// Converts a write error into a failure. A lost lock or leadership has its own exit code.
fn write_failure(error: Error) -> Failure {
    match error {
        Error::NotHolder { message } => {
            Failure::new(HELD, format!("nothing was written: {message}"))
        }
        error => error.into(),
    }
}

async fn next(args: NextArgs, global: &Global) -> Result<u8, Failure> {
    let guard = args.guard.grant()?;
    let value = if args.value == "-" {
        stdin()?
    } else {
        args.value.into_vec()
    };
    let mut signals = signals_after_prompt(global)?;
    let purpose = format!("sequence {}", args.name);
    let put = async |session: Session| {
        let sequence = session
            .sequence(args.name)
            .lease(args.lease.unwrap_or_default());
        let sequence = match guard {
            Some(it) if it.may_be_shared => sequence.guarded_shared(it.name, it.token),
            Some(it) => sequence.guarded(it.name, it.token),
            None => sequence,
        };
        sequence.next(value).await
    };
    let failure = match in_session(global, &purpose, &mut signals, put).await? {
        Ended::Done(Ok(put)) => {
            match global.output {
                Format::Json => {
                    let mut shown = json!({ "number": put.number });
                    output::put_bytes(&mut shown, "key", &put.key);
                    output::json(&shown)?;
                }
                Format::Table => output::text(&format!("{}\n", output::shown(&put.key)))?,
            }
            return Ok(0);
        }
        Ended::Done(Err(error @ Error::SessionLost(_))) => Failure::from(error),
        Ended::Done(Err(error)) => return Err(write_failure(error)),
        Ended::Stopped(code) => Failure::new(code, "stopped"),
    };
    let in_doubt = format!("{failure}; the key may have been written");
    Err(Failure::new(failure.code, in_doubt))
}

async fn get(client: &Client, args: GetArgs, format: Format) -> Result<u8, Failure> {
    let found = client.kv().get(get_of(&args)).await?;
    match format {
        Format::Json => output::json(&found_json(&found, !args.keys_only))?,
        Format::Table if args.count_only => output::text(&format!("{}\n", found.count))?,
        Format::Table if args.value_only => output::bytes(&values(&found))?,
        Format::Table if args.keys_only => {
            let keys = found.kvs.iter().map(|kv| output::shown(&kv.key) + "\n");
            output::text(&keys.collect::<String>())?;
        }
        Format::Table => {
            table_if_any(&found.kvs)?;
            if found.more {
                output::report_line(&format!("{} of {} keys", found.kvs.len(), found.count));
            }
        }
    }
    let is_single = args.keys.end.is_none() && !args.keys.prefix && !args.keys.from;
    if is_single && found.count == 0 && !args.count_only {
        let key = output::shown(&bytes_of(&args.keys.key));
        return Err(Failure::new(GENERAL, format!("key `{key}` not found")));
    }
    Ok(0)
}

async fn del(client: &Client, args: DelArgs, format: Format) -> Result<u8, Failure> {
    let kv = guarded(client.kv(), args.guard)?;
    let deleted = kv.delete(delete_of(&args)?).await.map_err(write_failure)?;
    match format {
        Format::Json => output::json(&deleted_json(&deleted))?,
        Format::Table => {
            output::text(&format!("{} deleted\n", deleted.deleted))?;
            table_if_any(&deleted.previous)?;
        }
    }
    Ok(0)
}

async fn txn(client: &Client, args: TxnArgs, format: Format) -> Result<u8, Failure> {
    let is_on_the_line = [&args.conditions, &args.then, &args.otherwise]
        .iter()
        .any(|texts| !texts.is_empty());
    let txn = if is_on_the_line {
        txn::of_args(&args)?
    } else {
        txn::of_text(&stdin()?)?
    };
    let kv = guarded(client.kv(), args.guard)?;
    let done = kv.txn(txn).await.map_err(write_failure)?;
    match format {
        Format::Json => output::json(&txn_json(&done))?,
        Format::Table => {
            let verdict = if done.succeeded {
                "the conditions held"
            } else {
                "the conditions did not hold"
            };
            output::text(&format!("{verdict}, revision {}\n", done.revision))?;
            for result in &done.results {
                show_result(result)?;
            }
        }
    }
    Ok(if done.succeeded {
        0
    } else {
        args.conflict_exit_code
    })
}

async fn watch(client: &Client, watched: WatchOptions, format: Format) -> Result<u8, Failure> {
    let mut watching = client.watch(watch_of(&watched)).await?;
    let mut left = watched.events.unwrap_or(u64::MAX);
    let mut unread = pin!(output::unread());
    while left > 0 {
        let events = tokio::select! {
            events = watching.next() => events.map_err(gone)?,
            () = &mut unread => return Ok(0),
        };
        for event in events {
            match format {
                Format::Json => output::json(&show::event(&event))?,
                Format::Table => output::text(&show::event_line(&event))?,
            }
            left -= 1;
            if left == 0 {
                break;
            }
        }
    }
    Ok(0)
}

async fn compact(client: &Client, args: CompactKvArgs, format: Format) -> Result<u8, Failure> {
    let CompactKvArgs { revision, physical } = args;
    client.kv().compact(revision, physical).await?;
    match format {
        Format::Json => output::json(&json!({ "compacted_revision": revision }))?,
        Format::Table => output::text(&format!("compacted history before revision {revision}\n"))?,
    }
    Ok(0)
}

/// Converts a watch error into a failure. After a compaction, suggests a revision to resume from.
pub(crate) fn gone(error: Error) -> Failure {
    let failure = Failure::from(error.clone());
    match error {
        Error::Compacted { compacted } if compacted > 0 => Failure::new(
            failure.code,
            format!("changes were missed: {error}, or watch with --rev {compacted}"),
        ),
        _ => failure,
    }
}

pub(crate) fn range_of(keys: &Keys) -> KeyRange {
    let key = bytes_of(&keys.key);
    match &keys.end {
        Some(end) => KeyRange::between(key, bytes_of(end)),
        None if keys.prefix => KeyRange::prefix(key),
        None if keys.from => KeyRange::starting_at(key),
        None => KeyRange::key(key),
    }
}

pub(crate) fn watch_of(watched: &WatchOptions) -> Watch {
    let mut watch = Watch::new(range_of(&watched.keys));
    if let Some(revision) = watched.rev {
        watch = watch.from_revision(revision);
    }
    if watched.prev {
        watch = watch.previous();
    }
    match (watched.puts_only, watched.deletes_only) {
        (true, _) => watch.no_deletes(),
        (_, true) => watch.no_puts(),
        _ => watch,
    }
}

fn put_of(args: PutArgs, value: Vec<u8>) -> Put {
    let mut put = Put::new(OsString::into_vec(args.key), value);
    if let Some(id) = args.lease {
        put = put.lease(id);
    }
    if args.keep_lease {
        put = put.keep_lease();
    }
    if args.keep_value {
        put = put.keep_value();
    }
    if args.prev { put.previous() } else { put }
}

fn get_of(args: &GetArgs) -> Get {
    let mut get = Get::new(range_of(&args.keys)).limit(args.limit);
    if let Some(revision) = args.rev {
        get = get.at_revision(revision);
    }
    let by = args.sort.map(|sort| match sort {
        Sort::Key => SortBy::Key,
        Sort::Version => SortBy::Version,
        Sort::Create => SortBy::CreateRevision,
        Sort::Mod => SortBy::ModRevision,
        Sort::Value => SortBy::Value,
    });
    get = match (by, args.descend) {
        (by, true) => get.descending(by.unwrap_or(SortBy::Key)),
        (Some(by), false) => get.ascending(by),
        (None, false) => get,
    };
    if args.keys_only {
        get = get.keys_only();
    }
    if args.count_only {
        get = get.count_only();
    }
    if args.serializable {
        get.serializable()
    } else {
        get
    }
}

/// Rejects two keys, as `rm` would take them, and the empty prefix that an unset variable gives.
fn delete_of(args: &DelArgs) -> Result<Delete, Failure> {
    let keys = Keys {
        key: args.key.clone().unwrap_or_default(),
        end: args.end.clone(),
        prefix: args.prefix || args.all,
        from: args.from,
    };
    let range = range_of(&keys);
    let mistake = if keys.end.is_some() && !args.range {
        Some(
            "this would delete every key from the first to the second; add --range if you mean \
             that, or delete one key at a time",
        )
    } else if range == KeyRange::all() {
        (!args.all).then_some("this would delete every key; add --all if you mean that")
    } else if !args.all && keys.key.is_empty() || keys.end.as_ref().is_some_and(|it| it.is_empty())
    {
        Some("a key is empty; is a variable unset?")
    } else {
        args.all
            .then_some("--all deletes every key, so it takes none")
    };
    if let Some(mistake) = mistake {
        return Err(Failure::new(USAGE, mistake));
    }
    let delete = Delete::new(if args.all { KeyRange::all() } else { range });
    Ok(if args.prev { delete.previous() } else { delete })
}

/// Reads all of stdin. The server enforces the size limit.
fn stdin() -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    io::stdin().lock().read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The raw values. On a terminal, adds a trailing newline to keep the prompt on its own line.
fn values(found: &GetResponse) -> Vec<u8> {
    let values: Vec<&[u8]> = found.kvs.iter().map(|kv| &kv.value[..]).collect();
    let mut bytes = values.join(&b'\n');
    if !values.is_empty() && io::stdout().is_terminal() {
        bytes.push(b'\n');
    }
    bytes
}

fn table_if_any(kvs: &[KeyValue]) -> Result<(), Failure> {
    if !kvs.is_empty() {
        let rows: Vec<Vec<String>> = kvs.iter().map(show::row).collect();
        output::table(&show::TITLES, &rows)?;
    }
    Ok(())
}

fn show_result(result: &OpResult) -> Result<(), Failure> {
    match result {
        OpResult::Found(found) if found.kvs.is_empty() => {
            output::text(&format!("get: {} keys\n", found.count))?;
        }
        OpResult::Found(found) => table_if_any(&found.kvs)?,
        OpResult::Written(written) => {
            output::text("put: done\n")?;
            table_if_any(written.previous.as_slice())?;
        }
        OpResult::Deleted(deleted) => {
            output::text(&format!("del: {} deleted\n", deleted.deleted))?;
            table_if_any(&deleted.previous)?;
        }
        OpResult::Txn(done) => done.results.iter().try_for_each(show_result)?,
    }
    Ok(())
}

fn found_json(found: &GetResponse, with_values: bool) -> Value {
    let kvs = found.kvs.iter().map(|kv| show::key_value(kv, with_values));
    json!({
        "revision": found.revision,
        "count": found.count,
        "more": found.more,
        "kvs": kvs.collect::<Vec<_>>(),
    })
}

fn written_json(written: &PutResponse) -> Value {
    let previous = written.previous.as_ref();
    json!({
        "revision": written.revision,
        "previous": previous.map(|kv| show::key_value(kv, true)),
    })
}

fn deleted_json(deleted: &Deleted) -> Value {
    let previous = deleted.previous.iter().map(|kv| show::key_value(kv, true));
    json!({
        "revision": deleted.revision,
        "deleted": deleted.deleted,
        "previous": previous.collect::<Vec<_>>(),
    })
}

fn txn_json(done: &TxnDone) -> Value {
    let result = |result: &OpResult| match result {
        OpResult::Found(found) => json!({ "get": found_json(found, true) }),
        OpResult::Written(written) => json!({ "put": written_json(written) }),
        OpResult::Deleted(deleted) => json!({ "del": deleted_json(deleted) }),
        OpResult::Txn(done) => json!({ "txn": txn_json(done) }),
    };
    json!({
        "revision": done.revision,
        "succeeded": done.succeeded,
        "results": done.results.iter().map(result).collect::<Vec<_>>(),
    })
}
