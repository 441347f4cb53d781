//! The libFuzzer program: `rayos-fuzz --TARGET CORPUS_DIRECTORY|INPUT_FILE [-FLAG=VALUE...]`.
//!
//! One program serves all targets. libFuzzer ignores arguments that start with two dashes.
#![no_main]

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, io};

use rayos_fuzz::{TARGETS, Target};
use rustix::time::{ClockId, clock_gettime};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let argument = env::args().nth(1).unwrap_or_default();
    let target = TARGETS
        .iter()
        .find(|it| argument == format!("--{}", it.name));
    target.unwrap_or_else(|| panic!("unknown target \"{argument}\""))
});

/// Prints an input file as a corpus entry, or writes the seeds to a corpus directory.
fn prepare() -> io::Result<()> {
    let path = env::args_os().nth(2).unwrap_or_default();
    let path = Path::new(&path);
    if path.is_file() {
        println!("{}", TARGET.format_entry(&fs::read(path)?));
    } else if path.is_dir() {
        for (index, entry) in TARGET.corpus_entries().iter().enumerate() {
            fs::write(path.join(format!("seed-{index}")), &entry.input)?;
        }
        if TARGET.name == "node" {
            let files = rayos_sim::scenario::files(Path::new("."))?;
            let text: String = files
                .iter()
                .map(fs::read_to_string)
                .collect::<Result<_, _>>()?;
            for (index, line) in text
                .lines()
                .filter_map(|it| it.strip_prefix("> "))
                .enumerate()
            {
                fs::write(path.join(format!("scenario-{index}")), format!("\0{line}"))?;
            }
        }
    }
    Ok(())
}

/// Returns the CPU time used so far. Unlike libFuzzer's timeout, CPU time does not depend on the host's load.
fn cpu_secs() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

libfuzzer_sys::fuzz_target!(
    init: prepare().unwrap_or_else(|error| panic!("cannot prepare the corpus: {error}")),
    |input: &[u8]| {
        let start = cpu_secs();
        TARGET.run(input);
        let secs = cpu_secs() - start;
        assert!(secs < TARGET.cpu_secs_max, "the input took {secs:.1} s of processor time");
    }
);
