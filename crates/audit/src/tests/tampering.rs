//! Verification finds every kind of tampering, and names the entry.

use super::*;
use rayos_base::digest::Digest;

/// A copy of a trail to tamper with.
#[derive(Clone)]
struct TrailCopy {
    base: ChainLink,
    head: ChainLink,
    entries: Vec<SealedEntry>,
    /// The hash before each entry, as in exports.
    previous: Option<Vec<Digest>>,
}

impl ChainSource for TrailCopy {
    fn base(&self) -> ChainLink {
        self.base
    }

    fn head(&self) -> ChainLink {
        self.head
    }

    fn entry(&self, index: usize) -> Option<LinkedEntry<'_>> {
        let sealed = self.entries.get(index)?;
        Some(LinkedEntry {
            entry: &sealed.entry,
            hash: &sealed.hash,
            previous: self.previous.as_ref().map(|previous| &previous[index]),
        })
    }
}

impl TrailCopy {
    fn of(trail: &AuditTrail, is_with_previous: bool) -> Self {
        let base = trail.chain().base();
        let entries: Vec<SealedEntry> = trail.chain().iter().copied().collect();
        let before = core::iter::once(base.hash);
        let previous = before.chain(entries.iter().map(|sealed| sealed.hash));
        Self {
            base,
            head: trail.head(),
            previous: is_with_previous.then(|| previous.take(entries.len()).collect()),
            entries,
        }
    }

    fn number(&self, index: usize) -> u64 {
        self.entries[index].entry.number
    }

    fn remove(&mut self, index: usize) {
        self.entries.remove(index);
        if let Some(previous) = &mut self.previous {
            previous.remove(index);
        }
    }

    fn insert(&mut self, index: usize, sealed: SealedEntry, before: Digest) {
        self.entries.insert(index, sealed);
        if let Some(previous) = &mut self.previous {
            previous.insert(index, before);
        }
    }

    fn swap(&mut self, one: usize, other: usize) {
        self.entries.swap(one, other);
        if let Some(previous) = &mut self.previous {
            previous.swap(one, other);
        }
    }
}

/// Returns copies of intact trails. Some are complete, and others have had their oldest entries evicted.
fn copies(random: &mut Prng) -> Vec<TrailCopy> {
    let trail = random_trail(random, 30);
    let mut copies = alloc::vec![TrailCopy::of(&trail, false), TrailCopy::of(&trail, true)];
    for mut late in copies.clone() {
        late.base = ChainLink::after(&late.entries[8].entry, late.entries[8].hash);
        (0..9).for_each(|_| late.remove(0));
        copies.push(late);
    }
    for copy in &copies {
        assert_eq!(verify(copy), Ok(copy.entries.len() as u64));
    }
    copies
}

/// Variants of an entry, each with one minimal change to its encoding.
fn changes(entry: &AuditEntry, random: &mut Prng) -> Vec<AuditEntry> {
    let mut changed = Vec::new();
    let mut add = |change: &dyn Fn(&mut AuditEntry)| {
        let mut copy = *entry;
        change(&mut copy);
        if copy != *entry {
            changed.push(copy);
        }
    };

    for bit in 0..64 {
        add(&|entry| entry.number ^= 1 << bit);
        add(&|entry| entry.at = Instant::from_nanos(entry.at.as_nanos() ^ 1 << bit));
    }
    for bit in 0..32 {
        add(&|entry| entry.times ^= 1 << bit);
    }

    Level::ALL
        .iter()
        .for_each(|level| add(&|entry| entry.level = *level));
    Kind::ALL
        .iter()
        .for_each(|kind| add(&|entry| entry.kind = *kind));
    Verb::ALL
        .iter()
        .for_each(|verb| add(&|entry| entry.verb = *verb));
    for outcome in Outcome::ALL {
        add(&|entry| entry.outcome = *outcome);
    }
    Subject::all()
        .filter(|it| it.is_standard())
        .for_each(|subject| add(&|entry| entry.subject = subject));

    for text in single_edits(entry.object.as_str(), random) {
        add(&|entry| entry.object = AuditObject::new(&text));
    }
    for text in single_edits(entry.text.as_str(), random) {
        add(&|entry| entry.text = AuditText::new(&text));
    }

    // Move the boundary between object and text; their concatenation stays the same.
    let both = alloc::format!("{}{}", entry.object, entry.text);
    for (at, _) in both.char_indices() {
        add(&|entry| {
            entry.object = AuditObject::new(&both[..at]);
            entry.text = AuditText::new(&both[at..]);
        });
    }

    changed
}

/// Variants of the text with one character changed, removed or inserted, at every position.
fn single_edits(text: &str, random: &mut Prng) -> Vec<String> {
    let characters: Vec<char> = text.chars().collect();
    let mut texts = Vec::new();
    for index in 0..=characters.len() {
        let mut longer = characters.clone();
        longer.insert(index, 'x');
        texts.push(longer.into_iter().collect());
        if index < characters.len() {
            let mut other = characters.clone();
            other[index] = char::from(b'A' + random.below(26) as u8);
            texts.push(other.into_iter().collect());
            let mut shorter = characters.clone();
            shorter.remove(index);
            texts.push(shorter.into_iter().collect());
        }
    }
    texts
}

#[test]
fn every_change_of_an_entry_is_found_and_named() {
    let mut random = Prng::new(1);
    for copy in copies(&mut random) {
        for index in 0..copy.entries.len() {
            let number = copy.number(index);
            let is_sure = index > 0 || copy.previous.is_some();
            for entry in changes(&copy.entries[index].entry, &mut random) {
                let mut broken = copy.clone();
                broken.entries[index].entry = entry;
                let named = if is_sure || entry.number != number {
                    ChainFinding::Changed { number }
                } else {
                    ChainFinding::ChangedOrBase { number }
                };
                assert_eq!(verify(&broken), Err(named), "{entry:?}");
            }
        }
    }
}

#[test]
fn every_change_of_a_hash_is_found_and_named() {
    let mut random = Prng::new(2);
    for copy in copies(&mut random) {
        for index in 0..copy.entries.len() {
            let number = copy.number(index);
            for byte in 0..32 {
                let change = 1 + random.below(255) as u8;
                let mut broken = copy.clone();
                broken.entries[index].hash[byte] ^= change;
                assert_eq!(verify(&broken), Err(ChainFinding::HashChanged { number }));
                let mut broken = copy.clone();
                if let Some(previous) = &mut broken.previous {
                    previous[index][byte] ^= change;
                    assert_eq!(verify(&broken), Err(ChainFinding::HashChanged { number }));
                }
            }
        }
    }
}

#[test]
fn every_missing_entry_is_named() {
    let mut random = Prng::new(3);
    for copy in copies(&mut random) {
        for index in 0..copy.entries.len() {
            for count in 1..4.min(copy.entries.len() - index) {
                let first = copy.number(index);
                let last = copy.number(index + count - 1);
                let mut broken = copy.clone();
                (0..count).for_each(|_| broken.remove(index));
                assert_eq!(verify(&broken), Err(ChainFinding::Missing { first, last }));
            }
        }
    }
}

#[test]
fn every_two_entries_that_were_swapped_are_named() {
    let mut random = Prng::new(4);
    for copy in copies(&mut random) {
        for other in 1..copy.entries.len() {
            for one in 0..other {
                let instead_of = copy.number(one);
                let number = copy.number(other);
                let mut broken = copy.clone();
                broken.swap(one, other);
                let named = ChainFinding::Reordered { number, instead_of };
                assert_eq!(verify(&broken), Err(named));
            }
        }
    }
}

#[test]
fn the_first_of_several_modifications_is_reported() {
    let mut random = Prng::new(9);
    for copy in copies(&mut random) {
        for index in 1..copy.entries.len() - 3 {
            let first = copy.number(index);
            let number = copy.number(index + 2);
            let mut broken = copy.clone();
            broken.swap(index + 1, index + 2);
            let instead_of = first + 1;
            let named = ChainFinding::Reordered { number, instead_of };
            assert_eq!(verify(&broken), Err(named));
            broken.remove(index);
            let last = first;
            assert_eq!(verify(&broken), Err(ChainFinding::Missing { first, last }));
            broken.entries[index - 1].entry.times ^= 1;
            let number = copy.number(index - 1);
            let is_sure = index > 1 || copy.previous.is_some();
            let named = if is_sure {
                ChainFinding::Changed { number }
            } else {
                ChainFinding::ChangedOrBase { number }
            };
            assert_eq!(verify(&broken), Err(named));
        }
    }
}

#[test]
fn every_doubled_entry_is_named_wherever_it_was_put() {
    let mut random = Prng::new(5);
    for copy in copies(&mut random) {
        for from in 0..copy.entries.len() {
            for to in 0..=copy.entries.len() {
                let sealed = copy.entries[from];
                let number = copy.number(from);
                let before = from.checked_sub(1).map(|index| copy.entries[index].hash);
                let mut broken = copy.clone();
                broken.insert(to, sealed, before.unwrap_or(copy.base.hash));
                match verify(&broken) {
                    Err(ChainFinding::Inserted { number: named, .. }) => assert_eq!(named, number),
                    other => panic!("{from} to {to}: {other:?}"),
                }
            }
        }
    }
}

#[test]
fn every_inserted_entry_is_named_whether_its_hash_fits_or_not() {
    let mut random = Prng::new(6);
    for copy in copies(&mut random) {
        for index in 0..=copy.entries.len() {
            for is_fitting in [false, true] {
                let before = index.checked_sub(1);
                let before = before.map_or(copy.base.hash, |index| copy.entries[index].hash);
                let number = copy.base.entries + index as u64;
                let mut trail = AuditTrail::default();
                trail.append(at(5), random_event(&mut random));
                let entry = AuditEntry {
                    number,
                    ..trail.chain().iter().next().expect("one was made").entry
                };
                let mut hash = entry.chain_hash(&before);
                hash[7] ^= u8::from(!is_fitting);
                let mut broken = copy.clone();
                broken.insert(index, SealedEntry { entry, hash }, before);
                match verify(&broken) {
                    Err(ChainFinding::Inserted { number: named, .. }) => assert_eq!(named, number),
                    other => panic!("at {index}, fitting {is_fitting}: {other:?}"),
                }
            }
        }
    }
}

#[test]
fn a_base_or_a_head_that_does_not_fit_is_named() {
    let mut random = Prng::new(7);
    for copy in copies(&mut random) {
        let first = copy.base.entries;
        let entries = copy.head.entries;
        let mut broken = copy.clone();
        broken.head.hash[31] ^= 1;
        assert_eq!(verify(&broken), Err(ChainFinding::Head { entries }));
        for wrong in [entries - 1, entries + 1] {
            let mut broken = copy.clone();
            broken.head.entries = wrong;
            let named = verify(&broken);
            assert!(matches!(named, Err(ChainFinding::Head { .. })), "{named:?}");
        }
        let mut broken = copy.clone();
        broken.base.hash[0] ^= 1;
        let named = if copy.previous.is_some() {
            ChainFinding::Base { entries: first }
        } else {
            ChainFinding::ChangedOrBase { number: first }
        };
        assert_eq!(verify(&broken), Err(named));
        let mut broken = copy.clone();
        broken.base.entries += 1;
        assert_eq!(verify(&broken), Err(ChainFinding::Base { entries: first }));
    }
}

#[test]
fn rehashing_all_entries_changes_the_head() {
    let mut random = Prng::new(8);
    for copy in copies(&mut random) {
        let entries = copy.head.entries;
        let mut broken = copy.clone();
        broken.entries[3].entry.times += 1;
        let mut hash = broken.base.hash;
        for sealed in &mut broken.entries {
            hash = sealed.entry.chain_hash(&hash);
            sealed.hash = hash;
        }
        broken.previous = None;
        assert_eq!(verify(&broken), Err(ChainFinding::Head { entries }));
    }
}
