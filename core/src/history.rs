//! The history: a replicated table of past events, for people on call.
//!
//! It is checkpointed and part of the digest, so all members have the same events. It takes no
//! revisions and does not count towards the quota: each [`Category`] has a fixed size instead.
//! Nothing is recorded before apply version 6.

mod category;
mod recorder;
mod ring;
mod section;
mod sources;

use std::collections::BTreeMap;

use conclave_proto::internal::{
    CheckpointGrantStarts, CheckpointHistory, CheckpointHistoryBlock,
    checkpoint_record::Record as Body,
};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use conclave_proto::internal::HistoryRestore as Restore;
pub use conclave_proto::internal::{
    HistoryEvent as Event, HistoryHolder as Holder, history_event::Subject,
};

pub use self::{
    category::Category,
    recorder::{Recorder, event, holder},
};
pub(crate) use self::{
    recorder::{Audited, Call},
    sources::top_directory,
};
use self::{
    section::Section,
    sources::{Share, Source, Sources},
};
use crate::{apply_version::BUSY_SOURCES_SINCE, ids::Revision, limits};

/// The `tracing` target of the audit log.
pub const AUDIT_TARGET: &str = "conclave::audit";
/// Start times of grants per checkpoint record. A record is transferred whole, so a single one for
/// all held locks could be far larger than `limits::CHECKPOINT_CHUNK_BYTES`.
const STARTS_PER_RECORD: usize = 4_096;
/// Restores whose lost intervals are kept apart. Beyond this, the oldest two are merged, which
/// bounds the list and only makes more old events uncertain. Changing it needs a new apply version.
const RESTORES_MAX: usize = 64;
/// The action of the event that ends a restore.
pub(crate) const RESTORED: &str = "restored";

/// The recorded events, and the start times of the current grants.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    events: Events,
    newest: u64,
    digest: u64,
    starts: BTreeMap<Revision, u64>,
}

/// The retained events. Cheap to clone, so that searches can run on another thread.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Events {
    sections: [Section; Category::ALL.len()],
    restores: Vec<Restore>,
}

impl Events {
    /// The events of a category with numbers below `before`, newest first. May omit those whose
    /// encoding does not contain `needle`, which is much faster than decoding them.
    pub fn newest_first<'a>(
        &'a self,
        category: Category,
        before: u64,
        needle: &'a [u8],
    ) -> impl Iterator<Item = Event> + 'a {
        self.sections[category as usize].newest_first(before, needle)
    }

    /// The category lacks no event after this wall-clock time, except for those that a restore lost.
    pub fn complete_since_ms(&self, category: Category) -> u64 {
        self.sections[category as usize].complete_since_ms(None)
    }

    /// The same for one lock, election, queue, schedule, user or role, which keeps its events while
    /// busy ones lose theirs. The end of a scheduled job counts for its schedule, not its queue.
    pub fn complete_since_ms_for(&self, category: Category, name: &[u8]) -> u64 {
        self.sections[category as usize].complete_since_ms(Some(Source::named(name)))
    }

    /// The intervals that restores have lost, oldest first.
    pub fn restores(&self) -> Vec<Restore> {
        // Apply version 6 recorded only an event at the end.
        let first_ms = self.restores.first().map_or(u64::MAX, |it| it.until_ms);
        let events = self.newest_first(Category::Administration, u64::MAX, RESTORED.as_bytes());
        let earlier = events.filter(|it| it.action == RESTORED && it.time_ms < first_ms);
        let mut all = Vec::from_iter(earlier.map(|event| Restore {
            since_ms: 0,
            until_ms: event.time_ms,
        }));
        all.reverse();
        all.extend(&self.restores);
        all
    }

    /// The size of all events; at most [`Category::bytes_max`] for each category.
    pub fn bytes(&self) -> usize {
        self.sections.iter().map(Section::bytes).sum()
    }
}

impl History {
    /// The retained events.
    pub fn events(&self) -> &Events {
        &self.events
    }

    /// The wall-clock time at which the grant with this token began, if it is held and that is known.
    pub fn grant_start_ms(&self, token: Revision) -> Option<u64> {
        self.starts.get(&token).copied().filter(|ms| *ms != 0)
    }

    /// The same, but not before the last restore: others may have held the lock until then.
    pub fn held_since_ms(&self, token: Revision) -> Option<u64> {
        let restored_ms = self.events.restores.last().map_or(0, |it| it.until_ms);
        self.grant_start_ms(token).map(|ms| ms.max(restored_ms))
    }

    /// The tokens of the grants whose start is known.
    pub fn started_grants(&self) -> impl Iterator<Item = Revision> {
        self.starts.keys().copied()
    }

    /// A hash of all events so far; 0 without any.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// Notes that events until now may be missing.
    pub(crate) fn begin(&mut self, wall_ms: u64) {
        for section in &mut self.events.sections {
            section.quiet.complete_since_ms = wall_ms;
        }
    }

    /// Notes the time that a restore has lost. Returns its start, or 0 if that is not known.
    pub(crate) fn add_restore(&mut self, restore: Restore) -> u64 {
        let restores = &mut self.events.restores;
        if restores.len() == RESTORES_MAX {
            restores[1].since_ms = restores[0].since_ms;
            restores.remove(0);
        }
        restores.push(restore);
        // Forget the times after the restore, since the old cluster's clocks may have been ahead.
        self.forget_times_after(restore.until_ms);
        self.events.restores.last().map_or(0, |it| it.since_ms)
    }

    /// Treats the starts of grants and gaps as unknown if a wrong clock has put them in the future.
    pub(crate) fn forget_times_after(&mut self, wall_ms: u64) {
        let gaps = self.events.restores.iter_mut().map(|it| &mut it.since_ms);
        let starts = self.starts.values_mut().chain(gaps);
        starts.filter(|ms| **ms > wall_ms).for_each(|ms| *ms = 0);
    }

    /// Numbers an event, limits its size and stores it. Returns whether its source is known to be
    /// quiet.
    fn add(&mut self, category: Category, event: &mut Event, apply_version: u32) -> bool {
        self.newest += 1;
        event.number = self.newest;
        let has_sources = apply_version >= BUSY_SOURCES_SINCE;
        if has_sources {
            limit_fields(event);
        } else {
            limit_main_fields(event);
        }
        let encoded = event.encode_length_delimited_to_vec();
        self.digest = xxh3_64_with_seed(&encoded, self.digest);
        let section = &mut self.events.sections[category as usize];
        let share = Share::of(encoded.len(), category);
        let is_busy = has_sources && section.sources.charge(event, share);
        section.ring(is_busy).push(&encoded);
        section.shrink_to(category.bytes_max(), event.time_ms);
        has_sources && !is_busy
    }

    /// Its checkpoint records; none while it is as in a new cluster.
    pub(crate) fn into_records(self) -> Vec<Body> {
        if self == Self::default() {
            return Vec::new();
        }
        let Events { sections, restores } = self.events;
        let has_sources = sections.iter().any(|it| it.sources != Sources::default());
        let sources = sections.iter().filter(|_| has_sources);
        let mut records = vec![Body::History(CheckpointHistory {
            newest: self.newest,
            digest: self.digest,
            complete_since_ms: Vec::from_iter(sections.iter().map(|it| it.quiet.complete_since_ms)),
            sources: Vec::from_iter(
                sources.map(|it| it.sources.to_schema(it.busy.complete_since_ms)),
            ),
            restores,
        })];
        for (category, section) in (0..).zip(&sections) {
            for (ring, is_busy) in [(&section.quiet, false), (&section.busy, true)] {
                let block = |events| CheckpointHistoryBlock {
                    category,
                    events,
                    is_busy,
                };
                records.extend(ring.blocks().map(block).map(Body::HistoryBlock));
            }
        }
        for starts in Vec::from_iter(self.starts).chunks(STARTS_PER_RECORD) {
            let (tokens, times_ms) = starts.iter().copied().unzip();
            records.push(Body::GrantStarts(CheckpointGrantStarts {
                tokens,
                times_ms,
            }));
        }
        records
    }

    /// Restores one of those records. `None` if it is malformed.
    pub(crate) fn restore(&mut self, record: Body) -> Option<()> {
        let Events { sections, restores } = &mut self.events;
        match record {
            Body::History(it) if it.complete_since_ms.len() == sections.len() => {
                (self.newest, self.digest, *restores) = (it.newest, it.digest, it.restores);
                for (section, since_ms) in sections.iter_mut().zip(it.complete_since_ms) {
                    section.quiet.complete_since_ms = since_ms;
                }
                for (section, sources) in sections.iter_mut().zip(it.sources) {
                    section.busy.complete_since_ms = sources.dropped_ms;
                    section.sources = Sources::from_schema(sources)?;
                }
            }
            Body::HistoryBlock(block) => {
                let section = sections.get_mut(block.category as usize)?;
                section.ring(block.is_busy).restore(&block.events)?;
            }
            Body::GrantStarts(it) => self.starts.extend(it.tokens.into_iter().zip(it.times_ms)),
            _ => return None,
        }
        Some(())
    }
}

/// Cuts every text of an event to [`limits::HISTORY_TEXT_BYTES_MAX`].
pub fn limit_fields(event: &mut Event) {
    limit_main_fields(event);
    cut(&mut event.address);
    cut(&mut event.schedule);
    if let Some(it) = &mut event.holder {
        for text in [&mut it.name, &mut it.user, &mut it.address, &mut it.owner] {
            cut(text);
        }
    }
}

/// Cuts the fields that apply version 6 cuts.
fn limit_main_fields(event: &mut Event) {
    event.name.truncate(limits::HISTORY_TEXT_BYTES_MAX);
    cut(&mut event.detail);
    cut(&mut event.user);
}

fn cut(text: &mut String) {
    if text.len() > limits::HISTORY_TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(limits::HISTORY_TEXT_BYTES_MAX));
    }
}
