//! Commands on volumes, from the shell.
//!
//! Limits: `VOLUME_ERRANDS_MAX` at the same time, a block of memory each.

pub use crate::errand_reports::Found;

use crate::Volumes;
use crate::changes::{Change, ChangeId};
use crate::error::VolumeError;
use crate::objects::{Key, Listing, ObjectAct, Value};
use crate::pointer::BLOCK_BYTES;
use crate::request::{Asker, VolumeDone, VolumeOperation, VolumeRequest};
use crate::row::Name;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::limits::VOLUME_ERRANDS_MAX;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Reply;
use rayos_base::time::{Duration, Instant};
use rayos_block::Priority;

/// A full pool that has to take trees apart first answers sooner.
pub const LIMIT: Duration = Duration::from_secs(60);
/// So long a scrub is waited for; it goes on behind that.
const SCRUB_LIMIT: Duration = Duration::from_secs(50);
pub const BUSY: &str = "too many storage commands are running; try again";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wish {
    Change(Change),
    /// Bytes of a volume, within one block.
    Read {
        volume: Name,
        offset: u64,
        bytes: usize,
    },
    Write {
        volume: Name,
        offset: u64,
        text: Box<str>,
    },
    Put {
        volume: Name,
        key: Key,
        text: Box<str>,
    },
    Get {
        volume: Name,
        key: Key,
    },
    List {
        volume: Name,
        prefix: Key,
    },
    Remove {
        volume: Name,
        key: Key,
    },
    Scrub,
    /// A whole block, or a part of a value of at most a block: for transfers.
    WriteBlock {
        volume: Name,
        offset: u64,
        bytes: Box<[u8]>,
        is_synced: bool,
    },
    Object {
        volume: Name,
        key: Key,
        act: ObjectAct,
        bytes: Box<[u8]>,
    },
}

impl Wish {
    /// Does it need the directory of the objects, which one has at a time?
    const fn is_of_objects(&self) -> bool {
        use Wish::{Get, List, Object, Put, Remove};
        matches!(
            self,
            Put { .. } | Get { .. } | List { .. } | Remove { .. } | Object { .. }
        )
    }
}

pub struct Errands {
    places: Vec<Place>,
    high_water: usize,
    refused: u64,
    /// Which place has the directory.
    with_objects: Option<usize>,
    /// Wishes since boot.
    count: u64,
}

struct Place {
    buffer: Option<Buffer>,
    state: State,
    reply: Option<Reply<Served>>,
    wish: Option<Box<Wish>>,
    /// Its place in the line for the directory.
    number: u64,
    /// What was found, if keys were to be listed.
    listing: Listing,
}

impl Place {
    fn fill(&mut self, bytes: &[u8]) {
        if let Some(buffer) = &mut self.buffer {
            buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        }
    }
}

enum State {
    Free,
    /// It waits for the pool, or for another one to end.
    Starting,
    Changing(ChangeId),
    Reading,
    Writing,
    WithObjects,
    /// Answered by then at the latest.
    Scrubbing(Instant),
}

/// A command that has ended.
pub struct Served {
    pub(crate) wish: Box<Wish>,
    pub(crate) result: Result<Value, VolumeError>,
    pub(crate) listing: Listing,
    /// The block that was read.
    pub(crate) bytes: Box<[u8]>,
}

impl Errands {
    pub fn new() -> Self {
        let mut places = Vec::with_capacity(VOLUME_ERRANDS_MAX);
        places.resize_with(VOLUME_ERRANDS_MAX, || Place {
            buffer: None,
            state: State::Free,
            reply: None,
            wish: None,
            number: 0,
            listing: Listing::default(),
        });
        Self {
            places,
            high_water: 0,
            refused: 0,
            with_objects: None,
            count: 0,
        }
    }

    /// Does somebody wait for the directory who came before the one at this place?
    fn has_earlier(&self, index: usize) -> bool {
        let own = self.places[index].number;
        let waits = |place: &Place| {
            let wish = place.wish.as_deref();
            matches!(place.state, State::Starting) && wish.is_some_and(Wish::is_of_objects)
        };
        let mut places = self.places.iter();
        places.any(|place| place.number < own && waits(place))
    }

    pub fn needs_memory(&self) -> bool {
        self.places.iter().any(|place| place.buffer.is_none())
    }

    /// Once for each place, when the first pool is mounted.
    pub fn give_memory(&mut self, buffer: Buffer) {
        let mut places = self.places.iter_mut();
        if let Some(place) = places.find(|place| place.buffer.is_none()) {
            place.buffer = Some(buffer);
        }
    }

    fn used(&self) -> usize {
        let is_used = |place: &&Place| !matches!(place.state, State::Free);
        self.places.iter().filter(is_used).count()
    }

    pub fn usage(&self) -> Usage {
        usage!(
            VOLUME_ERRANDS_MAX, used: self.used(), high_water: self.high_water,
            refused: self.refused
        )
    }

    #[cfg(test)]
    pub fn into_buffers(self) -> impl Iterator<Item = Buffer> {
        self.places.into_iter().filter_map(|place| place.buffer)
    }
}

impl Default for Errands {
    fn default() -> Self {
        Self::new()
    }
}

impl Volumes {
    pub fn has_room_for_errand(&self) -> bool {
        self.errands.used() < VOLUME_ERRANDS_MAX
    }

    /// Takes on a wish.
    pub fn start(&mut self, reply: Reply<Served>, wish: Box<Wish>) -> Result<(), &'static str> {
        self.drop_abandoned();
        let is_free = |place: &Place| matches!(place.state, State::Free);
        let Some(index) = self.errands.places.iter().position(is_free) else {
            self.errands.refused += 1;
            return Err(BUSY);
        };
        self.errands.count += 1;
        let place = &mut self.errands.places[index];
        place.number = self.errands.count;
        place.reply = Some(reply);
        place.wish = Some(wish);
        place.state = State::Starting;
        self.errands.high_water = self.errands.high_water.max(self.errands.used());
        self.begin_errand(index);
        // Or its request would wait for whatever wakes the loop next.
        self.is_behind = true;
        Ok(())
    }

    /// Gives up what nobody waits for, as far as it is not on its way.
    fn drop_abandoned(&mut self) {
        let mut left = Vec::new();
        for place in &mut self.errands.places {
            if place.reply.take_if(|reply| reply.is_abandoned()).is_none() {
                continue;
            }
            match place.state {
                State::Starting | State::Scrubbing(_) => place.state = State::Free,
                State::Changing(change) => {
                    left.push(change);
                    place.state = State::Free;
                }
                _ => {}
            }
        }
        for change in left {
            self.forget_change(change);
        }
    }

    pub(crate) fn go_on_with_errands(&mut self) -> bool {
        self.drop_abandoned();
        let mut has_moved = false;
        // Another machine's act is its own to look for.
        if let Some(index) = self.errands.with_objects
            && let Some((running, result)) = self.next_object()
        {
            has_moved = true;
            self.errands.with_objects = None;
            let place = &mut self.errands.places[index];
            place.buffer = running.data;
            // The next act has a list of its own.
            place.listing = core::mem::take(&mut self.objects.listing);
            self.end_errand(index, result);
        }
        for index in 0..self.errands.places.len() {
            match self.errands.places[index].state {
                State::Starting => has_moved |= self.begin_errand(index),
                State::Changing(id) => {
                    if let Some(result) = self.maybe_changed(id) {
                        has_moved = true;
                        self.end_errand(index, result.map(|()| Value::default()));
                    }
                }
                State::Scrubbing(until) if self.now >= until || self.is_scrub_over() => {
                    has_moved = true;
                    let result = self.readiness().map(|()| Value::default());
                    self.end_errand(index, result);
                }
                _ => {}
            }
        }
        has_moved
    }

    /// When somebody is told that a scrub still runs.
    pub(crate) fn errand_deadline(&self) -> Option<Instant> {
        let untils = self.errands.places.iter().map(|place| match place.state {
            State::Scrubbing(until) => Some(until),
            _ => None,
        });
        untils.flatten().min()
    }

    fn end_errand(&mut self, index: usize, result: Result<Value, VolumeError>) {
        let place = &mut self.errands.places[index];
        place.state = State::Free;
        let listing = core::mem::take(&mut place.listing);
        if let (Some(reply), Some(wish)) = (place.reply.take(), place.wish.take()) {
            let bytes = match (&*wish, &place.buffer) {
                (Wish::Read { .. } | Wish::Get { .. } | Wish::Object { .. }, Some(buffer)) => {
                    buffer.bytes().into()
                }
                _ => Box::default(),
            };
            reply.send(Served {
                wish,
                result,
                listing,
                bytes,
            });
        }
    }

    /// Begins what it can; what has to wait for the pool or the directory stays.
    fn begin_errand(&mut self, index: usize) -> bool {
        if matches!(self.readiness(), Err(VolumeError::Mounting)) {
            return false;
        }
        let Some(wish) = self.errands.places[index].wish.take() else {
            return false;
        };
        let result = self.try_errand(index, &wish);
        self.errands.places[index].wish = Some(wish);
        match result {
            Ok(state) => self.errands.places[index].state = state,
            Err(VolumeError::Busy) => return false,
            Err(error) => self.end_errand(index, Err(error)),
        }
        true
    }

    fn try_errand(&mut self, index: usize, wish: &Wish) -> Result<State, VolumeError> {
        match wish {
            Wish::Change(change) => self.change(change.clone()).map(State::Changing),
            Wish::Read { volume, offset, .. } => {
                self.errand_io(index, volume, *offset, VolumeOperation::Read)
            }
            // The rest of the block stays as it is, so one after the other writes there.
            Wish::Write { volume, offset, .. } => {
                if self.is_block_written(volume, *offset) {
                    return Err(VolumeError::Busy);
                }
                self.errand_io(index, volume, *offset, VolumeOperation::Read)
            }
            Wish::Put { volume, key, text } => {
                self.errands.places[index].fill(text.as_bytes());
                let act = ObjectAct::Put {
                    offset: 0,
                    bytes: text.len(),
                    is_last: true,
                };
                self.errand_object(index, volume, key, act)
            }
            Wish::Get { volume, key } => {
                self.errand_object(index, volume, key, ObjectAct::Get { offset: 0 })
            }
            Wish::List { volume, prefix } => {
                self.errand_object(index, volume, prefix, ObjectAct::List)
            }
            Wish::Remove { volume, key } => {
                self.errand_object(index, volume, key, ObjectAct::Remove)
            }
            Wish::WriteBlock {
                volume,
                offset,
                bytes,
                is_synced,
            } => {
                self.errands.places[index].fill(bytes);
                let is_synced = *is_synced;
                self.errand_io(index, volume, *offset, VolumeOperation::Write { is_synced })
            }
            Wish::Object {
                volume,
                key,
                act,
                bytes,
            } => {
                self.errands.places[index].fill(bytes);
                self.errand_object(index, volume, key, act.clone())
            }
            Wish::Scrub => {
                // Who wants another one waits for the one that runs.
                match self.start_scrub() {
                    Ok(()) | Err(VolumeError::Scrubbing) => {}
                    Err(error) => return Err(error),
                }
                Ok(State::Scrubbing(self.now + SCRUB_LIMIT))
            }
        }
    }

    /// Is a text being written into that block?
    fn is_block_written(&self, volume: &Name, offset: u64) -> bool {
        let block = |offset: u64| offset / BLOCK_BYTES as u64;
        let is_it = |place: &Place| {
            matches!(place.state, State::Reading | State::Writing)
                && matches!(place.wish.as_deref(), Some(Wish::Write { volume: other, offset: at, .. })
                    if other == volume && block(*at) == block(offset))
        };
        self.errands.places.iter().any(is_it)
    }

    fn errand_object(
        &mut self,
        index: usize,
        volume: &Name,
        key: &Key,
        act: ObjectAct,
    ) -> Result<State, VolumeError> {
        let volume = self.volume_named(volume)?;
        if self.errands.with_objects.is_some() || self.errands.has_earlier(index) {
            return Err(VolumeError::Busy);
        }
        let data = self.errands.places[index].buffer.take();
        match self.start_object(index as u64, volume, key.clone(), act, data) {
            Ok(()) => {
                self.errands.with_objects = Some(index);
                Ok(State::WithObjects)
            }
            Err((error, data)) => {
                self.errands.places[index].buffer = data;
                Err(error)
            }
        }
    }

    fn errand_io(
        &mut self,
        index: usize,
        volume: &Name,
        offset: u64,
        operation: VolumeOperation,
    ) -> Result<State, VolumeError> {
        let volume = self.volume_named(volume)?;
        let request = VolumeRequest {
            volume,
            asker: Asker::Person,
            number: index as u64,
            operation,
            block: offset / BLOCK_BYTES as u64,
            blocks: 1,
            data: self.errands.places[index].buffer.take(),
            priority: Priority::USUAL,
        };
        match self.submit(request) {
            Ok(()) if operation == VolumeOperation::Read => Ok(State::Reading),
            Ok(()) => Ok(State::Writing),
            Err((error, request)) => {
                self.errands.places[index].buffer = request.data;
                Err(error)
            }
        }
    }

    pub(crate) fn on_errand_io(&mut self, done: VolumeDone) {
        let index = done.request.number as usize;
        let Some(place) = self.errands.places.get_mut(index) else {
            return;
        };
        place.buffer = done.request.data;
        let is_read = matches!(place.state, State::Reading);
        let Some(wish) = place.wish.take() else {
            return;
        };
        let result = match (done.result, &*wish) {
            (
                Ok(()),
                Wish::Write {
                    volume,
                    offset,
                    text,
                },
            ) if is_read => {
                let at = (*offset % BLOCK_BYTES as u64) as usize;
                if let Some(buffer) = &mut place.buffer {
                    buffer.bytes_mut()[at..at + text.len()].copy_from_slice(text.as_bytes());
                }
                let write = VolumeOperation::Write { is_synced: true };
                match self.errand_io(index, volume, *offset, write) {
                    Ok(state) => {
                        self.errands.places[index].state = state;
                        None
                    }
                    Err(error) => Some(Err(error)),
                }
            }
            (result, _) => Some(result),
        };
        self.errands.places[index].wish = Some(wish);
        if let Some(result) = result {
            self.end_errand(index, result.map(|()| Value::default()));
        }
    }
}
