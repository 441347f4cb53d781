//! Tests of `cp` and `mv`.

use super::super::FileAction;
use super::bench::{Bench, expect, noise};
use super::checker::check;
use crate::FatType;
use std::format;
use std::string::String;

fn copy(bench: &mut Bench, from: &str, to: &str) -> Result<String, String> {
    bench.run(from, FileAction::Copy { to: to.into() })
}

fn rename(bench: &mut Bench, from: &str, to: &str) -> Result<String, String> {
    bench.run(from, FileAction::Move { to: to.into() })
}

#[test]
fn a_copy_has_the_same_contents_and_clusters_of_its_own() {
    for kind in FatType::ALL {
        let mut bench = Bench::new(kind);
        let large = noise(100_001);
        bench.receive("large", &large).unwrap();
        bench.put("empty", "").unwrap();
        bench.mkdir("dir");
        assert_eq!(
            copy(&mut bench, "large", "dir").unwrap(),
            "copied large to dir/large"
        );
        copy(&mut bench, "large", "/dir/a second copy").unwrap();
        copy(&mut bench, "empty", "dir/").unwrap();
        copy(&mut bench, "dir/large", "/").unwrap();
        bench.run("large", FileAction::Remove).unwrap();
        copy(&mut bench, "dir/large", "empty").unwrap();
        expect(
            &bench,
            &[
                ("dir/", b""),
                ("dir/a second copy", &large),
                ("dir/empty", b""),
                ("dir/large", &large),
                ("empty", &large),
            ],
        );
    }
}

#[test]
fn moving_a_file_or_directory_uses_no_space() {
    for kind in FatType::ALL {
        let mut bench = Bench::new(kind);
        let large = noise(60_000);
        bench.receive("large", &large).unwrap();
        for path in ["one", "one/two", "three"] {
            bench.mkdir(path);
        }
        bench.put("one/two/inner", "x").unwrap();
        let free = bench.free();

        assert_eq!(
            rename(&mut bench, "large", "a new and longer name").unwrap(),
            "moved large to a new and longer name"
        );
        rename(&mut bench, "a new and longer name", "one/two/").unwrap();
        rename(&mut bench, "one/two", "three").unwrap();
        rename(&mut bench, "three/two", "/renamed/").unwrap();
        rename(&mut bench, "one", "one and a half").unwrap();

        assert_eq!(bench.free(), free);
        expect(
            &bench,
            &[
                ("one and a half/", b""),
                ("renamed/", b""),
                ("renamed/a new and longer name", &large),
                ("renamed/inner", b"x"),
                ("three/", b""),
            ],
        );

        // A file is replaced, and its clusters are free.
        bench.put("small", "small").unwrap();
        rename(&mut bench, "small", "renamed/a new and longer name").unwrap();
        assert!(bench.free() > free);
        let contents = check(bench.volume()).unwrap();
        assert_eq!(contents.files["renamed/a new and longer name"], b"small");
        assert_eq!((contents.lost, contents.trailing), (0, 0));
    }
}

#[test]
fn an_invalid_copy_or_move_fails_and_changes_nothing() {
    let mut bench = Bench::new(FatType::Fat16);
    bench.put("file", "x").unwrap();
    bench.put("other", "y").unwrap();
    for path in ["dir", "dir/file", "dir/sub", "full", "full/dir"] {
        bench.mkdir(path);
    }
    let before = check(bench.volume()).unwrap();

    let both: [(&str, &str, &str); 9] = [
        ("nothing", "x", "nothing: no such file or directory"),
        ("file/", "x", "file/: not a directory"),
        ("file", "new/", "new/: no such file or directory"),
        ("file", "new/x", "new/x: no such file or directory"),
        ("file", "other/", "other/: not a directory"),
        ("file", "other/x", "other/x: not a directory"),
        ("file", "a:b", "a:b: ':' is not allowed in file names"),
        (
            "file",
            "FILE",
            "FILE: source and destination are the same file",
        ),
        // There is a directory of that name, and it is not replaced.
        ("file", "dir", "dir/file: already exists"),
    ];
    for (from, to, error) in both {
        assert_eq!(copy(&mut bench, from, to), Err(error.into()));
        assert_eq!(rename(&mut bench, from, to), Err(error.into()));
    }

    assert_eq!(
        copy(&mut bench, "dir", "x"),
        Err("dir: is a directory".into())
    );
    for (from, to, error) in [
        ("dir", "file", "file: already exists"),
        ("dir", "full", "full/dir: already exists"),
        ("dir", "dir", "dir/dir: cannot move a directory into itself"),
        (
            "dir",
            "dir/sub/x",
            "dir/sub/x: cannot move a directory into itself",
        ),
    ] {
        assert_eq!(rename(&mut bench, from, to), Err(error.into()));
    }

    assert_eq!(check(bench.volume()).unwrap(), before);
}

#[test]
fn a_copy_that_does_not_fit_leaks_no_clusters() {
    let mut bench = Bench::new(FatType::Fat12);
    let free = bench.free();
    let cluster = bench.files.stats().unwrap().bytes(1);
    let large = noise((free * cluster) as usize * 2 / 3);
    bench.receive("large", &large).unwrap();
    let free = bench.free();
    assert_eq!(
        copy(&mut bench, "large", "copy"),
        Err("copy: no space left; see df".into())
    );
    bench.run_until_idle();
    assert_eq!(bench.free(), free);
    rename(
        &mut bench,
        "large",
        "a name that needs an entry in another sector",
    )
    .unwrap();
    expect(
        &bench,
        &[("a name that needs an entry in another sector", &large)],
    );
}

/// Covers the longest name and deeply nested directories.
#[test]
fn files_from_other_systems_can_be_read_and_removed() {
    let mut bench = Bench::new(FatType::Fat16);
    let deep = "d/".repeat(60);
    for depth in 1..=60 {
        bench.mkdir(&deep[..2 * depth]);
    }
    let path = format!("{deep}file");
    bench.put(&path, "deep").unwrap();
    super::foreign::add_file(&mut bench, &"n".repeat(255), b"NNNNNN~1   ", b"long");
    super::foreign::add_file(&mut bench, " blank first", b"BLANKF~1   ", b"blank");
    for (name, text) in [
        (&*path, "deep"),
        (&"N".repeat(255), "long"),
        (" blank first", "blank"),
    ] {
        assert_eq!(bench.cat(name), text);
        assert!(bench.ls("").lines().count() > 1);
        bench.run(name, FileAction::Remove).unwrap();
    }
    let contents = check(bench.volume()).unwrap();
    assert_eq!((contents.files.len(), contents.lost), (60, 0));
}
