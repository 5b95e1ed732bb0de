//! Queries that add priorities, transfers and claims to the results of the released ones.

use bytes::Bytes;
use conclave_core::{
    auth::{Denied, Permit},
    ids::{Revision, SessionId},
    limits,
    machine::View,
};
use conclave_proto::internal::{Campaign, JobClaim};

use super::{
    Bench, Contender, Contenders, Query, QueryResult, StepDown, election::leads, instances::Known,
    listing::listed, rules::live, ticket::Ticket,
};
use crate::{primitive::Read, queue};

/// Asks for the result of a [`Query`] with its [`Details`].
#[derive(Clone, Debug)]
pub struct Detailed(pub Query);

/// The response to [`Detailed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Details {
    /// The result of the query itself.
    pub result: QueryResult,
    /// For `Query::Elections`: one for each listed contender, in order.
    pub candidacies: Vec<Candidacy>,
    /// For `Query::Elections` and `Query::GrantsOf`: the requests to the listed leaders, in order.
    pub step_downs: Vec<StepDown>,
    /// For `Query::Locks`: the time left of each listed lock's minimum hold, in order.
    pub minimum_holds_ms: Vec<Option<u64>>,
    /// For `Query::GrantsOf`: the session's claims of jobs, and the revision of that list.
    pub claims: (Vec<JobClaim>, Revision),
}

/// How a contender campaigns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// `None` for a lock's contender, and above `limits::SHORT_VALUE_BYTES_MAX`.
    pub value: Option<Bytes>,
    /// The higher one leads first.
    pub priority: u32,
    /// How long it waits before it starts a transfer, if it ever does.
    pub preempt_after_ms: Option<u64>,
    /// Whether a transfer chose it.
    pub is_chosen: bool,
    /// While it lasts, the candidate waits without its priority.
    pub bench: Bench,
}

impl Details {
    /// A result without priorities or transfers.
    pub fn new(result: QueryResult) -> Self {
        Self {
            result,
            candidacies: Vec::new(),
            step_downs: Vec::new(),
            minimum_holds_ms: Vec::new(),
            claims: Default::default(),
        }
    }
}

impl Read<Detailed> for Contenders {
    /// Boxed, or every response of a member would be larger.
    type Result = Box<Details>;

    fn session(query: &Detailed) -> Option<SessionId> {
        <Self as Read<Query>>::session(&query.0)
    }

    fn permits_query(
        &self,
        permit: &Permit<'_>,
        view: View<'_>,
        query: &Detailed,
    ) -> Result<(), Denied> {
        self.permits_query(permit, view, &query.0)
    }

    fn query(&self, view: View<'_>, query: Detailed) -> Box<Details> {
        let session = <Self as Read<Detailed>>::session(&query);
        let mut details = Details::new(self.query(view, query.0));
        details.claims = session.map_or_else(Default::default, |it| queue::claims_of(view, it));
        let mut campaign_of = |name: &str, key: &Bytes, token| {
            let ticket = Ticket::new(key.clone(), &key.slice(..name.len()), token);
            let campaign = self.candidates.get(&ticket).copied().unwrap_or_default();
            details
                .step_downs
                .extend(StepDown::of(&ticket, &campaign, view.now));
            campaign
        };
        match &details.result {
            QueryResult::Elections { elections, .. } => {
                for election in elections {
                    let known = self.instances.of(election.name.as_bytes());
                    for it in &election.candidates {
                        let campaign = campaign_of(&election.name, &it.key, it.token);
                        details
                            .candidacies
                            .push(candidacy(view, it, &campaign, known));
                    }
                }
            }
            QueryResult::Locks { locks, .. } => {
                details.minimum_holds_ms.extend(locks.iter().map(|lock| {
                    let delay = self.minimum_hold(&lock.holder.key.slice(..lock.name.len()))?;
                    listed(self, view, delay, 0).delay_left_ms
                }));
            }
            QueryResult::Grants { grants, .. } => {
                for held in grants.iter().filter(|it| it.grant.is_candidate) {
                    campaign_of(&held.grant.lock, &held.grant.key, held.grant.token);
                }
            }
            _ => {}
        }
        Box::new(details)
    }

    fn work(details: &Self::Result) -> usize {
        <Self as Read<Query>>::work(&details.result)
            + details.candidacies.len()
            + details.claims.0.len()
    }
}

fn candidacy(
    view: View<'_>,
    contender: &Contender,
    campaign: &Campaign,
    known: &Known,
) -> Candidacy {
    let record = live(view.keyspace.get(&contender.key));
    let is_shown = record.value.len() <= limits::SHORT_VALUE_BYTES_MAX && leads(record);
    Candidacy {
        value: is_shown.then(|| record.value.clone()),
        priority: campaign.priority,
        preempt_after_ms: campaign.preempt_after_ms,
        is_chosen: campaign.chosen,
        bench: Bench::of(known, campaign.instance, view.now),
    }
}
