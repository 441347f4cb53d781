//! Copies the plan's images to every node, so that any of them can take over.
//!
//! Limits: a node fetches one image at a time, and has one in memory for others.
//! Invariant: an image is stored only if it has the digest that the plan names.

use super::records::{decode, encode};
use super::state::{NodeNumber, State};
use crate::cluster::Cluster;
use crate::storage::Storage;
use crate::subsystem::Around;
use crate::workloads::containers::{Containers, IMAGE_FOLDER, image_path};
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::heap::TryGrow;
use rayos_base::job::Order;
use rayos_base::log::Level;
use rayos_base::oneshot::Answer;
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{Act, FileWork};
use rayos_peer::Channel;
use serde::{Deserialize, Serialize};

/// Small enough not to hold up the leader's heartbeats behind it.
const PART_BYTES: usize = 16 << 10;
const ASK_AGAIN: Duration = Duration::from_millis(250);
/// Questions in a row without an answer.
const TRIES_MAX: usize = 40;
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// An image that nobody has asked for in this time leaves the memory.
const OFFER_FOR: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
pub enum Message {
    Ask {
        digest: Digest,
        offset: usize,
    },
    /// The bytes follow.
    Part {
        digest: Digest,
        offset: usize,
        size: usize,
    },
}

#[derive(Default)]
pub struct Images {
    fetch: Option<(Digest, Fetch)>,
    offer: Option<(Digest, Offer)>,
    removal: Option<FileWork>,
    /// The image that could not be fetched, why, and when.
    pub failure: Option<(Digest, String, Instant)>,
}

enum Fetch {
    Asking {
        bytes: Vec<u8>,
        size: Option<usize>,
        from: Option<NodeNumber>,
        tries: usize,
        again: Instant,
    },
    Checking(Answer<Option<Vec<u8>>>),
    MakingFolder(FileWork, Vec<u8>),
    Writing(FileWork, u64),
}

enum Offer {
    Reading(FileWork),
    Until(Instant, Vec<u8>),
}

/// How reports name an image.
pub fn short(digest: &Digest) -> u64 {
    digest.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

pub fn holders<'a>(
    state: &'a State,
    digest: &Digest,
) -> impl Iterator<Item = NodeNumber> + Clone + use<'a> {
    let image = short(digest);
    let reports = state
        .reports
        .iter()
        .filter(move |(node, it)| it.images.contains(&image) && !state.gone.contains(node));
    reports.map(|(node, _)| *node)
}

impl Images {
    /// Keeps the images that are needed, fetches a missing one, and removes one that is not needed. Gives those here.
    pub fn follow(
        &mut self,
        state: &State,
        is_current: bool,
        around: &mut Around,
    ) -> BTreeSet<u64> {
        let now = around.now();
        let wished = state.wishes.services.values().map(|it| &it.template);
        let planned = state.plan.rollouts.values().flat_map(|it| it.templates());
        let needed: BTreeSet<_> = wished
            .chain(planned)
            .filter(|it| !it.needs.is_machine())
            .map(|it| it.digest)
            .collect();
        let containers = around.get_mut::<Containers>();
        let (here, missing): (Vec<Digest>, Vec<Digest>) =
            needed.iter().partition(|it| containers.maybe_pin(it));
        self.failure
            .take_if(|(digest, ..)| !missing.contains(digest));
        if is_current && self.fetch.is_none() && self.removal.is_none() {
            let unused = containers.unpin_other(&needed);
            let files = &mut around.get_mut::<Storage>().files;
            self.removal = unused.and_then(|it| {
                FileWork::write(files, &image_path(&it), Act::Remove, Vec::new()).ok()
            });
            if self
                .failure
                .as_ref()
                .is_none_or(|(.., at)| now >= *at + RETRY_AFTER)
            {
                // Those behind a failed one get their turn before it does again.
                let failed = self.failure.as_ref().map(|(digest, ..)| digest);
                let offered = missing
                    .iter()
                    .filter(|it| holders(state, it).next().is_some());
                let asking = Fetch::Asking {
                    bytes: Vec::new(),
                    size: None,
                    from: None,
                    tries: 0,
                    again: now,
                };
                self.fetch = offered
                    .min_by_key(|it| Some(*it) <= failed)
                    .map(|digest| (*digest, asking));
            }
        }
        here.iter().map(short).collect()
    }

    pub fn is_idle(&self) -> bool {
        self.fetch.is_none() && self.offer.is_none() && self.removal.is_none()
    }

    pub fn step(&mut self, state: &State, around: &mut Around) {
        let now = around.now();
        around.with(|cluster: &mut Cluster, around| {
            while let Some((from, message)) = cluster.take(Channel::Images) {
                if let Some(answer) = self.on_message(message, around) {
                    // The other node asks again.
                    let _ = cluster.send(from, Channel::Images, &answer);
                }
            }
        });
        let files = &mut around.get_mut::<Storage>().files;
        self.removal.take_if(|work| work.step(files).is_some());
        self.offer = self.offer.take().and_then(|(digest, offer)| match offer {
            Offer::Reading(mut work) => match work.step(files) {
                None => Some((digest, Offer::Reading(work))),
                Some(bytes) => Some((digest, Offer::Until(now + OFFER_FOR, bytes.ok()?))),
            },
            Offer::Until(end, _) => (now < end).then_some((digest, offer)),
        });
        let Some((digest, fetch)) = &mut self.fetch else {
            return;
        };
        let digest = *digest;
        match fetch.step(digest, state, around) {
            Ok(false) => return,
            Ok(true) => {}
            Err(why) => {
                around.note(
                    Level::Warn,
                    "schedule",
                    format_args!("cannot fetch image {}: {why}", Hex(&digest[..6])),
                );
                self.failure = Some((digest, why, now));
            }
        }
        self.fetch = None;
    }

    fn on_message(&mut self, message: &[u8], around: &mut Around) -> Option<Vec<u8>> {
        let now = around.now();
        match (decode(message)?, &mut self.offer, &mut self.fetch) {
            ((Message::Ask { digest, .. }, _), None, _) => {
                let most = Containers::file_bytes_max(around);
                let work = FileWork::read(
                    &mut around.get_mut::<Storage>().files,
                    &image_path(&digest),
                    Act::Send,
                    most,
                );
                self.offer = Some((digest, Offer::Reading(work.ok()?)));
            }
            (
                (Message::Ask { digest, offset }, _),
                Some((offered, Offer::Until(end, bytes))),
                _,
            ) if digest == *offered => {
                *end = now + OFFER_FOR;
                let mut answer = encode(&Message::Part {
                    digest,
                    offset,
                    size: bytes.len(),
                });
                answer.extend(bytes.get(offset..)?.chunks(PART_BYTES).next()?);
                return Some(answer);
            }
            (
                (
                    Message::Part {
                        digest,
                        offset,
                        size: told,
                    },
                    part,
                ),
                _,
                Some((
                    wanted,
                    Fetch::Asking {
                        bytes,
                        size,
                        tries,
                        again,
                        ..
                    },
                )),
            ) if (digest, offset) == (*wanted, bytes.len()) => {
                bytes.extend_from_slice(part);
                (*size, *tries, *again) = (Some(told), 0, now);
            }
            _ => {}
        }
        None
    }
}

impl Fetch {
    /// Says whether the image is stored.
    fn step(&mut self, digest: Digest, state: &State, around: &mut Around) -> Result<bool, String> {
        let now = around.now();
        let files = &mut around.get_mut::<Storage>().files;
        match self {
            Self::Asking { again, .. } if now < *again => {}
            Self::Asking {
                bytes,
                size: Some(size),
                ..
            } if bytes.len() >= *size => {
                let bytes = core::mem::take(bytes);
                let check = move || (sha256(&[&bytes]) == digest).then_some(bytes);
                let checked = around.start_job(Order::usual(Duration::from_millis(5)), check);
                *self = Self::Checking(checked.map_err(|_| "all cores are busy")?);
            }
            Self::Asking {
                bytes,
                size,
                from,
                tries,
                again,
            } => {
                let size = size.unwrap_or(0);
                if size > Containers::file_bytes_max(around)
                    || bytes.try_grow_exact(size - bytes.len()).is_err()
                {
                    return Err("it is too large for this node's memory".into());
                }
                // A node needs a moment to read the file, so it is asked several times before the next one is.
                if from.is_none() || *tries % 4 == 3 {
                    *from = holders(state, &digest).min_by_key(|node| Some(*node) <= *from);
                }
                let node = from
                    .filter(|_| *tries < TRIES_MAX)
                    .ok_or("no node sends it")?;
                let question = encode(&Message::Ask {
                    digest,
                    offset: bytes.len(),
                });
                // It is sent again in any case.
                let _ = around
                    .get_mut::<Cluster>()
                    .send(node, Channel::Images, &question);
                (*tries, *again) = (*tries + 1, now + ASK_AGAIN);
            }
            Self::Checking(answer) => {
                let Some(checked) = answer.take() else {
                    return Ok(false);
                };
                let bytes = checked
                    .ok()
                    .flatten()
                    .ok_or("it does not match its digest")?;
                *self = Self::MakingFolder(
                    FileWork::write(files, IMAGE_FOLDER, Act::MakeDirectory, Vec::new())?,
                    bytes,
                );
            }
            // It is no error that the folder exists.
            Self::MakingFolder(work, bytes) => {
                if work.step(files).is_some() {
                    let (size, bytes) = (bytes.len() as u64, core::mem::take(bytes));
                    *self = Self::Writing(
                        FileWork::write(files, &image_path(&digest), Act::Receive, bytes)?,
                        size,
                    );
                }
            }
            Self::Writing(work, size) => {
                if work.step(files).transpose()?.is_some() {
                    around
                        .get_mut::<Containers>()
                        .pin(digest, *size)
                        .map_err(ToString::to_string)?;
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
