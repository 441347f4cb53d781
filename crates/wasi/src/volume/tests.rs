//! Compares a volume with a tree in memory, across power cuts.

use super::*;
use crate::{Errno, InodeContent, WasiResult, WasiStop};
use rayos_base::prng::Prng;
use std::collections::BTreeMap;

type Disk = BTreeMap<u64, Page>;

struct Rig {
    volume: FileVolume,
    disk: Disk,
    blocks: u64,
    pool_blocks: u64,
    in_flight: Vec<BlockRequest>,
    damaged: u64,
    prng: Prng,
}

fn read(disk: &Disk, blocks: Range<u64>) -> Vec<u8> {
    Vec::from_iter(blocks.map(|block| disk.get(&block).map_or(&[0; PAGE_BYTES][..], |it| &**it)))
        .concat()
}

impl Rig {
    fn mount(disk: Disk, blocks: u64) -> Result<Self, MountError> {
        let mut mount = VolumeMount::new(1, blocks, 64 << 20)?;
        while let Some(blocks) = mount.next_read() {
            mount.on_read(&read(&disk, blocks))?;
        }
        let volume = mount.finish()?;
        let prng = Prng::new(disk.len() as u64);
        Ok(Self {
            volume,
            disk,
            blocks,
            pool_blocks: u64::MAX,
            in_flight: Vec::new(),
            damaged: u64::MAX,
            prng,
        })
    }

    fn new(blocks: u64) -> Self {
        Self::mount(Disk::new(), blocks).unwrap()
    }

    /// Mounts a copy of the disk that has a random subset of the blocks in flight.
    fn after_power_cut(&mut self) -> Self {
        let mut disk = self.disk.clone();
        let blocks = self
            .in_flight
            .iter()
            .flat_map(|it| it.blocks.clone().zip(it.pages.clone()));
        disk.extend(blocks.filter(|_| self.prng.one_in(2)));
        Self::mount(disk, self.blocks).unwrap()
    }

    /// Completes any one request. Returns whether anything has happened.
    fn step(&mut self) -> bool {
        let has_io = !self.in_flight.is_empty();
        if has_io {
            let request = self
                .in_flight
                .remove(self.prng.below(self.in_flight.len() as u64) as usize);
            let blocks = request.blocks.clone();
            self.disk.extend(
                blocks
                    .clone()
                    .zip(request.pages.iter().map(|it| Arc::new(**it))),
            );

            match request.operation {
                BlockOperation::Read if blocks.contains(&self.damaged) => {
                    self.volume.on_unreadable(blocks)
                }
                BlockOperation::Read => self.volume.on_done(request, &read(&self.disk, blocks)),
                operation => {
                    self.disk
                        .extract_if(blocks, |_, _| operation == BlockOperation::Discard)
                        .count();
                    assert!(request.pages.len() as u64 <= REQUEST_BLOCKS_MAX);
                    self.volume.on_done(request, &[]);
                }
            }
        }

        let pool_blocks = self.pool_blocks - self.disk.len() as u64;
        let budget = VolumeBudget {
            cache_bytes: 0,
            memory_bytes: 64 << 20,
            pool_blocks,
            volume_blocks: self.blocks,
        };
        let has_progress = self.volume.step(Instant::ZERO, budget).unwrap();
        self.in_flight
            .extend(core::iter::from_fn(|| self.volume.next_request()));
        has_io || has_progress || !self.in_flight.is_empty()
    }

    fn tree(&mut self) -> &mut FileTree {
        self.volume.tree.as_mut().unwrap()
    }

    fn run<T>(
        &mut self,
        mut operation: impl FnMut(&mut FileTree) -> WasiResult<T>,
    ) -> WasiResult<T> {
        loop {
            match operation(self.tree()) {
                Err(WasiStop::Blocked(_)) => assert!(self.step(), "blocked for ever"),
                result => return result,
            }
        }
    }

    fn sync(&mut self) {
        self.run(|it| it.sync(it.version())).unwrap();
    }

    fn create(&mut self, name: &str) -> WasiResult<InodeId> {
        self.run(|it| it.create(it.root(), name, InodeContent::File(Vec::new()), 1))
    }

    fn contents(&mut self, name: &str) -> Vec<u8> {
        let id = self.tree().lookup(name).unwrap();
        let mut bytes = vec![1; self.tree().node(id).unwrap().size() as usize];
        for (offset, chunk) in (0..).step_by(50_000).zip(bytes.chunks_mut(50_000)) {
            assert_eq!(self.run(|it| it.read(id, offset, chunk)), Ok(chunk.len()));
        }
        bytes
    }
}

/// The name, size, links and time of the root's entries.
fn listing(tree: &FileTree) -> Vec<(Box<str>, u64, u32, u64)> {
    let entries = tree.entries(tree.root()).unwrap().iter();
    let nodes = entries.map(|(name, id)| (name.clone(), tree.node(*id).unwrap()));
    nodes
        .map(|(name, it)| (name, it.size(), it.link_count, it.times.modified))
        .collect()
}

fn random_operation(prng: &mut Prng, now: u64) -> impl Fn(&mut FileTree) -> WasiResult + use<> {
    let [name, other] = [(); 2].map(|()| prng.below(8).to_string());
    let choice = prng.below(16);
    let offset = prng.below(300_000);
    let data = vec![now as u8 | 1; prng.below(65_536) as usize >> prng.below(6)];
    move |tree| match (choice, tree.root(), tree.lookup(&name)) {
        (_, root, Err(_)) => tree
            .create(root, &name, InodeContent::File(Vec::new()), now)
            .map(drop),
        (0, root, _) => tree.unlink(root, &name, now),
        (1, root, _) => tree.rename((root, &name), (root, &other), now),
        (2, root, Ok(id)) => tree.link(root, &other, id, now),
        (3 | 4, _, Ok(id)) => tree.set_size(id, offset, now),
        (5, _, Ok(id)) if offset < 30_000 => tree.hold(id).map_err(Into::into),
        (_, _, Ok(id)) => tree.write(id, offset, &data, now).map(drop),
    }
}

#[test]
fn a_power_cut_leaves_an_earlier_state_with_all_that_was_synced() {
    let mut prng = Prng::new(1);
    let mut rig = Rig::new(1 << 16);
    let mut model = FileTree::new(1, usize::MAX);
    let mut states = vec![listing(&model)];

    for now in 0..3000 {
        let operation = random_operation(&mut prng, now);
        assert_eq!(rig.run(&operation), operation(&mut model));
        states.push(listing(&model));
        (0..prng.below(3)).for_each(|_| _ = rig.step());

        if prng.one_in(10) {
            assert!(
                states.contains(&listing(rig.after_power_cut().tree())),
                "{now}"
            );
        }

        if prng.one_in(15) {
            rig.sync();
            states = vec![listing(&model)];
            if prng.one_in(2) {
                rig = rig.after_power_cut();
            }
        }

        if prng.one_in(10) {
            assert_eq!(listing(rig.tree()), listing(&model));
            for (name, id) in model.entries(model.root()).unwrap() {
                let expected = &model.node(*id).unwrap().content;
                assert!(
                    matches!(expected, InodeContent::File(it) if *it == rig.contents(name)),
                    "{now}"
                );
            }
        }
    }
}

#[test]
fn a_checkpoint_goes_on_after_power_cuts_while_files_change() {
    let mut prng = Prng::new(2);
    let mut rig = Rig::new(VOLUME_BYTES_MIN / PAGE * 4);
    let name = |number: u64| format!("{number:0>250}");
    let count = (0..)
        .take_while(|it| rig.create(&name(*it)).is_ok())
        .count() as u64;
    let mut interrupted = 0;
    while interrupted < 12 {
        for _ in 0..40 {
            let name = name(prng.below(count));
            if rig.run(|it| it.unlink(it.root(), &name, 2)).is_err() || prng.one_in(2) {
                let _ = rig
                    .create(&name)
                    .map(|id| rig.run(|it| it.write(id, 5000, b"x", 3)));
            }
        }
        rig.sync();
        if rig.volume.log.checkpoint.is_some() || prng.one_in(20) {
            interrupted += usize::from(rig.volume.log.checkpoint.is_some());
            let expected = (listing(rig.tree()), rig.tree().used_bytes());
            rig = rig.after_power_cut();
            assert!((listing(rig.tree()), rig.tree().used_bytes()) == expected);
        }
    }
}

#[test]
fn a_full_volume_or_pool_gives_enospc_until_a_file_is_deleted() {
    for (pool_blocks, blocks_min) in [(u64::MAX, 3584), (2000, 1400)] {
        let mut rig = Rig {
            pool_blocks,
            ..Rig::new(VOLUME_BYTES_MIN / PAGE)
        };
        for _ in 0..2 {
            let files = ["a", "b"].map(|it| rig.create(it).unwrap());
            let mut write = |at: u64| {
                rig.run(|it| it.write(files[at as usize % 2], at / 2 * PAGE, &[7; PAGE_BYTES], 1))
            };
            let count = (0..).take_while(|it| write(*it).is_ok()).count() as u64;
            assert!(count >= blocks_min, "{count}");
            assert_eq!(write(count), Err(Errno::NoSpace.into()));
            assert_eq!(write(0), Ok(PAGE_BYTES));
            for name in ["a", "b"] {
                rig.run(|it| it.unlink(it.root(), name, 1)).unwrap();
            }
        }
    }
}

#[test]
fn a_volume_grows_while_it_is_mounted_and_keeps_its_log() {
    let mut rig = Rig::new(4096);
    let id = rig.create("a").unwrap();
    let write = |rig: &mut Rig, page: u64| rig.run(|it| it.write(id, page * PAGE, b"x", 1));
    let count = (0..).take_while(|it| write(&mut rig, *it).is_ok()).count() as u64;
    rig.blocks *= 20;
    rig.step();
    // So many commits pass through both regions of the log.
    for page in count..count + 140 {
        assert_eq!(write(&mut rig, page), Ok(1));
        rig.sync();
        if page.is_multiple_of(20) {
            assert_eq!(listing(rig.after_power_cut().tree()), listing(rig.tree()));
        }
    }
}

#[test]
fn files_that_grow_together_have_few_extents() {
    let mut rig = Rig::new(1 << 20);
    let files = ["a", "b", "c"].map(|it| rig.create(it).unwrap());
    for at in 0..6000 {
        rig.run(|it| it.write(files[at as usize % 3], at / 3 * PAGE, b"x", 1))
            .unwrap();
    }
    assert!(backing_of(rig.tree()).extent_count < 60);
}

#[test]
fn a_damaged_block_fails_only_its_own_reads() {
    let mut rig = Rig::new(1 << 16);
    let id = rig.create("a").unwrap();
    rig.run(|it| it.write(id, 0, &[7; 5 * PAGE_BYTES], 1))
        .unwrap();
    rig.sync();
    let mut rig = Rig {
        damaged: rig.disk.keys().last().unwrap() - 1,
        ..rig.after_power_cut()
    };
    let results = [0, 1, 2, 3, 4].map(|page| rig.run(|it| it.read(id, page * PAGE, &mut [0])));
    assert_eq!(results, [Ok(1), Ok(1), Ok(1), Err(Errno::Io.into()), Ok(1)]);
}

#[test]
fn foreign_data_and_forged_logs_are_refused_or_harmless() {
    let foreign = Disk::from([(0, Arc::new([1; PAGE_BYTES]))]);
    assert_eq!(
        Rig::mount(foreign, 4096).err(),
        Some(MountError::UnknownFormat)
    );
    let mut prng = Prng::new(3);
    let mut rig = Rig::new(4096);
    (0..20).for_each(|now| _ = rig.run(random_operation(&mut prng, now)));
    rig.sync();
    let original = log::Frame::parse(&*rig.disk[&0]).unwrap().body;
    let mut refused = 0;
    for at in 0..3 * original.len() {
        let mut body = original.to_vec();
        body[at / 3] = [0, 1, 255][at % 3];
        let frame = log::Frame {
            sequence: 0,
            region_blocks: 256,
            body: &body,
        }
        .encode();
        match Rig::mount((0..).zip(pages_of(&frame)).collect(), 4096) {
            Ok(mut rig) => (0..10).for_each(|now| _ = rig.run(random_operation(&mut prng, now))),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > original.len());
}

#[test]
fn a_deleted_file_that_was_open_at_a_power_cut_leaves_the_pool() {
    let mut rig = Rig::new(4096);
    let id = rig.create("a").unwrap();
    rig.run(|it| it.write(id, 0, &[7; 10 * PAGE_BYTES], 1))
        .unwrap();
    rig.tree().hold(id).unwrap();
    rig.run(|it| it.unlink(it.root(), "a", 1)).unwrap();
    rig.sync();
    let mut rig = rig.after_power_cut();
    rig.create("b").unwrap();
    rig.sync();
    while rig.step() {}
    assert_eq!(Vec::from_iter(rig.disk.into_keys()), [0, 1]);
}

#[test]
fn a_scan_in_either_direction_rarely_waits() {
    let mut rig = Rig::new(4096);
    let id = rig.create("a").unwrap();
    for page in 0..1000 {
        rig.run(|it| it.write(id, page * PAGE, b"x", 1)).unwrap();
    }
    rig.sync();
    for start in [0_u64, 999] {
        let mut rig = rig.after_power_cut();
        let mut waits = 0;
        for page in (0..1000).map(|it| start.abs_diff(it)) {
            let read = |tree: &mut FileTree| tree.read(id, page * PAGE, &mut [0]);
            waits += usize::from(read(rig.tree()).is_err());
            assert_eq!(rig.run(read), Ok(1));
        }
        assert!(waits < 100, "{waits}");
    }
}

#[test]
fn a_torn_frame_is_ignored() {
    let mut rig = Rig::new(4096);
    rig.create("a").unwrap();
    rig.sync();
    let before = listing(rig.tree());
    for number in 0..40 {
        rig.create(&format!("{number:0>250}")).unwrap();
    }
    rig.sync();
    for lost in 1..=3 {
        let mut disk = rig.disk.clone();
        disk.remove(&lost).unwrap();
        assert_eq!(listing(Rig::mount(disk, 4096).unwrap().tree()), before);
    }
}

#[test]
fn a_late_read_does_not_undo_a_write() {
    let mut cache = cache::PageCache::default();
    cache.capacity = 8;
    cache.load([5].into_iter(), 0..0).unwrap_err();
    cache.modify(5)[0] = 2;
    cache.on_read(5, Some(Arc::new([1; PAGE_BYTES])));
    assert_eq!(cache.get(5).unwrap()[0], 2);
}

#[test]
fn a_page_is_not_evicted_while_it_is_being_written() {
    let mut cache = cache::PageCache::default();
    cache.modify(5);
    cache.dirty.clear();
    let in_flight = cache.get(5).cloned();
    cache.trim();
    assert!(cache.contains(5));
    drop(in_flight);
    cache.trim();
    assert!(!cache.contains(5));
}
