//! Histograms of durations.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::{Metric, Page, load};

/// The first bucket bound. Bounds double up to 8 s, so they include etcd's disk buckets.
const FIRST_US: u64 = 125;
const BOUNDS: usize = 17;

#[derive(Debug, Default)]
pub(crate) struct Histogram {
    /// The last bucket is `+Inf`.
    buckets: [AtomicU64; BOUNDS + 1],
    sum_us: AtomicU64,
}

pub(super) const fn histogram(name: &'static str, help: &'static str) -> Metric {
    Metric {
        name,
        kind: "histogram",
        help,
    }
}

impl Histogram {
    pub(crate) fn observe(&self, took: Duration) {
        let us = took.as_micros() as u64;
        let bucket = (0..BOUNDS).find(|bucket| us <= FIRST_US << bucket);
        self.buckets[bucket.unwrap_or(BOUNDS)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// Each bucket's upper bound in microseconds, if it has one, and its own count.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        let bounds = (0..BOUNDS).map(|bucket| Some(FIRST_US << bucket));
        bounds.chain([None]).zip(self.buckets.iter().map(load))
    }

    pub(super) fn render(&self, page: &mut Page, metric: Metric, labels: &[(&str, &str)]) {
        let name = metric.name;
        let seconds = |us| us as f64 / 1e6;
        let mut count = 0;
        for (bound_us, counted) in self.buckets() {
            count += counted;
            let bound = bound_us.map_or_else(|| "+Inf".to_owned(), |us| seconds(us).to_string());
            let labels = [labels, &[("le", &bound)]].concat();
            page.sample(&format!("{name}_bucket"), &labels, count);
        }
        page.sample(&format!("{name}_sum"), labels, seconds(load(&self.sum_us)));
        page.sample(&format!("{name}_count"), labels, count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_counts_all_durations_up_to_its_bound() {
        let (times, mut page) = (Histogram::default(), Page::default());
        for us in [1_000, 1_001, 9_000_000] {
            times.observe(Duration::from_micros(us));
        }
        times.render(&mut page, histogram("t", ""), &[]);
        for (bound, count) in [("0.0005", 0), ("0.001", 1), ("8.192", 2), ("+Inf", 3)] {
            assert!(
                page.text
                    .contains(&format!("t_bucket{{le=\"{bound}\"}} {count}\n"))
            );
        }
        assert!(page.text.ends_with("t_sum 9.002001\nt_count 3\n"));
    }
}
