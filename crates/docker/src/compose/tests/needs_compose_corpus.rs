//! Compares the requests for other people's projects with those of Compose.
//!
//! `COMPOSE_CORPUS` names a directory with `NAME/compose.yaml`. The test prints the projects that both ways refuse.

use super::comparison::compare;
use std::{env, fs};

#[test]
#[ignore = "it needs docker-compose and other people's files"]
fn requests_equal_those_of_docker_compose() {
    let corpus = env::var_os("COMPOSE_CORPUS").expect("set COMPOSE_CORPUS");
    let mut compared_count = 0;
    let mut differences = Vec::new();
    for entry in fs::read_dir(corpus).unwrap() {
        let directory = entry.unwrap().path().canonicalize().unwrap();
        let name = directory.display();
        match compare(&directory) {
            Ok(found) => {
                compared_count += 1;
                differences.extend(found.iter().map(|it| format!("{name}: {it}")));
            }
            Err(why) => println!("{name}: refused both ways: {why}"),
        }
    }

    println!("compared {compared_count} projects");
    assert!(compared_count > 0);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
