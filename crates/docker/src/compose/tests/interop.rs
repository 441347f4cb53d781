//! Compares the requests for a file with every key with those of Compose.

use super::comparison::compare;
use super::{EVERY_KEY, FILES};
use std::{env, fs, process};

#[test]
fn requests_equal_those_of_docker_compose() {
    let directory = env::temp_dir().join(format!("rayos-every-key-{}", process::id()));
    fs::create_dir_all(&directory).unwrap();
    for (name, text) in FILES.into_iter().chain([("compose.yaml", EVERY_KEY)]) {
        fs::write(directory.join(name), text).unwrap();
    }

    let differences = compare(&directory.canonicalize().unwrap());
    fs::remove_dir_all(directory).unwrap();
    let differences = differences.unwrap();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
