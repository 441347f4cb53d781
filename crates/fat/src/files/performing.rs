//! How commands start works and get their answers.

use super::work::Work;
use super::{FileError, Files, State, Wish, report};
use alloc::boxed::Box;
use rayos_base::file_sink::FileId;
use rayos_base::limits::FILE_WORKS_MAX;
use rayos_base::oneshot::Reply;
use rayos_base::report::Report;

impl Files {
    pub const NO_DISK: &str = "no disk is formatted for RayOS; see storage format";
    pub const BUSY: &str = "too many file commands are running; try again later";
    pub const CHANGED: &str = "the file was changed meanwhile";

    /// Can one more command start?
    pub fn has_room(&self) -> bool {
        self.works[..FILE_WORKS_MAX].iter().any(Option::is_none)
    }

    /// Starts a command. The bell rings whenever `show` has something; a file that comes from
    /// elsewhere has none.
    pub fn start(&mut self, wish: Wish, bell: Option<Reply<()>>) -> Result<FileId, &'static str> {
        self.drop_abandoned();
        if let State::Failed(_, Some(volume)) = &self.state {
            // What failed once may be well now.
            self.state = State::Mounting(*volume);
            self.has_more = true;
        }
        let failure = match &self.state {
            State::NoDisk => return Err(Self::NO_DISK),
            State::Failed(reason, _) => Some(*reason),
            State::Mounting(_) | State::Mounted(_) => None,
        };
        let generation = match &self.state {
            State::Mounted(mounted) => mounted.generation,
            _ => 0,
        };
        let mut places = self.works[..FILE_WORKS_MAX].iter_mut();
        let Some(place) = places.find(|place| place.is_none()) else {
            self.counts.works_refused += 1;
            return Err(Self::BUSY);
        };
        let Some(buffer) = self.spare.pop() else {
            self.counts.works_refused += 1;
            return Err(Self::BUSY);
        };
        self.counts.works += 1;
        let id = FileId(self.counts.works);
        let mut work = Box::new(Work::new(Some(id), wish, buffer, generation));
        work.bell = bell;
        if let Some(reason) = failure {
            work.fail(FileError::NotMounted(reason));
        }
        *place = Some(work);
        let used = self.works[..FILE_WORKS_MAX].iter().flatten().count();
        self.counts.works_high_water = self.counts.works_high_water.max(used);
        self.has_more = true;
        Ok(id)
    }

    /// Has every command ended that writes?
    pub fn is_secure(&self) -> bool {
        let mut works = self.works[..FILE_WORKS_MAX].iter().flatten();
        works.all(|work| work.is_ended() || work.wish.is_look())
    }

    /// Lets go of works whose asker has gone.
    pub(super) fn drop_abandoned(&mut self) {
        for work in self.works.iter_mut().flatten() {
            if work.bell.take_if(|bell| bell.is_abandoned()).is_some() {
                work.abandon();
                self.has_more = true;
            }
        }
        self.drop_ended();
    }

    /// Tells those who wait that there is something.
    pub(super) fn ring(&self) {
        for work in self.works.iter().flatten().filter(|work| work.has_answer()) {
            if let Some(bell) = &work.bell {
                bell.offer(());
            }
        }
    }

    pub(super) fn work(&mut self, by: FileId) -> Option<&mut Work> {
        let mut works = self.works.iter_mut().flatten();
        works
            .find(|work| work.by == Some(by))
            .map(|work| &mut **work)
    }
}

impl Files {
    /// Adds to the answer what there is by now; true once that was all.
    pub fn show(&mut self, id: FileId, out: &mut Report) -> bool {
        let mut measured = self.measured();
        let Some(work) = self.work(id) else {
            return true;
        };
        let is_shown = work.has_answer() && work.is_shown() && work.result.is_ok();
        if is_shown {
            report::show(work, out);
        }
        if !work.is_ended() {
            self.has_more |= is_shown;
            return false;
        }
        if let Some(measured) = &mut measured {
            measured.free = measured.free.or(work.counted);
        }
        report::answer(work, measured, out);
        work.abandon();
        self.drop_ended();
        true
    }

    pub fn forget(&mut self, id: FileId) {
        if let Some(work) = self.work(id) {
            work.abandon();
            self.has_more = true;
        }
        self.drop_ended();
    }
}
