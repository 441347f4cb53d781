//! Tests of the audit trail, on random trails.

mod features;
mod ring;
mod tampering;

use super::*;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::prng::Prng;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;

pub(super) fn at(millis: u64) -> Instant {
    Instant::ZERO + Duration::from_millis(millis)
}

pub(super) fn pick<T: Copy>(random: &mut Prng, of: &[T]) -> T {
    of[random.below(of.len() as u64) as usize]
}

/// Text with unusual characters.
pub(super) fn odd_text(random: &mut Prng) -> String {
    const ODD: [char; 12] = [
        'a',
        'Z',
        '7',
        ' ',
        '"',
        '\\',
        '\n',
        '\0',
        '\u{1b}',
        'é',
        '€',
        '\u{1f600}',
    ];
    (0..random.below(60)).map(|_| pick(random, &ODD)).collect()
}

pub(super) fn random_event(random: &mut Prng) -> TrailEvent {
    let subjects: Vec<Subject> = Subject::all().filter(|it| it.is_standard()).collect();
    TrailEvent::new(
        pick(random, Kind::ALL),
        pick(random, Verb::ALL),
        &odd_text(random),
    )
    .with_level(pick(random, Level::ALL))
    .with_subject(pick(random, &subjects))
    .with_outcome(pick(random, Outcome::ALL))
    .with_count(1 + random.below(3) as u32)
    .with_text(format_args!("{}", odd_text(random)))
}

/// A trail with `entries` entries, a second apart, so that none are merged.
pub(super) fn random_trail(random: &mut Prng, entries: u64) -> AuditTrail {
    let mut trail = AuditTrail::new(&random.next_u64().to_le_bytes());
    for number in 0..entries {
        let event = random_event(random);
        assert_eq!(trail.append(at(number * 1000), event), number);
    }
    trail
}
