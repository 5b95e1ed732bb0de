//! Checks the requests that need the leader, and collects them until the iteration dispatches them.
//!
//! A rule by which a member rejects such a request without asking the leader belongs here.

use std::{collections::BTreeMap, mem, sync::Arc};

use conclave_proto::internal::{Command, Forward, Origin, Renewals, TimestampRequest};

use super::{
    AnswerBody,
    base::Base,
    reads::{Reads, Unconfirmed},
    recovery::Recovery,
    requests::{Arrived, LeaderRequest, ReplyTo, Submission, TimestampDemand},
    versions::{is_known_to_all, reject_unknown},
};
use crate::{
    auth::{Caller, Denied},
    ids::{Attachment, NodeId, RequestNumber, SessionId},
    machine::Machine,
};

/// The limit per forwarded request, so that a few malformed ones cannot exhaust the timestamps.
const TIMESTAMPS_MAX: u64 = 1 << 40;

#[derive(Debug, Default)]
pub(super) struct Arrivals {
    arrived: Arrived,
    /// The client addresses of commands that are about to arrive.
    addresses: BTreeMap<RequestNumber, Arc<str>>,
}

impl Arrivals {
    pub(super) fn take(&mut self) -> Arrived {
        mem::take(&mut self.arrived)
    }

    pub(super) fn has_commands(&self) -> bool {
        !self.arrived.commands.is_empty()
    }

    pub(super) fn attribute(&mut self, command: RequestNumber, address: Arc<str>) {
        self.addresses.insert(command, address);
    }

    pub(super) fn take_address(&mut self, command: RequestNumber) -> Option<Arc<str>> {
        self.addresses.remove(&command)
    }

    /// Accepts a command that every member knows. Otherwise catches up first, before rejecting it.
    pub(super) fn command<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        recovery: &Recovery,
        reads: &mut Reads<M>,
        command: Submission,
    ) {
        if recovery.is_behind(base) {
            base.redirect(command.number);
        } else if is_known_to_all(base, &command.body)
            && permits_piggybacked(base, &command).is_ok()
        {
            self.accept(base, command);
        } else if recovery.may_read(base) {
            reads.add(base, Unconfirmed::Command(command));
        } else {
            base.redirect(command.number);
        }
    }

    /// Accepts or rejects a command after catching up with the leader.
    pub(super) fn reconsider<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        recovery: &Recovery,
        reads: &mut Reads<M>,
        command: Submission,
    ) {
        if !is_known_to_all(base, &command.body) {
            reject_unknown(base, command.number);
        } else if command.renews.is_none() {
            self.command(base, recovery, reads, command);
        } else if let Err(denied) = permits_piggybacked(base, &command) {
            base.respond(command.number, AnswerBody::Denied(denied));
        } else {
            // The command is permitted after all; this member was only lagging. The client must still
            // retry, since a cancellation may have overtaken the command.
            base.redirect(command.number);
        }
    }

    fn accept<M: Machine>(&mut self, base: &Base<M>, command: Submission) {
        let origin = Origin {
            node: base.config.node.0,
            boot: base.config.boot,
            number: command.number,
        };
        let accepted = Command {
            origin: Some(origin),
            body: Some(command.body),
            caller: command.caller.to_schema(),
            address: command.address.as_deref().unwrap_or_default().to_owned(),
        };
        self.arrived.commands.push((command.number, accepted));
        self.arrived.piggybacked.extend(command.renews);
    }

    /// Checks permissions against the applied state. A lagging member may let a user renew a
    /// session it no longer owns, which has no other effect.
    pub(super) fn renewal<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        recovery: &Recovery,
        number: RequestNumber,
        of: Attachment,
        caller: &Caller,
    ) {
        if recovery.is_behind(base) {
            return base.redirect(number);
        }
        let permit = base.state.system().auth().permit(caller);
        match permit.and_then(|permit| base.state.permits_session(&permit, of.session)) {
            Ok(()) => self.arrived.renewals.push(LeaderRequest {
                of,
                from: ReplyTo::Here(number),
                only_asks: false,
            }),
            Err(denied) => base.respond(number, AnswerBody::Denied(denied)),
        }
    }

    pub(super) fn time_left(&mut self, number: RequestNumber, session: SessionId) {
        self.arrived.renewals.push(LeaderRequest {
            of: Attachment::present(session),
            from: ReplyTo::Here(number),
            only_asks: true,
        });
    }

    pub(super) fn timestamps<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        recovery: &Recovery,
        number: RequestNumber,
        count: u64,
    ) {
        if recovery.is_behind(base) {
            return base.redirect(number);
        }
        if base.awaits_version() {
            return reject_unknown(base, number);
        }
        let from = ReplyTo::Here(number);
        self.arrived
            .timestamps
            .push(TimestampDemand { from, count });
    }

    pub(super) fn forwarded_commands(&mut self, node: NodeId, forward: Forward) {
        self.arrived.forwarded.push((node, forward));
    }

    pub(super) fn forwarded_renewals(&mut self, node: NodeId, forwarded: Renewals) {
        let Renewals { boot, renewals } = forwarded;
        for renewal in renewals {
            let number = renewal.number;
            self.arrived.renewals.push(LeaderRequest {
                of: Attachment {
                    session: SessionId(renewal.session_id),
                    number: renewal.attachment,
                },
                from: ReplyTo::There { node, boot, number },
                only_asks: renewal.only_asks,
            });
        }
    }

    pub(super) fn forwarded_timestamps(&mut self, node: NodeId, request: TimestampRequest) {
        let TimestampRequest {
            boot,
            number,
            count,
        } = request;
        if count > TIMESTAMPS_MAX {
            tracing::warn!(peer = %node, count, "dropped a malformed timestamp request");
            return;
        }
        let from = ReplyTo::There { node, boot, number };
        self.arrived
            .timestamps
            .push(TimestampDemand { from, count });
    }
}

/// Authorizes a renewing command early: by apply time, the leader has counted the renewal.
fn permits_piggybacked<M: Machine>(base: &Base<M>, command: &Submission) -> Result<(), Denied> {
    let Some(session) = command.renews else {
        return Ok(());
    };
    let permit = base.state.system().auth().permit(&command.caller)?;
    base.state.permits_renewing(&permit, &command.body, session)
}
