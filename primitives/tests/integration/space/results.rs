//! Which results are evicted.

use super::*;

impl Driver {
    fn run_jobs(&mut self, queue: &str, count: usize) -> Vec<JobClaim> {
        let mut job = job(queue, 0);
        job.result_kept_ms = 60_000;
        let jobs = vec![job; count];
        self.try_queue(Command::Put(QueuePut { jobs })).unwrap();
        self.claim_all(queue)
    }

    /// Reports results of this size in one call, and returns the number of the last job.
    fn finish_with(&mut self, claims: &[JobClaim], bytes: usize) -> u64 {
        let result = |claim: &JobClaim| JobResult {
            claim: Some(*claim),
            result: vec![0; bytes].into(),
            dropped: false,
        };
        let finish = QueueFinish {
            results: claims.iter().map(result).collect(),
            ..QueueFinish::default()
        };
        self.try_queue(Command::Finish(finish)).unwrap();
        claims.last().unwrap().number
    }

    fn add_results(&mut self, queue: &str, count: usize, bytes: usize) -> u64 {
        let claims = self.run_jobs(queue, count);
        self.finish_with(&claims, bytes)
    }

    fn result_bytes(&self, number: u64) -> Option<usize> {
        Some(self.job(number)?.finished?.result.len())
    }
}

#[test]
fn the_queue_with_most_loses_its_oldest() {
    let mut driver = driver();
    let only = driver.add_results("modest", 1, 100);
    let first = driver.add_results("greedy", 1, 5_000);
    for count in [1, 3, 20, 1, 1] {
        driver.add_results("greedy", count, 5_000);
    }
    let last = driver.add_results("greedy", 1, 5_000);
    let too_large = driver.add_results("other", 1, 40_000);
    let kept = [only, first, last, too_large].map(|it| driver.result_bytes(it));
    assert_eq!(kept, [Some(100), None, Some(5_000), Some(0)]);
}

#[test]
fn among_many_small_queues_the_oldest_result_goes() {
    let mut driver = driver();
    let numbers = Vec::from_iter((0..100).map(|at| driver.add_results(&at.to_string(), 1, at)));
    let large = driver.add_results("large", 1, 20_000);
    assert_eq!(driver.result_bytes(large), Some(0));
    let are_kept = Vec::from_iter(numbers.iter().map(|it| driver.result_bytes(*it).is_some()));
    assert!(are_kept.is_sorted() && !are_kept[0] && are_kept[50]);
}

#[test]
fn on_full_disks_results_do_not_grow() {
    let mut driver = driver();
    let claims = driver.run_jobs("q", 10);
    driver.finish_with(&claims[..2], 3_000);
    driver.fill_the_disks();
    for claim in claims[2..].chunks(1) {
        driver.finish_with(claim, 3_000);
    }
    let kept = claims
        .iter()
        .filter_map(|it| driver.result_bytes(it.number));
    assert_eq!(Vec::from_iter(kept), [3_000; 2]);
}
