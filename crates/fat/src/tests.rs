//! Tests of FAT volumes that need no disk.

use crate::FatVolume;
use crate::geometry::{FatGeometry, RootDirectory};
use crate::name::{LongName, checksum, display_name, exact_short_name, short_name_candidates};
use crate::table::{FatLink, is_link_split, read_link, set_link};
use crate::{
    CommitStage, FatAbort, FatError, FatFormat, FatTimestamp, FatType, FileNameError, Sector,
    Sectors, path_components,
};
use rayos_base::prng::Prng;
use rayos_base::wall_time::WallTime;
use std::collections::BTreeMap;
use std::format;
use std::string::String;
use std::vec::Vec;

/// An in-memory volume without cache misses.
#[derive(Default)]
struct Memory {
    sectors: BTreeMap<u64, Sector>,
}

impl Sectors for Memory {
    fn timestamp(&self) -> FatTimestamp {
        FatTimestamp::EPOCH
    }

    fn read(&mut self, sector: u64) -> Result<&Sector, FatAbort> {
        Ok(self.sectors.entry(sector).or_insert([0; 512]))
    }

    fn modify(&mut self, sector: u64, _: CommitStage) -> Result<&mut Sector, FatAbort> {
        Ok(self.sectors.entry(sector).or_insert([0; 512]))
    }

    fn replace(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort> {
        self.sectors.insert(sector, [0; 512]);
        self.modify(sector, stage)
    }
}

fn geometry_of(format: &FatFormat) -> Result<FatGeometry, FatError> {
    let mut boot = [0; 512];
    format.fill_sector(0, &mut boot);
    FatGeometry::parse(&boot, format.sector_count())
}

fn name(text: &str) -> LongName {
    LongName::parse(text).expect("it is a name")
}

#[test]
fn the_size_of_a_new_volume_selects_its_fat_type() {
    let cases = [
        (128, FatType::Fat12),
        (8 << 11, FatType::Fat16),
        (4 << 11, FatType::Fat12),
        (15_999, FatType::Fat12),
        (16_000, FatType::Fat16),
        (32_767, FatType::Fat16),
        (32_768, FatType::Fat16),
        (131_072, FatType::Fat16),
        (524_288, FatType::Fat16),
        (1_048_575, FatType::Fat16),
        (1_048_576, FatType::Fat32),
        (1 << 24, FatType::Fat32),
        (u64::from(u32::MAX), FatType::Fat32),
    ];

    for (sectors, kind) in cases {
        let format = FatFormat::new(sectors, 1, 2048, 1).expect("it can be made");
        let geometry = geometry_of(&format).expect("it is one");
        assert_eq!(
            (geometry.kind, geometry.label()),
            (kind, "RAYOS"),
            "{sectors}"
        );

        let end = geometry.sector_of(geometry.clusters + 2);
        assert!(end <= sectors && sectors - end < 2 * u64::from(geometry.sectors_per_cluster));
        match geometry.root {
            RootDirectory::Cluster(cluster) => assert_eq!(cluster, 2),
            RootDirectory::Sectors { count, .. } => assert_eq!(count, 32),
        }
    }

    assert!(FatFormat::new(127, 1, 0, 1).is_none());
    assert!(FatFormat::new(1 << 32, 1, 0, 1).is_none());
}

#[test]
fn a_new_volume_with_large_sectors_has_the_type_that_its_cluster_count_implies() {
    for block_sectors in [2, 4, 8] {
        for sectors in (8192..40_000)
            .step_by(8)
            .chain((20..=1024).map(|it| it << 11))
        {
            let format = FatFormat::new(sectors, block_sectors, 2048, 1).unwrap();
            let geometry = geometry_of(&format).unwrap();
            let mut bytes = [0; 512];
            format.fill_sector(0, &mut bytes);
            assert_eq!(u64::from(crate::u16_at(&bytes, 11)), 512 * block_sectors);
            assert!(
                bytes
                    .windows(5)
                    .any(|it| it == geometry.kind.name().as_bytes()),
                "{sectors}"
            );
            format.fill_sector(
                geometry.table_first + 2 * geometry.table_sectors,
                &mut bytes,
            );
            assert!(bytes.starts_with(b"RAYOS "), "{sectors}");
        }
    }
}

#[test]
fn no_damaged_link_makes_another_files_sectors_overwritable() {
    let geometry = &geometry_of(&FatFormat::with_type(FatType::Fat16, 1, 9000, 1, 0, 1)).unwrap();
    let root = geometry.table_first + 2 * geometry.table_sectors;
    let locate = |damage: Option<(u32, FatLink)>| {
        let sectors = &mut Memory::default();
        let stage = CommitStage::Visible;
        for (sector, slot, name, first, size) in [
            (root, 0, b"BOOT    LOG\x20", 2, 1536_u32),
            (root, 1, b"EFI        \x10", 8, 0),
            (geometry.sector_of(8), 0, b"BOOT    LOG\x20", 3, 1536),
        ] {
            let entry = &mut sectors.modify(sector, stage).unwrap()[32 * slot..];
            crate::put(entry, 0, name);
            entry[26] = first;
            crate::put(entry, 28, &size.to_le_bytes());
        }

        let fat = &mut FatVolume { sectors, geometry };
        let links = (2..6).map(|it| (it, FatLink::Next(it + 2)));
        for (cluster, link) in links
            .chain((6..9).map(|it| (it, FatLink::End)))
            .chain(damage)
        {
            set_link(fat, cluster, link, stage).unwrap();
        }
        crate::overwritable_sectors(fat, "boot.log", 128)
    };

    let own = Ok([2, 4, 6].map(|it| geometry.sector_of(it)).to_vec());
    assert_eq!(locate(None), own);

    for cluster in 2..9 {
        for link in (1..10)
            .map(FatLink::Next)
            .chain([FatLink::End, FatLink::Free])
        {
            let found = locate(Some((cluster, link)));
            assert!(found.is_err() || found == own, "{cluster} {link:?}");
        }
    }
}

#[test]
fn a_corrupt_boot_sector_is_rejected_or_stays_within_the_partition() {
    let mut prng = Prng::new(3);
    let mut accepted = 0;
    for seed in 0..60_000_u64 {
        let sectors = [2000, 40_000, 1 << 20][seed as usize % 3];
        let format = FatFormat::new(sectors, 1 << (seed % 4), 0, 1).expect("it can be made");
        let mut boot = [0; 512];
        format.fill_sector(0, &mut boot);
        for _ in 0..1 + prng.below(4) {
            let at = 11 + prng.below(41) as usize;
            boot[at] = match prng.below(3) {
                0 => 0,
                1 => 1 << prng.below(8),
                _ => prng.below(256) as u8,
            };
        }
        if let Ok(geometry) = FatGeometry::parse(&boot, sectors) {
            accepted += 1;
            assert!(geometry.clusters > 0);
            assert!(geometry.sector_of(geometry.clusters + 2) <= sectors);
            let tables = geometry.table_sectors * u64::from(geometry.tables);
            assert!(geometry.table_first + tables <= geometry.data_first);
            let bits = (u64::from(geometry.clusters) + 2) * geometry.kind.entry_bits();
            assert!(bits <= geometry.table_sectors * 512 * 8);
        }
    }
    assert!(accepted > 1000, "{accepted}");
}

#[test]
fn setting_a_link_preserves_its_neighbours_and_updates_all_tables() {
    for (kind, sectors, per_cluster) in [
        (FatType::Fat12, 4000, 1),
        (FatType::Fat16, 9000, 1),
        (FatType::Fat32, 9000, 1),
    ] {
        let format = FatFormat::with_type(kind, per_cluster, sectors, 1, 0, 1);
        let geometry = geometry_of(&format).expect("it is one");
        assert_eq!(geometry.kind, kind);
        let sectors = &mut Memory::default();
        let geometry = &geometry;
        let fat = &mut FatVolume { sectors, geometry };

        let mut model = BTreeMap::new();
        let mut prng = Prng::new(5);
        for _ in 0..20_000 {
            let cluster = 2 + prng.below(u64::from(geometry.clusters)) as u32;
            let next = 2 + prng.below(u64::from(geometry.clusters)) as u32;
            let set = [FatLink::Free, FatLink::End, FatLink::Next(next)][prng.below(3) as usize];
            set_link(fat, cluster, set, CommitStage::Unreferenced).unwrap();
            model.insert(cluster, set);
        }

        for cluster in 2..geometry.clusters + 2 {
            let expected = model.get(&cluster).copied().unwrap_or(FatLink::Free);
            assert_eq!(read_link(fat, cluster), Ok(expected), "{cluster}");
        }

        for sector in 0..geometry.table_sectors {
            let at = geometry.table_first + sector;
            let copy = *fat.sectors.read(at + geometry.table_sectors).unwrap();
            assert_eq!(*fat.sectors.read(at).unwrap(), copy);
        }

        let splits = (2..geometry.clusters + 2).filter(|cluster| is_link_split(geometry, *cluster));
        assert_eq!(splits.count() > 0, kind == FatType::Fat12);

        let outside = geometry.clusters + 2;
        assert!(read_link(fat, outside).is_err());
        assert!(read_link(fat, 0).is_err());
    }
}

#[test]
fn short_names_are_those_that_other_systems_make() {
    let text = |short: &[u8; 11]| String::from_utf8(short.to_vec()).unwrap();
    for (long, short) in [
        ("README.TXT", Some("README  TXT")),
        ("A", Some("A          ")),
        ("NO~1.C", Some("NO~1    C  ")),
        ("Readme.txt", None),
        ("NINELONGX", None),
        ("A.LONG", None),
        ("TWO.DOTS.X", None),
        ("A B", None),
        (".PROFILE", None),
    ] {
        assert_eq!(
            exact_short_name(&name(long))
                .map(|short| text(&short))
                .as_deref(),
            short,
            "{long}"
        );
    }

    for (long, first) in [
        ("a long name.text", "ALONGN~1TEX"),
        ("Grüße.md", "GR__E~1 MD "),
        (".profile", "PROFIL~1   "),
        ("x+y.tar.gz", "X_YTAR~1GZ "),
        ("日本語", "___~1      "),
    ] {
        let all = short_name_candidates(&name(long));
        assert_eq!(text(&all[0]), first, "{long}");
        let different: std::collections::BTreeSet<_> = all.iter().collect();
        assert_eq!(different.len(), all.len());
    }

    // Computed by hand from the long name specification.
    assert_eq!(checksum(b"THEQUI~1FOX"), 0x07);

    assert_eq!(
        format!("{}", display_name(b"README  TXT", (true, false))),
        "readme.TXT"
    );
    assert_eq!(
        format!("{}", display_name(b"\xe5BC        ", (false, false))),
        "\u{fffd}BC"
    );
    assert_eq!(
        format!("{}", display_name(b"\xe5BC        ", (true, false))),
        "\u{fffd}bc"
    );
}

#[test]
fn a_path_is_names_with_slashes_between() {
    let names = |path| path_components(path).collect::<Vec<_>>();
    assert_eq!(names("/a//b c/./d"), ["a", "b c", "d"]);
    assert!(names("").is_empty() && names("/").is_empty());
    assert_eq!(names(&"a/".repeat(500)).len(), 500);
}

#[test]
fn only_portable_names_can_be_created_but_others_parse() {
    for (text, error) in [
        ("b*", FileNameError::Character('*')),
        (" b", FileNameError::BadStartOrEnd),
        ("b.", FileNameError::BadStartOrEnd),
        ("..", FileNameError::BadStartOrEnd),
        ("nul.txt", FileNameError::Device),
        (&"x".repeat(196), FileNameError::TooLong),
    ] {
        assert_eq!(name(text).check_creatable(), Err(error), "{text}");
    }
    assert_eq!(name(&"x".repeat(195)).check_creatable(), Ok(()));
    let too_long = LongName::parse(&"x".repeat(256));
    assert_eq!(too_long, Err(FileNameError::TooLong));
}

#[test]
fn names_hide_control_characters_and_compare_without_case() {
    let raw = |text: &str| LongName::from_units(text.encode_utf16());
    assert_eq!(format!("{}", raw("bell\u{7}")), "bell\u{fffd}");
    assert!(raw("ÄÖ").eq_ignore_case(&raw("äö")));
    assert!(!raw("ab").eq_ignore_case(&raw("abc")));
    // The displayed name can be used for a lookup.
    assert!(raw("bell\u{7}").eq_ignore_case(&name("BELL\u{fffd}")));
    // This is 2025-01-01T13:33:59Z, according to the `date` command.
    let stamp = FatTimestamp::from_wall_time(WallTime::from_secs(1_735_738_439));
    assert_eq!((stamp.date, stamp.time), (0x5a21, 0x6c3d));
    assert_eq!(format!("{stamp}"), "2025-01-01 13:33");
    let before_fat = FatTimestamp::from_wall_time(WallTime::from_secs(86_400));
    assert_eq!(before_fat, FatTimestamp::EPOCH);
}
