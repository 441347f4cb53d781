//! Applies other people's Compose files.
//!
//! `COMPOSE_CORPUS` names a directory with `NAME/compose.yaml`. All images are one stand-in, which cannot start. So a
//! file counts as accepted once the command gets as far as the first start.

use crate::lan_node;
use rayos_base::time::Duration;
use rayos_kernel::workloads::containers::images::pull::ImageReference;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, World};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

const IMAGE: &str = "stand-in:1";

#[test]
#[ignore = "it needs other people's files"]
fn nine_in_ten_files_are_accepted() {
    let corpus = env::var_os("COMPOSE_CORPUS").expect("set COMPOSE_CORPUS");
    let directories =
        BTreeSet::from_iter(fs::read_dir(corpus).unwrap().map(|it| it.unwrap().path()));
    assert!(!directories.is_empty());
    let mut refused = Vec::new();
    for directory in &directories {
        let name = directory.file_name().unwrap().to_str().unwrap();
        match apply(directory, name) {
            Ok(answer) => {
                for note in answer.lines().filter(|it| it.starts_with("note: ")) {
                    println!("{name}: {note}");
                }
            }
            Err(why) => {
                println!("{name}: {why}");
                refused.push(name);
            }
        }
    }
    assert!(refused.len() * 10 <= directories.len(), "{refused:?}");
}

fn apply(directory: &Path, name: &str) -> Result<String, String> {
    let path = format!("{name}/compose.yaml");
    let text = add_missing_images(&fs::read_to_string(directory.join("compose.yaml")).unwrap());
    let images = text
        .lines()
        .filter_map(|it| it.trim().strip_prefix("image:"));
    for image in images.filter_map(|it| it.split_whitespace().next()) {
        let image = image.trim_matches(['"', '\'']);
        let reference = ImageReference::parse(image)
            .or_else(|| ImageReference::parse(&format!("docker.io/{image}")));
        if reference.is_none() && !image.contains(['$', '&', '*']) {
            return Err(format!("invalid image {image}"));
        }
    }

    // This node has no guest to serve /projects, and nothing on the exchange partition can be mounted. So each
    // source that the command refuses for that reason is left out of the next attempt.
    let text = replace_images(&text.replace("- .:", "- ./absent:"));
    let mut bound = Vec::new();
    loop {
        let mut world = boot();
        copy_directory(&mut world, directory, name, &bound);
        world.put_file(0, &path, text.as_bytes()).unwrap();
        let line = format!("schedule apply {path} --detach");
        let answer = world
            .try_exec(0, &line, Duration::from_secs(600))
            .ok_or("no answer")?;
        if answer.has_succeeded || answer.text.contains("cannot start") {
            return Ok(answer.text);
        }

        let source = refused_source(&answer.text).map(|it| directory.join(it));
        match source {
            Some(source) if !bound.contains(&source) => bound.push(source),
            _ => return Err(answer.text),
        }
    }
}

fn refused_source(answer: &str) -> Option<&str> {
    let (before, _) = answer.split_once(" is on the exchange partition")?;
    let (_, source) = before.rsplit_once(" ./")?;
    Some(source)
}

fn boot() -> World {
    let mut node = lan_node(&Segment::new(0), 1, DiskSettings::ssd(256), "");
    node.memory_bytes = 4 << 30;
    let mut world = World::with_formatted_disks(vec![node], Duration::from_secs(3));
    let digest = "a".repeat(64);
    let config = format!("version = 1\n[image.'{IMAGE}']\nsha256 = '{digest}'\nlinux = true\n");
    world.put_file(0, "a.toml", config.as_bytes()).unwrap();
    world.exec_ok(0, "config apply a.toml");
    world
}

fn copy_directory(world: &mut World, from: &Path, to: &str, omitted: &[PathBuf]) {
    world.exec_ok(0, &format!("mkdir {to}"));
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if omitted.contains(&entry.path()) {
            continue;
        }
        let target = format!("{to}/{}", entry.file_name().display());
        if entry.path().is_dir() {
            copy_directory(world, &entry.path(), &target, omitted);
        } else {
            world
                .put_file(0, &target, &fs::read(entry.path()).unwrap())
                .unwrap();
        }
    }
}

/// Returns the indentation of a line that has this key.
fn indent_of<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    let (indent, _) = line.split_once(key)?;
    indent.trim().is_empty().then_some(indent)
}

/// Gives an image to each service that has only `build`.
fn add_missing_images(text: &str) -> String {
    let lines = Vec::from_iter(text.lines());
    let mut result = String::new();
    for (index, line) in lines.iter().enumerate() {
        if let Some(indent) = indent_of(line, "build:") {
            let is_inside = |it: &&&str| it.starts_with(indent) || it.trim().is_empty();
            let before = lines[..index].iter().rev().take_while(is_inside);
            let after = lines[index..].iter().take_while(is_inside);
            if before
                .chain(after)
                .all(|it| indent_of(it, "image:").is_none())
            {
                result += &format!("{indent}image: {IMAGE}\n");
            }
        }
        result.extend([*line, "\n"]);
    }
    result
}

fn replace_images(text: &str) -> String {
    let lines = text.lines().map(|line| match indent_of(line, "image:") {
        Some(indent) => format!("{indent}image: {IMAGE}\n"),
        None => format!("{line}\n"),
    });
    lines.collect()
}
