//! The basic behaviour of file commands.

use super::super::FileAction::{Remove, Show};
use super::super::{FileAction, FileOwner, FileRequest};
use super::bench::{Bench, expect, noise};
use super::checker::check;
use crate::FatType;
use crate::limits::FILE_COMMANDS_MAX;
use rayos_base::file_sink::FileSink;
use std::format;
use std::string::String;
use std::vec;
use std::vec::Vec;

#[test]
fn a_written_file_can_be_shown_and_listed() {
    for kind in FatType::ALL {
        let mut bench = Bench::new(kind);
        assert_eq!(bench.ls(""), "");
        assert_eq!(
            bench.put("NOTE.TXT", "hello\n").unwrap(),
            "wrote 6 bytes to NOTE.TXT"
        );
        bench.put("a longer name.text", "two\nlines\n").unwrap();
        assert_eq!(bench.cat("note.txt"), "hello");
        assert_eq!(bench.cat("/A Longer Name.TEXT"), "two\nlines");
        assert_eq!(
            bench.ls(""),
            "NOTE.TXT 6 file 1980-01-01 00:00\na longer name.text 10 file 1980-01-01 00:00"
        );
        assert_eq!(bench.ls("note.txt"), "NOTE.TXT 6 file 1980-01-01 00:00");
        expect(
            &bench,
            &[
                ("NOTE.TXT", b"hello\n"),
                ("a longer name.text", b"two\nlines\n"),
            ],
        );
    }
}

#[test]
fn overwriting_a_file_frees_its_old_clusters() {
    for kind in FatType::ALL {
        let mut bench = Bench::new(kind);
        bench.receive("big", &noise(50_000)).unwrap();
        let free = bench.free();
        bench.put("big", "small").unwrap();
        assert!(bench.free() > free + 40);
        expect(&bench, &[("big", b"small")]);
        bench.run("big", Remove).unwrap();
        assert_eq!(
            bench.run("big", Show),
            Err("big: no such file or directory".into())
        );
        expect(&bench, &[]);
    }
}

#[test]
fn texts_are_appended_byte_for_byte() {
    for kind in FatType::ALL {
        let mut bench = Bench::new(kind);
        let mut whole = String::new();
        for count in 0..90 {
            let text = format!("line {count} {}\n", "x".repeat(count));
            bench.append("log", &text).unwrap();
            whole.push_str(&text);
        }
        assert!(whole.len() > 4000);
        expect(&bench, &[("log", whole.as_bytes())]);
    }
}

#[test]
fn a_large_file_streamed_in_chunks_is_intact() {
    for kind in FatType::ALL {
        let mut bench = Bench::new(kind);
        let large = noise(700_123);
        assert_eq!(bench.receive("large.bin", &large), Ok(700_123));
        let digest = rayos_base::digest::sha256(&[&large]);
        let sum = format!("{} 700123", rayos_base::digest::Hex(&digest));
        let output = bench.run("large.bin", FileAction::Sum).unwrap();
        assert_eq!(
            output.replace("\nsize_bytes", "").replace("sha256 ", ""),
            sum
        );
        expect(&bench, &[("large.bin", &large)]);
        assert_eq!(bench.receive("empty", &[]), Ok(0));
        expect(&bench, &[("empty", &[]), ("large.bin", &large)]);
    }
}

#[test]
fn directories_hold_more_than_fits_a_cluster() {
    for kind in FatType::ALL {
        let mut bench = Bench::new(kind);
        bench.mkdir("sub");
        bench.mkdir("sub/Deeper one");
        let mut expected = vec![
            (String::from("sub/"), vec![]),
            ("sub/Deeper one/".into(), vec![]),
        ];

        for count in 0..70 {
            let path = format!("sub/Deeper one/a name that is long {count}.txt");
            let text = format!("{count}");
            bench.put(&path, &text).unwrap();
            expected.push((path, text.into_bytes()));
        }

        expected.sort();
        let expected: Vec<_> = expected
            .iter()
            .map(|(path, bytes)| (&**path, &**bytes))
            .collect();
        expect(&bench, &expected);
        assert_eq!(bench.ls("sub/deeper one").lines().count(), 70);

        assert_eq!(
            bench.run("sub", Remove),
            Err("sub: directory not empty".into())
        );

        for count in 0..70 {
            let path = format!("sub/Deeper one/a name that is long {count}.txt");
            bench.run(&path, Remove).unwrap();
        }
        bench.run("sub/Deeper one", Remove).unwrap();
        bench.run("sub", Remove).unwrap();
        expect(&bench, &[]);
    }
}

#[test]
fn free_directory_slots_are_reused() {
    let mut bench = Bench::new(FatType::Fat12);
    for round in 0..200 {
        bench
            .put(&format!("a temporary file {round}"), "x")
            .unwrap();
        bench
            .run(&format!("A Temporary File {round}"), Remove)
            .unwrap();
    }
    bench.put("last", "x").unwrap();
    expect(&bench, &[("last", b"x")]);
}

#[test]
fn names_that_begin_alike_get_short_names_of_their_own() {
    let mut bench = Bench::new(FatType::Fat32);
    for count in 0..60 {
        bench
            .put(&format!("measurement of day {count}.csv"), "x")
            .unwrap();
    }
    let contents = check(bench.volume()).unwrap();
    assert_eq!(contents.files.len(), 60);
    assert_eq!(bench.ls("MEASUR~1.CSV").lines().count(), 1);
}

#[test]
fn a_directory_may_have_thousands_of_names_that_begin_alike() {
    const COUNT: usize = 1500;
    let mut bench = Bench::new(FatType::Fat32);
    bench.mkdir("many");
    for count in 0..COUNT {
        bench
            .put(&format!("many/measurement {count}.csv"), "")
            .unwrap();
    }
    let contents = check(bench.volume()).unwrap();
    assert_eq!(contents.files.len(), COUNT + 1);
    let last = format!("many/MEASUREMENT {}.CSV", COUNT - 1);
    assert_eq!(bench.cat(&last), "");
    let listed = bench.ls("many");
    assert!(listed.lines().count() < COUNT);
    assert!(bench.is_idle());
}

#[test]
fn a_name_may_have_letters_of_any_language() {
    let mut bench = Bench::new(FatType::Fat16);
    for name in ["Grüße an Ömer.txt", "日本語", "😀.md", "ÀÉ"] {
        bench.put(name, name).unwrap();
        assert_eq!(bench.cat(name), name);
    }
    assert!(bench.run("grüsse", Show).is_err());
    assert_eq!(bench.cat("GRÜßE AN öMER.TXT"), "Grüße an Ömer.txt");
    assert_eq!(check(bench.volume()).unwrap().files.len(), 4);
}

#[test]
fn operations_run_concurrently_up_to_the_limit() {
    let mut bench = Bench::new(FatType::Fat16);
    bench.receive("big", &noise(30_000)).unwrap();
    let mut ids = vec![];
    for number in 0..FILE_COMMANDS_MAX {
        let path = std::format!("file{number}");
        let text = path.as_str().into();
        ids.push(bench.start(&path, FileAction::Put { text }));
    }
    let request = FileRequest::new("big", Show).unwrap();
    assert_eq!(
        bench.files.start(FileOwner::KERNEL, request, None),
        Err(super::super::FileError::Busy)
    );
    for id in ids {
        bench.wait_for(id).unwrap();
    }
    let contents = check(bench.volume()).unwrap();
    assert_eq!(contents.files.len(), FILE_COMMANDS_MAX + 1);
    assert_eq!(contents.files["file2"], b"file2");
    assert!(bench.is_idle());
}

#[test]
fn a_user_reaches_only_apps_listings_and_programs() {
    let user = FileOwner {
        may_read_all: false,
        may_write_all: false,
        payer: None,
    };
    let copy = |to: &str| FileAction::Copy { to: to.into() };
    let rename = |to: &str| FileAction::Move { to: to.into() };
    let mut bench = Bench::new(FatType::Fat16);

    for (path, action, is_allowed) in [
        ("/apps/a", FileAction::Receive, true),
        ("apps/a", copy("apps/b"), true),
        ("tls", FileAction::List, true),
        ("a.wasm", FileAction::Send, true),
        ("a.wasm", FileAction::Receive, false),
        ("tls/key", FileAction::Send, false),
        ("tls/key", FileAction::Sum, false),
        ("tls/key", FileAction::Remove, false),
        ("apps2/a", Show, false),
        ("apps/../tls/key", Show, false),
        ("tls/key", copy("apps/a"), false),
        ("apps/a", copy("rayos.cfg"), false),
        ("tls", rename("apps"), false),
        ("apps", rename("tls"), false),
    ] {
        let request = FileRequest::new(path, action).unwrap();
        let started = bench.files.start(user, request.clone(), None);
        assert_eq!(started.is_ok(), is_allowed, "{request:?}");
        if let Ok(id) = started {
            bench.files.cancel(id);
        }
    }
}

#[test]
fn one_of_two_concurrent_writes_to_a_file_wins() {
    let mut bench = Bench::new(FatType::Fat12);
    let mut ids = vec![];
    for text in ["first", "second"] {
        let text = text.into();
        ids.push(bench.start("same name", FileAction::Put { text }));
    }
    for id in ids {
        bench.wait_for(id).unwrap();
    }
    bench.run_until_idle();
    let contents = check(bench.volume()).unwrap();
    assert_eq!((contents.files.len(), contents.lost), (1, 0));
    let left = &*contents.files["same name"];
    assert!([&b"first"[..], b"second"].contains(&left));
}

#[test]
fn a_cancelled_write_leaks_no_clusters() {
    let mut bench = Bench::new(FatType::Fat16);
    let free = bench.free();
    let id = bench.start("half", FileAction::Receive);
    let chunk = noise(20_000);
    for _ in 0..200 {
        bench.files.write(id, &chunk);
        bench.step();
    }
    assert!(check(bench.volume()).unwrap().lost > 100);
    bench.files.cancel(id);
    bench.run_until_idle();
    assert_eq!(bench.free(), free);
    expect(&bench, &[]);
    assert!(bench.is_idle());
}

#[test]
fn texts_are_shown_whole_and_binary_files_as_bytes() {
    let mut bench = Bench::new(FatType::Fat16);
    bench.receive("binary", &noise(5000)).unwrap();
    let shown = bench.cat("binary");
    assert!(shown.starts_with("binary file; the first 256 of 5000 bytes:"));
    let long = "twenty bytes a line\n".repeat(2000);
    bench.receive("long", long.as_bytes()).unwrap();
    assert_eq!(bench.cat("long"), long.trim_end());
    let error = bench.run("long", FileAction::Script).unwrap_err();
    assert_eq!(error, "long: script too long: 40000 bytes (at most 32768)");
    // Output stops when the report is full.
    bench.receive("longer", long.repeat(4).as_bytes()).unwrap();
    let shown = bench.cat("longer");
    assert!(shown.len() > 50_000 && long.repeat(4).starts_with(&shown));
    let mixed = [long.as_bytes(), &noise(3000)].concat();
    bench.receive("mixed", &mixed).unwrap();
    let shown = bench.cat("mixed");
    assert!(shown.ends_with("twenty bytes a line\n... the rest is binary"));
    assert!(bench.run("binary", FileAction::Script).is_err());
}

#[test]
fn a_script_may_have_a_byte_order_mark_and_crlf() {
    let mut bench = Bench::new(FatType::Fat16);
    bench
        .put("dos.txt", "\u{feff}# one\r\n\r\necho two\r\n")
        .unwrap();
    let lines = bench.run("dos.txt", FileAction::Script).unwrap();
    assert_eq!(lines, "# one\n\necho two");
}

#[test]
fn case_folding_matches_windows() {
    let mut bench = Bench::new(FatType::Fat16);
    for name in ["isi.txt", "ısı.txt", "İsi.txt", "Kelvin", "\u{212a}elvin"] {
        bench.put(name, name).unwrap();
    }
    bench.run("ısı.txt", Remove).unwrap();
    assert_eq!(bench.cat("ISI.TXT"), "isi.txt");
    assert_eq!(bench.cat("kelvin"), "Kelvin");
    bench.put("ΛΌΓΟΣ", "x").unwrap();
    assert_eq!(bench.cat("λόγος"), "x");
}
