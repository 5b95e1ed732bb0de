//! Corruption at rest: checkpoints and logs that were written intact are corrupt at the next start.

use conclave_core::{
    checkpoint::{self, CheckpointStore as _, Slot},
    ids::Index,
    log::{Log, LogError, Recovered},
};

use super::Node;
use crate::sim::{context::SimContext, tally::Fault};

/// The probability that a start also tests a corrupted copy of the log, per million.
const LOG_DAMAGES: u64 = 200_000;
/// The probability that a start finds its newest checkpoint corrupt, per million.
const DAMAGES: u64 = 50_000;
/// The probability that a start finds all checkpoints corrupt, per million.
const LOSSES: u64 = 50_000;
/// The size of a log record with only a hard state.
const COMMIT_MARK_BYTES: u64 = 88;

impl Node {
    /// Whether the others remain a majority if a node loses its state, even during a removal.
    pub(super) fn may_lose_state(context: &SimContext) -> bool {
        let is_spare =
            !context.settings.members || context.checks.membership().voters().count() > 4;
        context.without_state.is_none() && is_spare
    }

    /// Corrupts the newest checkpoint, if an older one is intact, or all of them, if no other node
    /// has lost its state.
    pub(super) fn damage_checkpoint(&mut self, context: &mut SimContext) {
        let Ok(stored) = self.checkpoints.list() else {
            return;
        };
        let may_lose = Self::may_lose_state(context) && !stored.is_empty();
        if may_lose && context.rng.chance(LOSSES) {
            context.without_state = Some(self.index);
            for at in stored {
                self.checkpoints
                    .damage(at.into(), |records| drop(records.pop()));
            }
            if let Err(error) = self.checkpoints.remove(Slot::Incoming) {
                context.checks.node_failed(self.index, &error);
            }
            return;
        }
        let is_whole = |at: &&Index| checkpoint::read(&self.checkpoints, **at).is_ok();
        if let [_, newest] = stored.iter().filter(is_whole).collect::<Vec<_>>()[..]
            && context.rng.chance(DAMAGES)
        {
            context.tally.fault(Fault::CheckpointDamaged);
            let newest = *newest;
            self.checkpoints.damage(newest.into(), |records| {
                let lost = context.rng.index(records.len());
                records.remove(lost);
            });
        }
    }

    /// Opens a corrupted copy of the log. Opening must fail or recover the same contents, unless no
    /// later record attests the corrupted bytes. A corrupted final mark may lose its commit index.
    pub(super) fn damage_log(&mut self, context: &mut SimContext) {
        let Ok(Some(whole)) = Log::inspect(&self.disk) else {
            return;
        };
        if !context.rng.chance(LOG_DAMAGES) {
            return;
        }
        let mut damaged = self.disk.fork();
        let place = context.rng.index(whole.segments.len());
        let (name, length) = &whole.segments[place];
        let is_newest = place + 1 == whole.segments.len();
        let at = context.rng.below(*length);
        let is_zeroed = is_newest && context.rng.chance(100_000);
        let is_attested = if is_zeroed {
            damaged.damage(name, |bytes| bytes.fill(0));
            whole.unattested_bytes < whole.end
        } else {
            damaged.damage(name, |bytes| bytes[at as usize] ^= 1 << (at % 8));
            !is_newest || at < whole.end - whole.unattested_bytes
        };
        let mark = whole.end.saturating_sub(COMMIT_MARK_BYTES)..whole.end;
        let is_in_mark = is_newest && !is_zeroed && mark.contains(&at);
        let is_same = |mut found: Recovered| {
            if is_in_mark && found.hard_state.commit < whole.recovered.hard_state.commit {
                found.hard_state.commit = whole.recovered.hard_state.commit;
            }
            found == whole.recovered
        };
        let opened = Log::open(damaged, context.settings.layout());
        match opened.map(|it| it.map(|(_, found)| is_same(found))) {
            Err(LogError::Damaged { .. } | LogError::Corrupt { .. }) => {
                context.tally.fault(Fault::LogDamaged);
            }
            Ok(Some(is_same)) if is_same || !is_attested => {}
            // With one segment, no other log file reveals the corruption. The server detects it
            // from the checkpoint directory.
            Ok(None) if whole.segments.len() == 1 => {}
            found => {
                let found = match found {
                    Ok(Some(_)) => "other contents".to_owned(),
                    Ok(None) => "no log".to_owned(),
                    Err(error) => format!("this error: {error}"),
                };
                let what = format!("{name} was corrupted at {at}, but recovery returned {found}");
                context.checks.node_failed(self.index, &what);
            }
        }
    }
}
