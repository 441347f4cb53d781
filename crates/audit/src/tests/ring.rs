//! Numbering, the ring, merged repeats, and redacted secrets.

use super::*;
use crate::limits::AUDIT_ENTRIES_MAX;

#[test]
fn numbers_have_no_gaps_and_the_ring_verifies_when_it_has_wrapped() {
    let mut random = Prng::new(1);
    let entries = AUDIT_ENTRIES_MAX as u64 + 77;
    let trail = random_trail(&mut random, entries);
    let chain = trail.chain();
    assert_eq!(chain.len(), AUDIT_ENTRIES_MAX);
    assert_eq!((chain.base().entries, trail.head().entries), (77, entries));
    let numbers = chain.iter().map(|sealed| sealed.entry.number);
    assert!(numbers.eq(77..entries));
    assert_eq!(verify(chain), Ok(AUDIT_ENTRIES_MAX as u64));
    assert_eq!(chain.hash_at(77), Some(&chain.base().hash));
    assert_eq!(chain.hash_at(entries), Some(&trail.head().hash));
    assert_eq!(
        (chain.hash_at(76), chain.hash_at(entries + 1)),
        (None, None)
    );
    assert_eq!(trail.evicted_unanchored(), 77);
}

#[test]
fn trails_of_two_boots_differ_from_the_first_hash_on() {
    let mut one = AuditTrail::new(&[1; 32]);
    let mut other = AuditTrail::new(&[2; 32]);
    let event = TrailEvent::boot_phase("start", format_args!("the same"));
    one.append(at(0), event);
    other.append(at(0), event);
    assert_ne!(one.head().hash, other.head().hash);
    assert_eq!(verify(one.chain()), Ok(1));
}

#[test]
fn repeated_denials_are_merged_and_counted() {
    let mut trail = AuditTrail::default();
    let denied = |line| TrailEvent::command(Subject::Anonymous, "reboot", line, Outcome::Denied);
    assert_eq!(trail.append(at(0), denied("reboot")), 0);
    for millis in 1..500 {
        assert_eq!(trail.append(at(millis), denied("reboot now")), 0);
        assert_eq!(trail.operations_denied(), 1 + millis);
    }
    assert_eq!(trail.head().entries, 1);
    assert_eq!(trail.next_deadline(at(500)), Some(at(1000)));
    trail.step(at(1000));
    assert_eq!(trail.head().entries, 2);
    let rest = trail.chain().iter().last().expect("there are two").entry;
    assert_eq!((rest.times, rest.text.as_str()), (499, "reboot now"));
    assert_eq!(trail.operations_denied(), 500);
    assert_eq!(trail.append(at(1001), denied("reboot")), 2);
    // Allowed commands are never merged.
    let allowed = TrailEvent::command(Subject::Api, "status", "status", Outcome::Allowed);
    assert_eq!(trail.append(at(1001), allowed), 3);
    assert_eq!(trail.append(at(1001), allowed), 4);
}

#[test]
fn a_flood_of_denials_takes_few_entries() {
    let mut trail = AuditTrail::default();
    for number in 0..100_000u64 {
        let denied = TrailEvent::login_denied(format_args!("10.0.2.{}", number % 8), "no token");
        trail.append(Instant::from_nanos(number * 100_000), denied);
    }
    trail.step(at(20_000));
    assert!(
        trail.head().entries <= 2 * 8 * 11,
        "{}",
        trail.head().entries
    );
    let times = trail
        .chain()
        .iter()
        .map(|sealed| u64::from(sealed.entry.times));
    assert_eq!(times.sum::<u64>(), 100_000);
    assert_eq!(trail.counts().by_outcome[Outcome::Denied as usize], 100_000);
}

#[test]
fn retries_from_a_blocked_address_evict_nothing() {
    let mut trail = AuditTrail::default();
    for millis in 0..20_000 {
        trail.append(
            at(millis),
            TrailEvent::address_blocked(format_args!("10.0.2.2")),
        );
    }
    trail.step(at(30_000));
    assert!(trail.head().entries <= 40, "{}", trail.head().entries);
    let times = trail.chain().iter().map(|sealed| sealed.entry.times);
    assert_eq!(times.sum::<u32>(), 20_000);
}

#[test]
fn secrets_are_redacted_in_every_kind_of_event() {
    let mut trail = AuditTrail::default();
    let secret = "correct-horse-battery";
    let line = alloc::format!("echo token={secret} and more");
    trail.append(at(0), TrailEvent::line_entered(Subject::Api, &line));
    trail.append(
        at(0),
        TrailEvent::command(Subject::Api, "echo", &line, Outcome::Done),
    );
    trail.append(at(0), TrailEvent::failure(Subject::Api, &line, &line));
    trail.append(at(0), TrailEvent::boot_phase(&line, format_args!("{line}")));
    let long = alloc::format!("{} token={secret}", "x".repeat(80));
    trail.append(
        at(0),
        TrailEvent::boot_phase("start", format_args!("{long}")),
    );
    let mut event = TrailEvent::boot_phase("start", format_args!(""));
    event.text = AuditText::new(&line);
    event.object = AuditObject::new(&line[5..]);
    trail.append(at(0), event);
    assert_eq!(trail.head().entries, 6);
    for sealed in trail.chain().iter() {
        let shown = alloc::format!("{:?}", sealed.entry);
        assert!(!shown.contains("correct"), "{shown}");
    }
}

#[test]
fn an_entry_with_its_hash_takes_208_bytes() {
    assert_eq!(size_of::<SealedEntry>(), 208);
}
