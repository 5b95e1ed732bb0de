//! Per-session request deduplication: a request with an ID runs at most once and has one response.
//!
//! A client numbers its requests, and with each one acknowledges those it has finished.
//!
//! - A request that ran stores its response in a slot until acknowledged, for retries.
//! - A waiting request's slot holds its waiter id. The entry that ends the wait stores the
//!   response.
//! - An ID up to the watermark without a slot is finished and never runs (again). The watermark
//!   only increases, and the number of slots is limited.
//!
//! Attaching to the session increments its attachment number and fences requests with an older one.

use std::collections::VecDeque;

use bytes::Bytes;
use conclave_proto::internal::Request;

use crate::{
    apply_version::FREED_SLOTS_UNCOUNTED_SINCE,
    ids::{Revision, WaiterId},
    limits, planted,
};

/// A session's deduplication table.
#[derive(Clone, Debug, PartialEq)]
pub struct Requests {
    pub(crate) attachment: u64,
    /// The client's nonce for the attach that created this attachment, to recognize a retry.
    pub(crate) nonce: u64,
    pub(crate) watermark: u64,
    /// Sorted by request ID.
    pub(crate) slots: VecDeque<(u64, Slot)>,
    /// The size of the slots.
    pub(crate) bytes: u64,
}

/// The state of an unacknowledged request.
#[derive(Clone, Debug, PartialEq)]
pub enum Slot {
    /// It has not arrived yet, although the watermark has passed its ID.
    Expected,
    /// It is waiting.
    Waiting(WaiterId),
    /// It has a response.
    Answered(Answered),
}

/// A request's stored response, returned to every retry.
#[derive(Clone, Debug, PartialEq)]
pub struct Answered {
    /// The revision of the change that decided it.
    pub revision: Revision,
    /// The response.
    pub reply: KeptReply,
}

/// See [`Answered`].
#[derive(Clone, Debug, PartialEq)]
pub enum KeptReply {
    /// A state machine response, in the machine's encoding.
    Machine(Bytes),
    /// Rejected because the state was at its quota and the request would have grown it.
    NoSpace,
}

/// The status of a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RequestStatus<'a> {
    /// It has not run.
    New,
    /// It is waiting.
    Waiting(&'a WaiterId),
    /// It has a response.
    Answered(&'a Answered),
    /// Its client has acknowledged it, so it does not run (again).
    Over,
}

/// Why a request was not run. The rejection leaves no trace in the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotRun {
    /// Its client has already acknowledged it.
    Over,
    /// It belongs to an older attachment to the session.
    Superseded,
    /// The session already has `limits::REQUESTS_OPEN_MAX` outstanding requests.
    TooMany,
    /// The secret does not match, or the session has none.
    WrongSecret,
    /// The attachment that the client wanted to replace is not the current one.
    Attached {
        /// The current attachment.
        attachment: u64,
    },
    /// A member may not know the command, since its binary is older or it holds back the upgrade.
    UpgradeUnfinished,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            attachment: 1,
            nonce: 0,
            watermark: 0,
            slots: VecDeque::new(),
            bytes: 0,
        }
    }
}

impl Slot {
    fn bytes(&self) -> u64 {
        let bytes = match self {
            Self::Answered(Answered {
                reply: KeptReply::Machine(reply),
                ..
            }) => reply.len(),
            Self::Waiting(place) => place.key.len(),
            _ => 0,
        };
        limits::SLOT_OVERHEAD_BYTES + bytes as u64
    }
}

impl Requests {
    /// The current attachment number, starting at 1.
    pub fn attachment(&self) -> u64 {
        self.attachment
    }

    /// Whether this attachment number is outdated. 0 means the first attachment.
    pub fn fences(&self, attachment: u64) -> bool {
        attachment.max(1) < self.attachment
    }

    /// The highest request ID that the client is known to have used.
    pub fn last(&self) -> u64 {
        let newest = self.slots.back().map_or(0, |(number, _)| *number);
        self.watermark.max(newest)
    }

    /// The slots' contribution to the state size.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The status of a request.
    pub fn status(&self, number: u64) -> RequestStatus<'_> {
        match self.find(number).map(|at| &self.slots[at].1) {
            Ok(Slot::Expected) => RequestStatus::New,
            Ok(Slot::Waiting(place)) => RequestStatus::Waiting(place),
            Ok(Slot::Answered(completed)) => RequestStatus::Answered(completed),
            Err(_) if number <= self.watermark => RequestStatus::Over,
            Err(_) => RequestStatus::New,
        }
    }

    /// Whether there is room for the slot of a new request.
    pub fn has_room_for(&self, number: u64) -> bool {
        self.slots.len() < limits::REQUESTS_OPEN_MAX || self.find(number).is_ok()
    }

    /// The waiting requests and their waiter ids.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (u64, &WaiterId)> {
        self.slots.iter().filter_map(|(number, slot)| match slot {
            Slot::Waiting(place) => Some((*number, place)),
            _ => None,
        })
    }

    /// Processes the acknowledgements of an arriving request, and returns its slot:
    /// [`Slot::Expected`] if it is to run now.
    pub(crate) fn admit(&mut self, request: &Request, apply_version: u32) -> Result<Slot, NotRun> {
        if self.fences(request.attachment) {
            return Err(NotRun::Superseded);
        }
        self.acknowledge(request, apply_version);
        if request.number == 0 || planted!(RetryRunsTwice) {
            return Ok(Slot::Expected);
        }
        match self.status(request.number) {
            RequestStatus::New if self.has_room_for(request.number) => Ok(Slot::Expected),
            RequestStatus::New => Err(NotRun::TooMany),
            RequestStatus::Over => Err(NotRun::Over),
            RequestStatus::Waiting(place) => Ok(Slot::Waiting(place.clone())),
            RequestStatus::Answered(completed) => Ok(Slot::Answered(completed.clone())),
        }
    }

    /// Records that the client has finished all requests up to an ID, except the sorted
    /// `unfinished` ones and waiting requests. Acknowledgements stay true, so they may arrive in
    /// any order.
    ///
    /// Does nothing if too many slots would remain. Before apply version 3, freed slots counted
    /// too.
    pub(crate) fn acknowledge(&mut self, request: &Request, apply_version: u32) {
        let upto = request.acknowledged;
        let unfinished = &request.unfinished;
        let passed = self.watermark;
        let is_late =
            |number: &u64| *number > passed && *number <= upto && self.find(*number).is_err();
        let late: Vec<u64> = unfinished.iter().copied().filter(is_late).collect();
        let stays = |(number, slot): &(u64, Slot)| {
            *number > upto
                || matches!(slot, Slot::Waiting(_))
                || unfinished.binary_search(number).is_ok()
        };
        let is_over = |slots: usize| slots + late.len() > limits::REQUESTS_OPEN_MAX;
        let left = || self.slots.iter().filter(|slot| stays(slot)).count();
        if is_over(self.slots.len())
            && (apply_version < FREED_SLOTS_UNCOUNTED_SINCE || is_over(left()))
        {
            return;
        }
        while let Some(first) = self.slots.front().filter(|first| !stays(first)) {
            self.bytes -= first.1.bytes();
            self.slots.pop_front();
        }
        if self.slots.front().is_some_and(|(first, _)| *first <= upto) {
            let mut freed = 0;
            self.slots.retain(|slot| {
                let stays = stays(slot);
                freed += if stays { 0 } else { slot.1.bytes() };
                stays
            });
            self.bytes -= freed;
        }
        self.watermark = passed.max(upto);
        for number in late {
            self.set(number, Slot::Expected);
        }
    }

    pub(crate) fn attach(&mut self, nonce: u64) {
        self.attachment += 1;
        self.nonce = nonce;
    }

    pub(crate) fn set(&mut self, number: u64, slot: Slot) {
        self.bytes += slot.bytes();
        match self.find(number) {
            Ok(at) => {
                self.bytes -= self.slots[at].1.bytes();
                self.slots[at].1 = slot;
            }
            Err(at) if at == self.slots.len() => self.slots.push_back((number, slot)),
            Err(at) => self.slots.insert(at, (number, slot)),
        }
    }

    fn find(&self, number: u64) -> Result<usize, usize> {
        // Most requests are newer than all that have a slot.
        match self.slots.back() {
            Some((newest, _)) if *newest >= number => self
                .slots
                .binary_search_by_key(&number, |(number, _)| *number),
            _ => Err(self.slots.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::apply_version::APPLY_VERSION_LATEST;

    fn word(acknowledged: u64, unfinished: &[u64]) -> Request {
        Request {
            acknowledged,
            unfinished: unfinished.to_vec(),
            ..Request::default()
        }
    }

    fn completed(revision: Revision) -> Slot {
        Slot::Answered(Answered {
            revision,
            reply: KeptReply::Machine("reply".into()),
        })
    }

    #[test]
    fn a_waiting_request_stays_open_even_if_its_client_acknowledges_it() {
        let mut requests = Requests::default();
        let place = WaiterId {
            revision: 7,
            key: "n/1".into(),
        };
        requests.set(1, Slot::Waiting(place.clone()));
        requests.set(2, completed(8));
        requests.acknowledge(&word(3, &[]), APPLY_VERSION_LATEST);
        assert_eq!(requests.status(1), RequestStatus::Waiting(&place));
        assert_eq!(requests.status(2), RequestStatus::Over);
        assert_eq!(requests.status(3), RequestStatus::Over);
        assert_eq!(requests.status(4), RequestStatus::New);
    }

    #[test]
    fn a_late_request_may_run_after_later_ones_were_acknowledged() {
        let mut requests = Requests::default();
        requests.acknowledge(&word(9, &[2]), APPLY_VERSION_LATEST);
        assert_eq!(requests.status(2), RequestStatus::New);
        // An older acknowledgement that arrives late changes nothing.
        requests.acknowledge(&word(5, &[2, 4]), APPLY_VERSION_LATEST);
        assert_eq!(requests.status(4), RequestStatus::Over);
        requests.acknowledge(&word(9, &[]), APPLY_VERSION_LATEST);
        assert_eq!(requests.status(2), RequestStatus::Over);
        assert_eq!(requests.bytes(), 0);
    }

    #[test]
    fn the_number_of_open_requests_is_limited() {
        let mut requests = Requests::default();
        let max = limits::REQUESTS_OPEN_MAX as u64;
        for number in 1..=max {
            assert!(requests.has_room_for(number));
            requests.set(number, completed(number));
        }
        assert!(!requests.has_room_for(max + 1));
        requests.acknowledge(&word(1, &[]), APPLY_VERSION_LATEST);
        assert!(requests.has_room_for(max + 1));
    }

    #[test]
    fn acknowledged_requests_make_room_for_late_ones() {
        let max = limits::REQUESTS_OPEN_MAX as u64;
        let full = || {
            let mut requests = Requests::default();
            (1..=max).for_each(|number| requests.set(number, completed(number)));
            requests
        };
        let word = word(max + 2, &[max + 1, max + 2]);
        let mut requests = full();
        requests.acknowledge(&word, APPLY_VERSION_LATEST);
        assert_eq!(requests.slots.len(), 2);
        // Before apply version 3, nothing is freed here.
        let mut requests = full();
        requests.acknowledge(&word, 2);
        assert_eq!(requests, full());
    }

    /// A step of a client and its requests.
    #[derive(Clone, Debug)]
    enum Step {
        /// The client begins a new request.
        Begin,
        /// A request or retry arrives, with a current or earlier acknowledgement.
        Arrive { which: usize, word: usize },
        /// The client receives a response.
        Hear { which: usize },
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            Just(Step::Begin),
            (any::<usize>(), 0..6_usize).prop_map(|(which, word)| Step::Arrive { which, word }),
            any::<usize>().prop_map(|which| Step::Hear { which }),
        ]
    }

    proptest! {
        /// No request runs twice or after its acknowledgement, and none is rejected before it.
        #[test]
        fn requests_run_at_most_once_and_retries_get_the_same_response(
            steps in prop::collection::vec(step(), 1..200),
        ) {
            let mut requests = Requests::default();
            let mut begun = 0_u64;
            let mut ran = BTreeMap::<u64, Revision>::new();
            let mut open = Vec::<u64>::new();
            let mut words = vec![word(0, &[])];
            for (now, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Begin => {
                        begun += 1;
                        open.push(begun);
                    }
                    Step::Hear { which } => {
                        let known: Vec<_> = open.iter().filter(|n| ran.contains_key(n)).collect();
                        if !known.is_empty() {
                            let heard = *known[which % known.len()];
                            open.retain(|number| *number != heard);
                        }
                    }
                    Step::Arrive { which, word: ago } => {
                        if begun == 0 { continue; }
                        let number = which as u64 % begun + 1;
                        let word = &words[words.len() - 1 - ago.min(words.len() - 1)];
                        requests.acknowledge(word, APPLY_VERSION_LATEST);
                        match requests.status(number) {
                            RequestStatus::New => {
                                prop_assert!(!ran.contains_key(&number), "{number} runs twice");
                                ran.insert(number, now as u64);
                                requests.set(number, completed(now as u64));
                            }
                            RequestStatus::Answered(completed) => {
                                prop_assert_eq!(ran.get(&number), Some(&completed.revision));
                            }
                            RequestStatus::Over => prop_assert!(!open.contains(&number)),
                            RequestStatus::Waiting(_) => unreachable!("none waits here"),
                        }
                    }
                }
                // Both forms are valid: all before the first open request, or all but open ones.
                let first = open.first().copied().unwrap_or(begun + 1);
                words.push(if now % 2 == 0 { word(first - 1, &[]) } else { word(begun, &open) });
                let sizes: u64 = requests.slots.iter().map(|(_, slot)| slot.bytes()).sum();
                prop_assert_eq!(requests.bytes(), sizes);
            }
        }
    }
}
