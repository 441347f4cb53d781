//! Walks the chain of batches.
//!
//! A batch is given out only after the next one was checked, because a later epoch may have
//! cut it short. A batch that is damaged in one copy is read from the other.

use crate::Lsn;
use crate::area::Place;
use crate::fetch::{Fetch, Run};
use crate::header::Header;
use crate::judgement::{Break, DamagedPart};
use crate::requests::{Requests, Walker};
use crate::rules::Rules;
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::Instant;
use rayos_block::{IoError, Submit};

pub struct Walk {
    /// Where the next batch is expected.
    at: Place,
    held: Option<Held>,
    fetches: [Fetch; 2],
    /// The one that was filled last.
    newest: usize,
    /// Where one copy was damaged, and how.
    broken: Option<Break>,
    is_past_fork: bool,
    stop: Stop,
}

/// A valid batch of the chain.
pub struct Whole {
    pub place: Place,
    pub header: Header,
    /// Where it was read.
    pub run: Run,
    /// The other copy is damaged.
    pub is_last_copy: bool,
    /// The copy that is read first could not be read.
    pub is_spare: bool,
}

/// What is at the place of the next batch.
enum Look {
    /// It has to be read first.
    Unread,
    Whole(Header),
    Broken(Break),
}

/// A whole batch that was not given out yet.
struct Held {
    header: Header,
    fetch: usize,
}

/// Where the walk ends though there is more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// It goes as far as there are batches.
    Never,
    /// Behind the batch that holds this record, and before the batch of this number.
    Lsn { lsn: u64, number: u64 },
}

pub enum Step {
    /// Something has to be read first.
    Read,
    /// The stop was reached; the place of the batch behind it.
    Stopped(Place),
    Broken(Break),
}

impl Walk {
    pub fn new(at: Place, stop: Stop, rules: &Rules, buffers: [Buffer; 2]) -> Self {
        let mut walk = Self {
            at,
            held: None,
            fetches: buffers.map(Fetch::new),
            newest: 0,
            broken: None,
            is_past_fork: at.number > rules.fork.number,
            stop,
        };
        walk.fetches[0].want(rules, at.position, u64::MAX);
        walk
    }

    /// Goes as far as what was read reaches. `accept` hears of each batch.
    pub fn advance(
        &mut self,
        rules: &Rules,
        accept: &mut dyn FnMut(&Whole),
        visit: &mut dyn FnMut(Lsn, &[u8]),
    ) -> Step {
        loop {
            if self.at.number == rules.fork.number
                && !self.is_past_fork
                && let Some(broken) = self.pass_fork(rules, visit)
            {
                return Step::Broken(broken);
            }
            if let Some(place) = self.stopped() {
                self.give_out(u64::MAX, visit);
                return Step::Stopped(place);
            }
            let header = match self.look(rules) {
                Look::Whole(header) => header,
                Look::Unread => {
                    self.fetch_next(rules);
                    return Step::Read;
                }
                Look::Broken(broken) => match self.try_other_copy(rules, broken) {
                    None => return Step::Read,
                    Some(broken) => {
                        self.give_out(u64::MAX, visit);
                        return Step::Broken(broken);
                    }
                },
            };
            self.give_out(header.lsn, visit);
            if let Stop::Lsn { lsn, .. } = self.stop
                && header.lsn > lsn
            {
                return Step::Stopped(self.at);
            }
            accept(&self.whole(rules, header));
            self.held = Some(Held {
                header,
                fetch: self.newest,
            });
            self.at = header.after(&rules.area);
        }
    }

    fn look(&self, rules: &Rules) -> Look {
        let fetch = &self.fetches[self.newest];
        let Some(batch) = fetch.bytes_at(self.at.position) else {
            return Look::Unread;
        };
        let before = self.held.as_ref().map(|held| &held.header);
        let header = Header::parse(batch);
        let Some(header) = header.filter(|header| rules.fits(header, &self.at, before)) else {
            return Look::Broken(Break::at(self.at, DamagedPart::Header));
        };
        if header.sectors() as usize * SECTOR_BYTES > batch.len() {
            return match fetch.run().position == self.at.position {
                // It reaches beyond the end of the circle, where no batch does.
                true => Look::Broken(Break::at(self.at, DamagedPart::Header)),
                false => Look::Unread,
            };
        }
        match header.records(batch, |_, _| {}) {
            Ok(()) => Look::Whole(header),
            Err(bad) => Look::Broken(Break::of_records(self.at, &header, bad)),
        }
    }

    fn has_broken_copy(&self) -> bool {
        let is_here = |broken: &Break| broken.at.number == self.at.number;
        self.broken.as_ref().is_some_and(is_here)
    }

    /// Reads the other copy, unless it was read already. Then the batch is broken; of the two
    /// findings, one with a valid header says more.
    fn try_other_copy(&mut self, rules: &Rules, broken: Break) -> Option<Break> {
        if rules.area.copies < 2 {
            return Some(broken);
        }
        if self.has_broken_copy() {
            let first = self.broken.filter(|_| broken.records.is_none());
            return first.or(Some(broken));
        }
        self.broken = Some(broken);
        let copy = 1 - self.fetches[self.newest].run().copy;
        let position = self.at.position;
        self.next_fetch()
            .want_of(&rules.area, copy, position, u64::MAX);
        None
    }

    fn whole(&self, rules: &Rules, header: Header) -> Whole {
        let copy = self.fetches[self.newest].run().copy;
        Whole {
            place: Place {
                lsn: header.lsn,
                ..self.at
            },
            header,
            run: Run {
                copy,
                position: self.at.position,
                sectors: header.sectors(),
            },
            is_last_copy: self.has_broken_copy(),
            is_spare: copy != rules.first_copy(),
        }
    }

    fn stopped(&self) -> Option<Place> {
        match self.stop {
            Stop::Never => None,
            Stop::Lsn { number, .. } => (self.at.number >= number).then_some(self.at),
        }
    }

    /// All before the fork was safe when the epoch began, so the chain must lead to it.
    fn pass_fork(&mut self, rules: &Rules, visit: &mut dyn FnMut(Lsn, &[u8])) -> Option<Break> {
        self.is_past_fork = true;
        let fork = rules.fork;
        if let Some(held) = &self.held {
            let header = &held.header;
            let leads_on = self.at.position == fork.position && self.at.link == fork.link;
            if !leads_on || !(header.lsn..=self.at.lsn).contains(&fork.lsn) {
                let place = Place {
                    number: header.number,
                    position: header.position,
                    lsn: header.lsn,
                    link: header.link,
                };
                self.held = None;
                return Some(Break::at(place, DamagedPart::Link));
            }
        }
        self.give_out(fork.lsn, visit);
        self.at = fork;
        None
    }

    /// Gives out what is held, up to a record that was given out again later.
    fn give_out(&mut self, below: u64, visit: &mut dyn FnMut(Lsn, &[u8])) {
        let Some(held) = self.held.take() else {
            return;
        };
        let bytes = self.fetches[held.fetch].bytes_at(held.header.position);
        let given = held
            .header
            .records(bytes.unwrap_or_default(), |lsn, record| {
                if lsn < below {
                    visit(Lsn(lsn), record);
                }
            });
        invariant!(given.is_ok(), "a batch in memory is not what it was");
    }

    fn fetch_next(&mut self, rules: &Rules) {
        if !self.is_waiting() {
            let position = self.at.position;
            self.next_fetch().want(rules, position, u64::MAX);
        }
    }

    /// The one that holds a batch is still needed.
    fn next_fetch(&mut self) -> &mut Fetch {
        if let Some(held) = &self.held {
            self.newest = 1 - held.fetch;
        }
        &mut self.fetches[self.newest]
    }

    /// For something that was asked for and is not there yet.
    pub fn is_waiting(&self) -> bool {
        let fetch = &self.fetches[self.newest];
        !fetch.is_home() || fetch.is_pending()
    }

    /// Could something be asked of the disk now?
    pub const fn is_pending(&self) -> bool {
        self.fetches[self.newest].is_pending()
    }

    /// The disk has none of its buffers.
    pub fn is_home(&self) -> bool {
        self.fetches.iter().all(Fetch::is_home)
    }

    /// The oldest place that is still read from.
    pub fn reads_from(&self) -> u64 {
        self.held
            .as_ref()
            .map_or(self.at.position, |held| held.header.position)
    }

    pub const fn error(&self) -> Option<IoError> {
        self.fetches[self.newest].error()
    }

    pub fn step(
        &mut self,
        now: Instant,
        rules: &Rules,
        who: Walker,
        requests: &mut Requests,
        block: &mut Option<Buffer>,
        io: &mut dyn Submit,
    ) {
        let whose = (who, self.newest);
        self.fetches[self.newest].step(now, &rules.area, whose, requests, block, io);
    }

    pub const fn fetch_mut(&mut self, index: usize) -> &mut Fetch {
        &mut self.fetches[index & 1]
    }

    /// The one in which all can be read that is not part of the chain.
    pub const fn newest_mut(&mut self) -> &mut Fetch {
        &mut self.fetches[self.newest]
    }

    pub fn into_buffers(self) -> [Option<Buffer>; 2] {
        self.fetches.map(Fetch::into_buffer)
    }
}
