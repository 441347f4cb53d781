//! Tests of filters, anchors and incremental verification.

use super::*;
use alloc::boxed::Box;
use rayos_base::oneshot::channel;
use rayos_base::report::Report;

type Predicate = Box<dyn Fn(&AuditEntry) -> bool>;

#[test]
fn a_filter_finds_what_a_naive_one_finds() {
    let mut random = Prng::new(1);
    let trail = random_trail(&mut random, 400);
    let now = at(400_000);

    for _ in 0..300 {
        let kind = pick(&mut random, Kind::ALL);
        let level = pick(&mut random, Level::ALL);
        let outcome = pick(&mut random, Outcome::ALL);
        let minutes = random.below(8);

        let mut clauses = Vec::new();
        let mut naive: Vec<Predicate> = Vec::new();
        if random.one_in(2) {
            clauses.push(alloc::format!("kind={}", kind.name()));
            naive.push(Box::new(move |entry| entry.kind == kind));
        }
        if random.one_in(3) {
            clauses.push(alloc::format!("level>={}", level.name()));
            naive.push(Box::new(move |entry| entry.level as u8 >= level as u8));
        }
        if random.one_in(3) {
            clauses.push(alloc::format!("outcome={}", outcome.name()));
            naive.push(Box::new(move |entry| entry.outcome == outcome));
        }
        if random.one_in(2) {
            clauses.push(alloc::format!("since={minutes}m"));
            let oldest = 400_000 - minutes as i64 * 60_000;
            naive.push(Box::new(move |entry| {
                entry.at.as_nanos() as i64 / 1_000_000 >= oldest
            }));
        }
        if random.one_in(3) {
            clauses.push("text=aZ".into());
            naive.push(Box::new(|entry| {
                let lower = |text: &str| text.to_ascii_lowercase().contains("az");
                lower(entry.object.as_str()) || lower(entry.text.as_str())
            }));
        }

        let clauses: Vec<&str> = clauses.iter().map(String::as_str).collect();
        let filter = AuditFilter::parse(&clauses).expect("these are clauses");
        for sealed in trail.chain().iter() {
            let entry = &sealed.entry;
            let expected = naive.iter().all(|predicate| predicate(entry));
            assert_eq!(
                filter.matches(now, entry),
                expected,
                "{clauses:?} {entry:?}"
            );
        }
    }
}

#[test]
fn an_invalid_clause_is_reported() {
    let cases = [
        ("kind=securty", Kind::ONE_OF),
        ("level>=", "needs a value"),
        ("subject=root", "invalid --subject"),
        ("since=10", "invalid --since"),
        ("since=+1m", "invalid --since"),
        ("since=99999999999999999999d", "invalid --since"),
        ("since=€", "invalid --since"),
        ("text=", "needs a value"),
        ("denied", "unexpected"),
        ("", "unexpected"),
    ];
    for (word, error) in cases {
        let failure = AuditFilter::parse(&["kind=user", word]).unwrap_err();
        assert!(failure.text.contains(error), "{word}: {failure:?}");
    }
}

#[test]
fn an_anchor_is_due_after_half_the_ring_after_an_hour_or_on_demand() {
    let hour = ANCHOR_PERIOD.as_millis();
    let mut random = Prng::new(3);
    let mut trail = random_trail(&mut random, 5);
    assert_eq!(trail.take_due_anchor(at(hour - 1)), None);

    let anchor = trail.take_due_anchor(at(hour)).expect("an hour is over");
    assert_eq!((anchor.entries, anchor.head), (5, trail.head().hash));
    assert_eq!(trail.take_due_anchor(at(hour)), None, "one is on its way");

    trail.on_anchored(at(hour), anchor, Ok(AnchoredIn::Tpm));
    assert_eq!(trail.head().entries, 5, "what went well is no news");
    assert_eq!(
        trail.take_due_anchor(at(9 * hour)),
        None,
        "nothing was done since"
    );

    trail.append(
        at(9 * hour),
        TrailEvent::boot_phase("more", format_args!("")),
    );
    assert!(trail.take_due_anchor(at(9 * hour)).is_some());

    let mut trail = random_trail(&mut random, ANCHOR_ENTRIES - 1);
    assert_eq!(trail.take_due_anchor(at(5)), None);
    trail.append(at(6), TrailEvent::boot_phase("the last", format_args!("")));
    assert_eq!(
        trail.take_due_anchor(at(6)).map(|anchor| anchor.entries),
        Some(ANCHOR_ENTRIES)
    );

    let mut trail = random_trail(&mut random, 2);
    trail.request_anchor();
    assert!(trail.take_due_anchor(at(7)).is_some());
}

#[test]
fn failed_anchors_are_counted_and_retried_and_evict_no_others() {
    let mut trail = random_trail(&mut Prng::new(4), 3);
    trail.request_anchor();
    let first = trail.take_due_anchor(at(1)).expect("it was asked for");
    trail.on_anchored(at(1), first, Ok(AnchoredIn::Software));
    let mut now = at(2);
    for _ in 0..40 {
        trail.append(now, TrailEvent::boot_phase("more", format_args!("")));
        trail.request_anchor();
        let anchor = trail.take_due_anchor(now).expect("it was asked for");
        trail.on_anchored(now, anchor, Err(AnchorError::LogFull));
        now = now + Duration::from_secs(5);
    }
    let anchors = trail.anchors();
    assert_eq!((anchors.failure_count(), anchors.records().len()), (40, 2));
    assert_eq!(anchors.entries_anchored(), first.entries);
    let failures = trail.chain().iter_from(3);
    let failures = failures.filter(|sealed| sealed.entry.verb == Verb::Anchor);
    assert_eq!(failures.count(), 1);
    // A timeout counts as a failure, and the anchor is retried.
    trail.request_anchor();
    assert!(trail.take_due_anchor(now).is_some());
    now = now + Duration::from_secs(60);
    trail.step(now);
    assert_eq!(trail.anchors().failure_count(), 41);
    trail.request_anchor();
    assert!(trail.take_due_anchor(now).is_some());
}

/// Runs a verification to completion; returns the number of steps and the error.
fn run_verification(trail: &mut AuditTrail, from: Instant) -> (u32, Option<String>) {
    let (reply, answer) = channel();
    trail.request_verification(reply);
    for ticks in 1.. {
        let now = from + Duration::from_millis(u64::from(ticks));
        let next = trail.next_deadline(from);
        assert!(next.is_some_and(|next| next <= from), "it must not wait");
        trail.step(now);
        if let Some(Ok(verified)) = answer.try_recv() {
            let mut report = Report::new();
            verified.write_report(&mut report);
            return (ticks, report.error().map(String::from));
        }
    }
    unreachable!("an operation ends");
}

#[test]
fn verification_runs_in_slices_and_reports_its_finding() {
    let mut random = Prng::new(5);
    let mut trail = random_trail(&mut random, 9000);
    let (ticks, error) = run_verification(&mut trail, at(10_000_000));
    assert_eq!(error, None);
    assert!((100..200).contains(&ticks), "{ticks}");

    for (how, named) in [
        (TamperKind::Change, "entry 5000 was modified"),
        (TamperKind::Drop, "entry 5000 is missing"),
        (
            TamperKind::Reorder,
            "entry 5001 is in the place of entry 5000",
        ),
        (
            TamperKind::Insert,
            "an extra entry 5000 was inserted after entry 4999",
        ),
    ] {
        let mut trail = random_trail(&mut random, 8000);
        trail.tamper(how, 5000).expect("it is kept");

        let (_, error) = run_verification(&mut trail, at(10_000_000));
        assert_eq!(
            error,
            Some(alloc::format!("the audit trail is broken: {named}"))
        );

        let newest = trail.chain().iter().last().expect("it is not empty").entry;
        assert_eq!(
            (newest.level, newest.text.as_str()),
            (Level::Critical, named)
        );
        assert_eq!(trail.verification().failure_count(), 1);
    }
}

#[test]
fn appends_and_evictions_do_not_disturb_a_verification() {
    let mut random = Prng::new(6);
    let mut trail = random_trail(&mut random, 9000);
    let (reply, answer) = channel();
    trail.request_verification(reply);
    let mut now = at(10_000_000);
    while answer.try_recv().is_none() {
        now = now + Duration::from_secs(2);
        (0..random.below(50)).for_each(|_| {
            trail.append(now, random_event(&mut random));
        });
        trail.step(now);
    }
    let last = trail.verification().last_result().expect("it has ended");
    let intact = last.result.expect("nothing was broken");
    assert_eq!(
        (intact.next, intact.head),
        (trail.head().entries, trail.head().hash)
    );
}

#[test]
fn a_rebuilt_chain_does_not_match_an_anchor() {
    let mut random = Prng::new(7);
    let mut trail = random_trail(&mut random, 50);
    trail.request_anchor();
    let anchor = trail.take_due_anchor(at(60_000)).expect("it was asked for");
    trail.on_anchored(at(60_000), anchor, Ok(AnchoredIn::Tpm));

    assert_eq!(run_verification(&mut trail, at(70_000)).1, None);
    let intact = trail
        .verification()
        .last_result()
        .and_then(|last| last.result.ok());
    assert_eq!(intact.map(|intact| intact.anchors), Some(1));

    // An attacker who can write the kernel's memory removes an entry.
    let entries: Vec<AuditEntry> = trail.chain().iter().map(|sealed| sealed.entry).collect();
    let mut forged = AuditTrail::default();
    for entry in entries.iter().filter(|entry| entry.number != 20) {
        let number = forged.head().entries;
        forged.chain.push(AuditEntry { number, ..*entry });
    }
    forged.append(
        at(80_000),
        TrailEvent::boot_phase("one more", format_args!("")),
    );
    trail.chain = forged.chain;
    assert_eq!(verify(trail.chain()), Ok(50));

    let (_, error) = run_verification(&mut trail, at(90_000));
    let named = "anchor 0 does not match the first 50 entries";
    assert_eq!(
        error,
        Some(alloc::format!("the audit trail is broken: {named}"))
    );
}
