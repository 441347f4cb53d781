//! Chooses the seeds and sizes of randomized tests; built for the host only.
//!
//! | environment | seeds |
//! |---|---|
//! | neither variable | the test's fixed range |
//! | `RAYOS_SEED=7` | seed 7 alone |
//! | `RAYOS_LONG=1` | the fixed range, then new seeds until `RAYOS_SEARCH_SECONDS` have passed |

use std::env;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

/// The suffix in the names of randomised tests. `cargo xtask test --long` divides its time among these tests.
const TEST_SUFFIX: &str = "_for_any_seed";
const SEARCH_SECONDS_DEFAULT: u64 = 60;

/// An iterator over seeds. If the test panics, it prints the command that repeats the current seed.
pub struct Seeds {
    test: String,
    fixed: Range<u64>,
    search: Option<Search>,
    current: Option<u64>,
}

struct Search {
    /// The first seed of the search. It is derived from the clock, so that every search tries different seeds.
    first: u64,
    count: u64,
    deadline: Instant,
}

/// Returns the seeds of the calling test. Call it once per test: each call gets the whole search time.
pub fn seeds(fixed: Range<u64>) -> Seeds {
    // The test harness names the thread after the test.
    let test = thread::current().name().unwrap_or_default().to_owned();
    assert!(
        test.ends_with(TEST_SUFFIX),
        "the name of {test} must end in {TEST_SUFFIX}"
    );
    let chosen = chosen_seed();
    let is_search = chosen.is_none() && short_or_long(false, true);
    let search = is_search.then(|| {
        let seconds = number("RAYOS_SEARCH_SECONDS").unwrap_or(SEARCH_SECONDS_DEFAULT);
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Search {
            first: since_epoch.as_micros() as u64,
            count: 0,
            deadline: Instant::now() + Duration::from_secs(seconds),
        }
    });
    Seeds {
        test,
        fixed: chosen.map_or(fixed, |seed| seed..seed + 1),
        search,
        current: None,
    }
}

/// Returns the value of `RAYOS_SEED`. If it is set, only one seed runs, so tests skip their coverage assertions.
pub fn chosen_seed() -> Option<u64> {
    number("RAYOS_SEED")
}

/// Returns `long` if `RAYOS_LONG` is set, and otherwise `short`.
pub fn short_or_long<T>(short: T, long: T) -> T {
    env::var_os("RAYOS_LONG").map_or(short, |_| long)
}

fn number(variable: &str) -> Option<u64> {
    let number = env::var(variable).ok()?.parse();
    Some(number.unwrap_or_else(|_| panic!("{variable} must be a number")))
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.current = self.fixed.next().or_else(|| {
            let search = self.search.as_mut()?;
            if Instant::now() >= search.deadline {
                println!("{} new seeds from {} passed", search.count, search.first);
                return None;
            }
            search.count += 1;
            Some(search.first + search.count - 1)
        });
        self.current
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        if let (true, Some(seed)) = (thread::panicking(), self.current) {
            let test = &self.test;
            let is_interop = test.contains("interop::");
            let tier = if is_interop { "--interop " } else { "" };
            eprintln!("seed {seed} failed; to repeat it:");
            eprintln!("RAYOS_SEED={seed} cargo xtask test {tier}{test}");
        }
    }
}
