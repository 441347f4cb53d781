//! Which entries were executed, so that none is executed twice.
//!
//! It is a part of the replicated data: all nodes know the same.

use super::DATABASE_ORIGINS_MAX;
use super::message::Label;
use alloc::collections::BTreeSet;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::fixed::Vec;
use rayos_raft::Member;

#[derive(Default)]
pub struct Origins {
    /// The one with the newest entry is the last.
    known: Vec<Origin, DATABASE_ORIGINS_MAX>,
}

struct Origin {
    name: Member,
    floor: u64,
    /// Those that were executed, from `floor` on.
    done: BTreeSet<u64>,
}

impl Origins {
    /// Is it to be executed? From now on it was.
    pub fn enter(&mut self, label: &Label) -> bool {
        let place = self.known.iter().position(|it| it.name == label.origin);
        let mut origin = match place {
            Some(place) => self.known.remove(place),
            None => None,
        }
        .unwrap_or(Origin {
            name: label.origin,
            floor: 0,
            done: BTreeSet::new(),
        });
        if label.floor > origin.floor {
            origin.floor = label.floor;
            origin.done = origin.done.split_off(&label.floor);
        }
        let is_new = label.number >= origin.floor && origin.done.insert(label.number);
        if self.known.is_full() {
            self.known.remove(0);
        }
        // There is room now.
        let _ = self.known.push(origin);
        is_new
    }

    pub fn emit(&self, bytes: &mut alloc::vec::Vec<u8>) {
        let mut out = Writer::new(bytes, 1);
        out.u32(self.known.len() as u32);
        for origin in &self.known {
            out.put(origin.name).u64(origin.floor);
            out.u32(origin.done.len() as u32);
            origin.done.iter().for_each(|number| {
                out.u64(*number);
            });
        }
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut reader = Reader::new(bytes, 1)?;
        let mut known = Vec::new();
        for _ in 0..reader.u32()? {
            let (name, floor) = (reader.get()?, reader.u64()?);
            let mut done = BTreeSet::new();
            for _ in 0..reader.u32()? {
                done.insert(reader.u64()?);
            }
            let origin = Origin { name, floor, done };
            known.push(origin).map_err(|_| Unreadable::Malformed)?;
        }
        reader.end()?;
        Ok(Self { known })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_raft::NodeId;

    fn label(identity: u64, number: u64, floor: u64) -> Label {
        let node = NodeId(1);
        Label {
            origin: Member { node, identity },
            number,
            floor,
        }
    }

    #[test]
    fn what_comes_twice_is_executed_once_also_behind_a_snapshot() {
        let mut origins = Origins::default();
        assert!(origins.enter(&label(1, 5, 5)));
        assert!(origins.enter(&label(1, 7, 5)));
        assert!(!origins.enter(&label(1, 5, 5)));
        let mut bytes = alloc::vec::Vec::new();
        origins.emit(&mut bytes);
        let mut origins = Origins::parse(&bytes).unwrap();
        assert!(!origins.enter(&label(1, 7, 5)));
        assert!(origins.enter(&label(1, 6, 6)));
        // It was given up by who had sent it.
        assert!(!origins.enter(&label(1, 4, 4)));
    }

    #[test]
    fn the_boot_that_was_silent_longest_makes_room() {
        let mut origins = Origins::default();
        for boot in 0..=DATABASE_ORIGINS_MAX as u64 {
            assert!(origins.enter(&label(boot, 1, 1)));
            assert!(!origins.enter(&label(boot.min(1), 1, 1)) || boot == 0);
        }
        assert_eq!(origins.known.len(), DATABASE_ORIGINS_MAX);
        assert!(!origins.enter(&label(1, 1, 1)));
    }
}
