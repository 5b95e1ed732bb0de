use super::*;

const FIRST: Claim = Claim {
    number: 1,
    token: 7,
};
const SECOND: Claim = Claim {
    number: 1,
    token: 8,
};

fn shown(progress: &str, snoozes: u32) -> Shown {
    Shown {
        progress: Some(progress.to_owned()),
        snoozes,
        retry_ms: None,
    }
}

fn claim(claim: Claim, attempt: u32, shown: Shown) -> Fact {
    Fact::Claimed {
        claim,
        session: 5,
        attempt,
        shown,
    }
}

fn listed(stale: &[Claim], dropped: &[Claim]) -> Response {
    Response::Listed {
        stale: stale.iter().copied().collect(),
        dropped: dropped.iter().copied().collect(),
    }
}

fn save(claim: Claim, value: &str, response: Response) -> Fact {
    Fact::Reported(Report {
        progress: vec![(claim, value.to_owned())],
        end: None,
        response,
    })
}

fn end(end: End) -> Fact {
    Fact::Reported(Report {
        progress: Vec::new(),
        end: Some((FIRST, end)),
        response: listed(&[], &[]),
    })
}

/// Job 1 runs for this attempt with the claim `FIRST`, and has saved 40.
fn running(attempt: u32) -> JobStatus {
    let mut checker = JobStatus::default();
    for fact in [
        Fact::Put(1),
        claim(FIRST, attempt, shown("", 0)),
        save(FIRST, "40", listed(&[], &[])),
    ] {
        checker.fact(fact).unwrap();
    }
    checker
}

fn name(verdict: Verdict) -> &'static str {
    verdict.map_or_else(|violation| violation.checker, |()| "")
}

fn compare(checker: &mut JobStatus, shown: Shown, snoozed: u64) -> &'static str {
    name(checker.compare(&[(1, shown)].into(), snoozed))
}

#[test]
fn finds_progress_that_is_lost_or_comes_from_a_stale_claim() {
    let mut checker = running(1);
    checker.fact(Fact::SessionEnded(5)).unwrap();
    assert_eq!(name(checker.fact(claim(SECOND, 2, shown("", 0)))), PROGRESS);
    let accepted = save(FIRST, "50", listed(&[], &[]));
    assert_eq!(name(checker.fact(accepted)), PROGRESS);
    let stale = save(FIRST, "50", listed(&[FIRST], &[]));
    checker.fact(stale).unwrap();
    assert_eq!(compare(&mut checker, shown("50", 0), 0), PROGRESS);
    assert_eq!(compare(&mut checker, shown("40", 0), 0), "");
}

#[test]
fn finds_progress_of_a_replaced_body() {
    let mut checker = running(1);
    checker.fact(Fact::Put(1)).unwrap();
    checker.fact(save(FIRST, "50", listed(&[], &[]))).unwrap();
    for (progress, expected) in [("40", PROGRESS), ("50", PROGRESS), ("", "")] {
        assert_eq!(compare(&mut checker, shown(progress, 0), 0), expected);
    }
}

#[test]
fn finds_a_failed_report_and_a_dropped_value_that_fits() {
    for (value, response, expected) in [
        ("100", listed(&[], &[FIRST]), ""),
        ("50", listed(&[], &[FIRST]), PROGRESS),
        ("100", Response::Failed("no space".to_owned()), PROGRESS),
    ] {
        let verdict = running(1).fact(save(FIRST, value, response));
        assert_eq!(name(verdict), expected);
    }
}

#[test]
fn finds_wrong_counts_of_snoozes() {
    for (how, snoozes, snoozed, expected) in [
        (End::Snoozed, 1, 1, ""),
        (End::Snoozed, 2, 1, SNOOZES),
        (End::Snoozed, 1, 0, SNOOZES),
        (End::GivenBack, 1, 1, SNOOZES),
    ] {
        let mut checker = running(1);
        checker.fact(end(how)).unwrap();
        let found = compare(&mut checker, shown("40", snoozes), snoozed);
        assert_eq!(found, expected);
    }
}

#[test]
fn finds_a_wait_that_is_too_short_or_too_long() {
    let now_ms = ATTEMPT_TIMEOUT_MS + 1;
    for (attempt, wait_ms, expected) in [
        (1, BACKOFF_MS - 1, WAITS),
        (1, BACKOFF_MS, ""),
        (1, 2 * BACKOFF_MS, ""),
        (1, 2 * BACKOFF_MS + 1, WAITS),
        (2, BACKOFF_MS_MAX, ""),
        (2, BACKOFF_MS_MAX + 1, WAITS),
    ] {
        let mut checker = running(attempt);
        assert!(!checker.advance(now_ms - 1) && checker.advance(now_ms));
        let shown = Shown {
            retry_ms: Some(now_ms + wait_ms),
            ..shown("40", 0)
        };
        assert_eq!(compare(&mut checker, shown, 0), expected);
    }
}
