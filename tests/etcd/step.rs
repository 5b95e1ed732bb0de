//! The requests of a test case, in a server-independent form.
//!
//! Revisions and leases are relative, and each side substitutes its own (see
//! [`crate::names::Names`]). Revisions from 1 to 999 are relative to the start of the case, which
//! is 10; all others are sent unchanged. Leases are numbered per case, and 0 means none.

use std::fmt::Write as _;

use bytes::Bytes;
use conclave_proto::etcd::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, request_op::Request,
};

use crate::rights::Call;

/// The case-relative revision at which a case starts.
pub const BEGINNING: i64 = 10;

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    /// If `id` is 0, the server picks one.
    Grant {
        lease: i64,
        id: i64,
        ttl: i64,
    },
    Revoke {
        lease: i64,
    },
    /// Renews all leases on one stream.
    KeepAlive {
        leases: Vec<i64>,
    },
    TimeToLive {
        lease: i64,
        keys: bool,
    },
    Leases,
    Watch {
        stream: usize,
        create: WatchCreateRequest,
    },
    Cancel {
        stream: usize,
        id: i64,
    },
    Progress {
        stream: usize,
    },
    Lock {
        name: Bytes,
        lease: i64,
    },
    /// Unlocks the key of the lock with this name and lease.
    Unlock {
        name: Bytes,
        lease: i64,
    },
    Campaign {
        name: Bytes,
        lease: i64,
        value: Bytes,
    },
    /// Uses the leader key of the earlier campaign, with `later` added to its revision.
    Proclaim {
        name: Bytes,
        lease: i64,
        later: i64,
        value: Bytes,
    },
    Resign {
        name: Bytes,
        lease: i64,
        later: i64,
    },
    Leader {
        name: Bytes,
    },
    /// Reads the stream's first response, if there is a leader to observe.
    Observe {
        name: Bytes,
    },
    HashKv {
        revision: i64,
    },
    Alarms,
    Members,
    Status,
    AuthStatus,
    /// A call that manages users, roles or permissions.
    AuthCall {
        by: &'static str,
        call: Call,
    },
}

impl Step {
    /// Returns whether all earlier events must arrive first, to keep this step deterministic.
    pub fn waits_for_events(&self) -> bool {
        matches!(
            self,
            Self::Compact(_) | Self::Watch { .. } | Self::Cancel { .. } | Self::Progress { .. }
        )
    }

    /// Decrements the step's revision, for a case from which a write was removed.
    pub fn earlier(&mut self) {
        let revision = match self {
            Self::Compact(compact) => &mut compact.revision,
            Self::Range(range) => &mut range.revision,
            Self::Watch { create, .. } => &mut create.start_revision,
            _ => return,
        };
        if (2..1000).contains(revision) {
            *revision -= 1;
        }
    }

    /// Returns the name of the variant.
    pub fn name(&self) -> String {
        let debug = format!("{self:?}");
        let name = debug.split(|c: char| !c.is_alphanumeric()).next();
        name.unwrap_or_default().to_owned()
    }

    /// Returns all variants of this step with one part removed.
    pub fn simpler(&self) -> Vec<Self> {
        match self {
            Self::Txn(txn) => simpler_txns(txn).into_iter().map(Self::Txn).collect(),
            Self::Range(range) => simpler_ranges(range).into_iter().map(Self::Range).collect(),
            _ => Vec::new(),
        }
    }
}

/// Returns a transaction and all transactions nested in it.
pub fn with_nested(txn: &TxnRequest) -> Vec<&TxnRequest> {
    let mut all = vec![txn];
    for op in txn.success.iter().chain(&txn.failure) {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            all.extend(with_nested(nested));
        }
    }
    all
}

fn simpler_ranges(range: &RangeRequest) -> Vec<RangeRequest> {
    let plain: [fn(&mut RangeRequest); 10] = [
        |range| range.limit = 0,
        |range| range.revision = 0,
        |range| range.sort_order = 0,
        |range| range.sort_target = 0,
        |range| range.serializable = false,
        |range| range.keys_only = false,
        |range| range.min_mod_revision = 0,
        |range| range.max_mod_revision = 0,
        |range| range.min_create_revision = 0,
        |range| range.max_create_revision = 0,
    ];
    let simpler = plain.iter().map(|change| {
        let mut range = range.clone();
        change(&mut range);
        range
    });
    simpler.filter(|simple| simple != range).collect()
}

fn simpler_txns(txn: &TxnRequest) -> Vec<TxnRequest> {
    let mut simpler = Vec::new();
    for at in 0..txn.compare.len() {
        let mut less = txn.clone();
        less.compare.remove(at);
        simpler.push(less);
    }
    let lists: [fn(&mut TxnRequest) -> &mut Vec<RequestOp>; 2] =
        [|txn| &mut txn.success, |txn| &mut txn.failure];
    for list in lists {
        let ops = list(&mut txn.clone()).clone();
        for (at, op) in ops.iter().enumerate() {
            let mut less = txn.clone();
            list(&mut less).remove(at);
            simpler.push(less);
            for op in simpler_ops(op) {
                let mut less = txn.clone();
                list(&mut less)[at] = op;
                simpler.push(less);
            }
        }
    }
    simpler
}

fn simpler_ops(op: &RequestOp) -> Vec<RequestOp> {
    let requests: Vec<_> = match &op.request {
        Some(Request::RequestTxn(nested)) => {
            let simpler = simpler_txns(nested).into_iter();
            simpler.map(Request::RequestTxn).collect()
        }
        Some(Request::RequestRange(range)) => {
            let simpler = simpler_ranges(range).into_iter();
            simpler.map(Request::RequestRange).collect()
        }
        _ => Vec::new(),
    };
    let op = |request| RequestOp {
        request: Some(request),
    };
    requests.into_iter().map(op).collect()
}

/// Formats a case with one request per line.
pub fn script(steps: &[Step]) -> String {
    let mut text = String::new();
    for step in steps {
        writeln!(text, "    {}", terse(&format!("{step:?}"))).unwrap();
    }
    text
}

/// Removes fields with default values from debug output.
pub fn terse(debug: &str) -> String {
    const DEFAULTS: [&str; 5] = ["0", "false", "b\"\"", "[]", "None"];
    let mut text = debug.to_owned();
    for default in DEFAULTS {
        for end in [" }", ", "] {
            let value = format!(": {default}{end}");
            while let Some(at) = text.find(&value) {
                let name = text[..at].rfind([' ', '{']).map_or(0, |space| space + 1);
                let kept = if end == " }" {
                    at + value.len() - 2
                } else {
                    at + value.len()
                };
                text.replace_range(name..kept, "");
            }
        }
    }
    while text.contains(",  }") || text.contains(", }") {
        text = text.replace(",  }", " }").replace(", }", " }");
    }
    text
}
