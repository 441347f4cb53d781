//! Brings a program from the disk, and has another core check it.

use super::images::path_of;
use super::program::{Program, Trouble};
use crate::base::digest::{Digest, Hashed};
use crate::base::job::Order;
use crate::base::time::{Duration, Instant};
use crate::storage::Storage;
use crate::storage::files::Act;
use crate::storage::files::FileWork;
use crate::subsystem::{Answer, Around};

/// The largest program that is taken; compilers of common languages write some hundred kilobytes.
pub const PROGRAM_BYTES_MAX: usize = 8 << 20;
/// About what it takes to check a program.
pub const CHECK: Duration = Duration::from_millis(5);
/// When it is tried again while the disk, its files or all cores are busy.
const AGAIN: Duration = Duration::from_millis(10);
/// A disk that is not in use by then is missing.
const PATIENCE: Duration = Duration::from_secs(10);

pub struct Loader {
    pub digest: Digest,
    began: Instant,
    stage: Stage,
}

enum Stage {
    Waiting(Instant),
    Reading(FileWork),
    Checking(Answer<Result<Program, Trouble>>),
}

impl Loader {
    pub const fn new(digest: Digest, now: Instant) -> Self {
        Self {
            digest,
            began: now,
            stage: Stage::Waiting(now),
        }
    }

    /// The program, once it is here.
    pub fn step(&mut self, around: &mut Around) -> Option<Result<Program, Trouble>> {
        let now = around.now();
        if let Stage::Waiting(at) = self.stage {
            if now < at {
                return None;
            }
            let storage = around.get_mut::<Storage>();
            let path = path_of(&self.digest);
            let work = match storage.is_preparing() {
                true => Err("the disk is not ready".into()),
                false => FileWork::read(&mut storage.files, &path, Act::Send, PROGRAM_BYTES_MAX),
            };
            self.stage = match work {
                Ok(work) => Stage::Reading(work),
                Err(trouble) if now.since(self.began) >= PATIENCE => return Some(Err(trouble)),
                Err(_) => Stage::Waiting(now + AGAIN),
            };
        }
        if let Stage::Reading(work) = &mut self.stage {
            let bytes = match work.step(&mut around.get_mut::<Storage>().files)? {
                Ok(bytes) => bytes,
                Err(trouble) => return Some(Err(trouble)),
            };
            let digest = self.digest;
            let checked = around.start_job(Order::long(CHECK), move || {
                let file = Hashed::new(&bytes);
                match file.digest() == digest {
                    true => Program::of(file),
                    false => Err("the image is damaged on the disk; pull it again".into()),
                }
            });
            self.stage = match checked {
                Ok(answer) => Stage::Checking(answer),
                Err(_) => Stage::Waiting(now + AGAIN),
            };
        }
        if let Stage::Checking(answer) = &self.stage {
            let failed = |_| Err("the program could not be checked".into());
            return Some(answer.take()?.unwrap_or_else(failed));
        }
        None
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Waiting(at) => Some(*at),
            // The disk's answer is news by itself.
            Stage::Reading(_) => None,
            Stage::Checking(answer) => answer.has_come().then_some(Instant::ZERO),
        }
    }
}
