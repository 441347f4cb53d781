//! Plants defects in a copy of the tree, and checks that the simulation of everything finds each of them.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use xtask::delegate::SIM;
use xtask::process::{self, KillOnDrop};
use xtask::workspace::{self, TempDir};

use super::tree_copy::TreeCopy;

const PATCH: &str = "crates/sim/defects.patch";
const SWITCH: &str = "RAYOS_DEFECT";
const SEEDS_MAX: u64 = 20;
const APPLY_WITHIN: Duration = Duration::from_secs(60);
const BUILD_WITHIN: Duration = Duration::from_secs(60 * 60);
const TABLE_HEAD: &str = "\
| defect | seeds tried | check | simulated second | host seconds |
|---|---|---|---|---|
";

/// A finding that reveals a defect.
struct Symptom {
    actor: &'static str,
    check: &'static str,
    /// A part of the finding's text.
    evidence: &'static str,
}

const fn symptom(actor: &'static str, check: &'static str, evidence: &'static str) -> Symptom {
    Symptom {
        actor,
        check,
        evidence,
    }
}

const VOLUME_LOSS: &[Symptom] = &[
    symptom("volumes", "data", ""),
    symptom("volumes", "check", "differs"),
    symptom("services", "volume", ""),
];

const DEFECTS: [(&str, &[Symptom]); 10] = [
    ("wal", &[symptom("sim", "the cluster heals", "damaged")]),
    (
        "raft",
        &[
            symptom("store", "strictly serializable", ""),
            symptom("store", "reads see the last write", ""),
        ],
    ),
    ("store", &[symptom("store", "strictly serializable", "")]),
    ("pool", VOLUME_LOSS),
    ("volumes", VOLUME_LOSS),
    (
        "objects",
        &[symptom("objects", "reads see the last write", "")],
    ),
    (
        "config",
        &[symptom("settings", "what was accepted stays", "QueueDepth")],
    ),
    (
        "backup",
        &[
            symptom("backups", "chunks stay", ""),
            symptom("backups", "check", " is missing"),
        ],
    ),
    ("scheduler", &[symptom("services", "exclusive", "runs as")]),
    ("cron", &[symptom("jobs", "check", "but started as")]),
];

/// One defect for each rule of `sim chaos --home`: its name, the value of `--only`, and the expected finding.
const HOME_DEFECTS: [(&str, &str, &[Symptom]); 6] = [
    (
        "power-off",
        "power-off",
        &[symptom("home", "no record is lost", "")],
    ),
    (
        "fence",
        "wait,partition-long",
        &[symptom("home", "nothing has two users", "")],
    ),
    (
        "restore",
        "backup",
        &[symptom("home", "everything runs", "")],
    ),
    (
        "timeline",
        "power-off",
        &[symptom("home", "restarts have causes", "")],
    ),
    (
        "status",
        "bad-update",
        &[symptom("home", "status is true", "status is ok")],
    ),
    (
        "placement",
        "drain",
        &[symptom("home", "no bystander is killed", "")],
    ),
];

struct Search {
    defect: &'static str,
    /// The options of `sim chaos`.
    options: Vec<&'static str>,
    symptoms: &'static [Symptom],
}

fn searches_of_everything() -> Vec<Search> {
    let search = |(defect, symptoms)| Search {
        defect,
        options: Vec::new(),
        symptoms,
    };
    DEFECTS.map(search).into()
}

fn searches_of_a_home() -> Vec<Search> {
    let search = |(defect, kinds, symptoms)| Search {
        defect,
        options: vec!["--home", "--span", "120", "--only", kinds],
        symptoms,
    };
    HOME_DEFECTS.map(search).into()
}

struct Finding {
    symptom: &'static Symptom,
    simulated_secs: f64,
}

impl Symptom {
    fn find_in(&'static self, trace_line: &str) -> Option<Finding> {
        let marker = format!(" {}: FINDING {}: ", self.actor, self.check);
        let (time, text) = trace_line.split_once(marker.as_str())?;
        text.contains(self.evidence).then(|| Finding {
            symptom: self,
            simulated_secs: time.trim().parse().unwrap(),
        })
    }
}

/// Returns the path and the new content of each file that the patch changes or adds.
fn patched_files() -> Vec<(String, String)> {
    let root = workspace::root();
    let patch = fs::read_to_string(root.join(PATCH)).unwrap();
    let scratch = TempDir::new().unwrap();
    for path in patch.lines().filter_map(|it| it.strip_prefix("--- a/")) {
        let copy = scratch.path().join(path);
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(root.join(path), copy).expect(path);
    }
    let mut git = Command::new("git");
    git.current_dir(scratch.path());
    git.arg("apply").arg(root.join(PATCH));
    process::checked_output(&mut git, APPLY_WITHIN).unwrap();

    let mut files = Vec::new();
    for path in patch.lines().filter_map(|it| it.strip_prefix("+++ b/")) {
        let text = fs::read_to_string(scratch.path().join(path)).unwrap();
        files.push((path.to_string(), text));
    }
    files
}

struct PatchedSimulator {
    target_dir: PathBuf,
    /// Whether each seed has passed with these options, and without a defect.
    controls: BTreeMap<(u64, Vec<&'static str>), bool>,
}

impl PatchedSimulator {
    fn build() -> Self {
        let _lock = workspace::lock("planted").unwrap();
        let copy = TreeCopy::new("planted/tree", &patched_files());
        let target_dir = workspace::cache_root().join("planted/target");
        let mut cargo = workspace::cargo();
        cargo.current_dir(&copy.root);
        cargo.env("CARGO_TARGET_DIR", &target_dir);
        cargo.args(["build", "--offline", "--locked", "--package", SIM]);
        process::checked_output(&mut cargo, BUILD_WITHIN).unwrap();
        Self {
            target_dir,
            controls: BTreeMap::new(),
        }
    }

    fn command(&self, seed: u64, search: &Search) -> Command {
        let mut command = process::bound_command(&self.target_dir.join("debug").join(SIM));
        command.args(["chaos", "--seed"]).arg(seed.to_string());
        command.args(&search.options);
        // The traces of planted defects must not replace those of real ones.
        command.env("CARGO_TARGET_DIR", &self.target_dir);
        command.env_remove(SWITCH);
        command
    }

    fn passes_without_defect(&mut self, seed: u64, search: &Search) -> bool {
        let mut command = self.command(seed, search);
        let run = || command.status().unwrap().success();
        let key = (seed, search.options.clone());
        *self.controls.entry(key).or_insert_with(run)
    }

    /// Runs a seed with a defect, and ends it at the first symptom.
    fn run(&self, seed: u64, search: &Search) -> Option<Finding> {
        let defect = search.defect;
        let mut command = self.command(seed, search);
        command.arg("--trace").env(SWITCH, defect);
        let mut child = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
        for line in BufReader::new(child.0.stdout.as_mut().unwrap()).lines() {
            let line = line.unwrap();
            if !line.contains(": FINDING ") {
                continue;
            }
            println!("{defect}, seed {seed}: {line:.300}");
            if let Some(finding) = search.symptoms.iter().find_map(|it| it.find_in(&line)) {
                return Some(finding);
            }
        }
        println!("{defect}, seed {seed}: not found");
        None
    }

    /// Returns the defect's row of the table, if a seed finds it.
    fn search(&mut self, search: &Search) -> Option<String> {
        let defect = search.defect;
        let mut host_secs = 0.0_f64;
        for seed in 1..=SEEDS_MAX {
            let start = Instant::now();
            let found = self.run(seed, search);
            host_secs += start.elapsed().as_secs_f64();
            if let Some(finding) = found
                && self.passes_without_defect(seed, search)
            {
                let Symptom { actor, check, .. } = finding.symptom;
                let at = finding.simulated_secs;
                return Some(format!(
                    "| `{defect}` | {seed} | {actor}: {check} | {at:.0} | {host_secs:.0} |\n"
                ));
            }
        }
        None
    }
}

#[test]
fn the_patch_applies_and_has_each_defect() {
    let files = patched_files();
    let searches = searches_of_everything().into_iter();
    for Search { defect, .. } in searches.chain(searches_of_a_home()) {
        let switch = format!("is_planted.rs\")(\"{defect}\")");
        let is_planted = files.iter().any(|(_, text)| text.contains(&switch));
        assert!(is_planted, "{PATCH} lacks the defect {defect}");
    }
}

#[test]
#[ignore = "builds the simulator again, and runs dozens of seeds"]
fn the_simulation_finds_each_planted_defect() {
    assert_each_is_found(searches_of_everything(), "planted-defects.md");
}

#[test]
#[ignore = "builds the simulator again, and runs dozens of seeds"]
fn a_planted_violation_of_each_rule_of_a_home_is_found() {
    assert_each_is_found(searches_of_a_home(), "planted-home-defects.md");
}

fn assert_each_is_found(mut searches: Vec<Search>, table_name: &str) {
    if let Ok(chosen) = env::var(SWITCH) {
        searches.retain(|it| it.defect == chosen);
    }
    assert!(!searches.is_empty(), "{SWITCH} names no defect");

    let mut simulator = PatchedSimulator::build();
    let mut table = String::from(TABLE_HEAD);
    let mut missed = Vec::new();
    for search in searches {
        match simulator.search(&search) {
            Some(row) => table.push_str(&row),
            None => missed.push(search.defect),
        }
        // A search that is interrupted still leaves its figures.
        fs::write(workspace::target_dir().join(table_name), &table).unwrap();
    }
    println!("{table}");
    assert!(
        missed.is_empty(),
        "{SEEDS_MAX} seeds did not find {missed:?}"
    );
}
