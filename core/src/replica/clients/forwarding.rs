//! Forwards requests to the leader, once, and handles its replies.
//!
//! A follower sends one timestamp request per iteration for all its clients, and divides the result.

use conclave_proto::internal::{
    Command, Forward, ForwardRefused, Renewal, RenewalReplies, Renewals, TimestampReply,
    TimestampRequest, peer_message::Message, renewal_reply::Outcome,
};

use super::{Clients, Pending};
use crate::{
    ids::{NodeId, RequestNumber, SessionId},
    machine::Machine,
    replica::{
        AnswerBody, Failure,
        base::Base,
        requests::{Arrived, LeaderRequest, ReplyTo, TimestampDemand},
        splitting::split_commands,
    },
};

impl Clients {
    /// Forwards the requests of this node's clients. Rejects the renewals and timestamp requests of
    /// other members, and all if there is no `leader` to forward to.
    pub(crate) fn forward<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leader: Option<NodeId>,
        arrived: Arrived,
    ) {
        let Some(leader) = leader else {
            return reject(base, arrived);
        };
        let commands = self.admit(base, leader, arrived.commands);
        for (commands, _) in split_commands(commands, |_| 0) {
            // Each message lists the renewed sessions, since any one of them may be lost.
            send_commands(base, leader, commands, &arrived.piggybacked);
        }
        if let Some(publication) = base.publication() {
            send_commands(base, leader, vec![publication], &[]);
        }
        self.forward_renewals(base, leader, arrived.renewals);
        self.forward_timestamps(base, leader, arrived.timestamps);
    }

    fn forward_renewals<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leader: NodeId,
        arrived: Vec<LeaderRequest>,
    ) {
        let mut renewals = Vec::new();
        for request in arrived {
            let ReplyTo::Here(number) = request.from else {
                request.from.reject_renewal(base);
                continue;
            };
            let pending = (Pending::new(base, leader), request.of.session);
            self.renewals.insert(number, pending);
            renewals.push(Renewal {
                number,
                session_id: request.of.session.0,
                attachment: request.of.number,
                only_asks: request.only_asks,
            });
        }
        if !renewals.is_empty() {
            let boot = base.config.boot;
            base.outbox
                .send(leader, Message::Renewals(Renewals { boot, renewals }));
        }
    }

    fn forward_timestamps<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        leader: NodeId,
        arrived: Vec<TimestampDemand>,
    ) {
        let mut counts = Vec::new();
        for demand in arrived {
            match demand.from {
                ReplyTo::Here(number) => counts.push((number, demand.count)),
                ReplyTo::There { .. } => demand.from.reply_timestamps(base, None),
            }
        }
        let Some((number, _)) = counts.first().copied() else {
            return;
        };
        let request = TimestampRequest {
            boot: base.config.boot,
            number,
            count: counts.iter().map(|(_, count)| count).sum(),
        };
        self.timestamps
            .insert(number, (Pending::new(base, leader), counts));
        base.outbox.send(leader, Message::TimestampRequest(request));
    }

    pub(crate) fn receive_rejection<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        rejection: &ForwardRefused,
    ) {
        if rejection.boot != base.config.boot {
            return;
        }
        for number in &rejection.numbers {
            if self.commands.remove(number).is_some() {
                base.redirect(*number);
            }
        }
    }

    pub(crate) fn receive_renewal_replies<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        replies: RenewalReplies,
    ) {
        if replies.boot != base.config.boot {
            return;
        }
        for reply in replies.replies {
            let number = reply.number;
            match Outcome::try_from(reply.outcome) {
                Ok(Outcome::Ended) if self.renewals.contains_key(&number) => {
                    self.renewals_ended.insert((reply.applied, number));
                }
                Ok(_) if self.renewals.remove(&number).is_some() => {
                    ReplyTo::Here(number).reply_renewal(base, reply);
                }
                // No client awaits it any more, or the outcome is from a newer version.
                _ => {}
            }
        }
    }

    /// Responds to renewals of ended sessions once this node has applied the end and knows why.
    pub(crate) fn respond_to_ended_renewals<M: Machine>(&mut self, base: &mut Base<M>) {
        while let Some(&(by, number)) = self.renewals_ended.first()
            && by <= base.state.applied()
        {
            self.renewals_ended.pop_first();
            // A renewal that is no longer listed already has a response.
            if let Some((_, session)) = self.renewals.remove(&number) {
                let reason = base.state.system().end_reason(session);
                base.respond(number, AnswerBody::SessionEnded(reason));
            }
        }
    }

    pub(crate) fn receive_timestamps<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        reply: &TimestampReply,
    ) {
        if reply.boot != base.config.boot {
            return;
        }
        let Some((_, counts)) = self.timestamps.remove(&reply.number) else {
            return;
        };
        let mut next = reply.first;
        for (number, count) in counts {
            let to = ReplyTo::Here(number);
            if reply.is_overloaded {
                to.shed_timestamps(base);
            } else {
                to.reply_timestamps(base, (reply.first != 0).then_some(next));
            }
            next += count;
        }
    }

    /// Fails the requests in a message that was never sent.
    pub(crate) fn unsent<M: Machine>(&mut self, base: &mut Base<M>, message: Message) {
        let numbers: Vec<RequestNumber> = match message {
            Message::Forward(Forward { commands, .. }) => {
                let origins = commands.into_iter().filter_map(|command| command.origin);
                let numbers = origins.map(|origin| origin.number);
                let pending = numbers.filter(|number| self.commands.remove(number).is_some());
                pending.collect()
            }
            Message::Renewals(Renewals { renewals, .. }) => {
                let numbers = renewals.into_iter().map(|renewal| renewal.number);
                let pending = numbers.filter(|number| self.renewals.remove(number).is_some());
                pending.collect()
            }
            Message::TimestampRequest(request) => {
                let rejection = TimestampReply {
                    boot: request.boot,
                    number: request.number,
                    ..TimestampReply::default()
                };
                return self.receive_timestamps(base, &rejection);
            }
            _ => return,
        };
        for number in numbers {
            // The leader is unreachable from here, so do not redirect clients to it.
            base.fail(number, Failure::NotLeader { leader: None });
        }
    }
}

fn send_commands<M: Machine>(
    base: &mut Base<M>,
    leader: NodeId,
    commands: Vec<Command>,
    piggybacked: &[SessionId],
) {
    let forward = Forward {
        boot: base.config.boot,
        term: base.consensus.term(),
        commands,
        renewed: piggybacked.iter().map(|session| session.0).collect(),
    };
    base.outbox.send(leader, Message::Forward(forward));
}

fn reject<M: Machine>(base: &mut Base<M>, arrived: Arrived) {
    for (number, _) in arrived.commands {
        base.redirect(number);
    }
    for renewal in arrived.renewals {
        renewal.from.reject_renewal(base);
    }
    for demand in arrived.timestamps {
        demand.from.reply_timestamps(base, None);
    }
}
