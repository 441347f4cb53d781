//! The record of the long tests: a tracked file that says when each one last passed or failed.
//!
//! A long test is one with `#[ignore]`; `.ci/run` runs all others. Only runs with `--long` are recorded, because the others
//! use a test's short form, and usually the quick kernel.
//!
//! The file has one line for each test that has run, sorted, with the tab-separated columns of [`HEADER`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fmt, fs, io};

use anyhow::{Context, bail};

use super::nextest::Test;
use crate::public_suite::COPIES_VARIABLE;
use crate::{process, workspace};

/// The file's path in the checkout.
const FILE: &str = "tests/long-run.tsv";
const HEADER: &str = "package\ttest\tpassed\tcommit\tseconds\tfailed\tcommit\tseconds";
/// The value of each column of a run that has not happened.
const NONE: &str = "-";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// When the test ended: UTC in ISO 8601, which sorts as text.
    pub time: String,
    /// The commit, followed by a plus sign if something else than exactly that commit was tested.
    pub commit: String,
    pub duration: Duration,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub pass: Option<Run>,
    /// The last failure, unless the test has passed since.
    pub failure: Option<Run>,
}

impl Entry {
    pub fn last_time(&self) -> Option<&str> {
        let last = self.failure.as_ref().or(self.pass.as_ref())?;
        Some(&last.time)
    }

    /// How long the test is expected to take. A failure gives only a lower bound, so the longer run counts.
    pub fn duration(&self) -> Option<Duration> {
        let runs = self.pass.iter().chain(&self.failure);
        runs.map(|run| run.duration).max()
    }
}

#[derive(Debug, Default)]
pub struct Record(BTreeMap<Test, Entry>);

impl Record {
    /// Reads the record of the checkout at `root`. A missing file is an empty record.
    pub fn load(root: &Path) -> anyhow::Result<Record> {
        let text = match fs::read_to_string(root.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            result => result.with_context(|| format!("cannot read {FILE}"))?,
        };
        Record::parse(&text)
    }

    fn parse(text: &str) -> anyhow::Result<Record> {
        let mut record = Record::default();
        for (index, line) in text.lines().enumerate() {
            if line == HEADER {
                continue;
            }
            let Some((test, entry)) = parse_line(line) else {
                bail!("{FILE}:{}: invalid line {line:?}", index + 1);
            };

            // A merge of two branches may leave two lines for one test.
            let kept = record.0.entry(test).or_default();
            if entry.last_time() > kept.last_time() {
                *kept = entry;
            }
        }
        Ok(record)
    }

    pub fn entry(&self, test: &Test) -> &Entry {
        self.0.get(test).unwrap_or(&Entry {
            pass: None,
            failure: None,
        })
    }

    fn add(&mut self, test: Test, is_passed: bool, run: Run) {
        let entry = self.0.entry(test).or_default();
        if is_passed {
            entry.pass = Some(run);
            entry.failure = None;
        } else {
            entry.failure = Some(run);
        }
    }
}

impl fmt::Display for Record {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{HEADER}")?;
        for (test, entry) in &self.0 {
            let pass = format_run(entry.pass.as_ref());
            let failure = format_run(entry.failure.as_ref());
            let Test { package, name } = test;
            writeln!(formatter, "{package}\t{name}\t{pass}\t{failure}")?;
        }
        Ok(())
    }
}

fn format_run(run: Option<&Run>) -> String {
    match run {
        Some(run) => format!("{}\t{}\t{}", run.time, run.commit, run.duration.as_secs()),
        None => [NONE; 3].join("\t"),
    }
}

fn parse_line(line: &str) -> Option<(Test, Entry)> {
    let columns: Vec<&str> = line.split('\t').collect();
    let ([package, name], runs) = columns.split_first_chunk()?;
    let (pass, failure) = runs.split_at_checked(3)?;

    let test = Test {
        package: package.to_string(),
        name: name.to_string(),
    };
    let entry = Entry {
        pass: parse_run(pass).ok()?,
        failure: parse_run(failure).ok()?,
    };
    Some((test, entry))
}

fn parse_run(columns: &[&str]) -> anyhow::Result<Option<Run>> {
    match columns {
        [NONE, NONE, NONE] => Ok(None),
        [time, commit, seconds] => Ok(Some(Run {
            time: time.to_string(),
            commit: commit.to_string(),
            duration: Duration::from_secs(seconds.parse()?),
        })),
        _ => bail!("expected three columns"),
    }
}

/// The checkout that is tested.
pub struct Checkout {
    root: PathBuf,
    /// The commit at the start of the run.
    commit: String,
    /// Whether the run has tested something else than that commit.
    is_modified: bool,
}

impl Checkout {
    /// Call this before anything is built, so that a change during the build is noticed.
    pub fn current() -> Checkout {
        let mut checkout = Checkout::at(workspace::root());
        // These variables choose another kernel, other devices, one seed, or a smaller size.
        checkout.is_modified |= env::vars_os().any(|(name, _)| {
            name.as_encoded_bytes().starts_with(b"RAYOS_") && name != COPIES_VARIABLE
        });
        checkout
    }

    fn at(root: PathBuf) -> Checkout {
        let commit = git(&root, &["rev-parse", "--short=12", "HEAD"]);
        let mut checkout = Checkout {
            root,
            commit: commit.unwrap_or_else(|| "unknown".to_string()),
            is_modified: false,
        };
        checkout.is_modified = !checkout.has_files_of(&checkout.commit);
        checkout
    }

    /// Whether this run tests exactly what a run with that [`Run::commit`] has tested.
    pub fn is_unchanged_since(&self, commit: &str) -> bool {
        !self.is_modified && self.has_files_of(commit)
    }

    /// Whether the work tree equals `commit`, apart from the record. It equals no commit with a plus sign.
    fn has_files_of(&self, commit: &str) -> bool {
        let others = format!(":!{FILE}*");
        let changed = ["diff", "--quiet", commit, "--", &others];
        let untracked = ["ls-files", "--others", "--exclude-standard", "--", &others];
        let lists_nothing =
            |arguments: &[&str]| git(&self.root, arguments).is_some_and(|files| files.is_empty());
        lists_nothing(&changed) && lists_nothing(&untracked)
    }

    /// The text of [`Run::commit`] for a test that ends now.
    fn tested_commit(&mut self) -> String {
        // The mark stays if a change is undone, because programs may have been built from it.
        if !self.has_files_of(&self.commit) {
            self.is_modified = true;
        }

        let mark = if self.is_modified { "+" } else { "" };
        format!("{}{mark}", self.commit)
    }
}

fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    git.current_dir(root).args(arguments);
    let output = process::checked_output(&mut git, RESPONSE_TIMEOUT).ok()?;
    Some(output.trim().to_string())
}

/// Writes each result to the file at once, so that an interrupted run loses only the tests that are running.
pub struct Recorder {
    pub checkout: Checkout,
    pub long_tests: BTreeSet<Test>,
}

impl Recorder {
    /// Records the result, if it is that of a long test.
    pub fn add(&mut self, test: &Test, is_passed: bool, duration: Duration) -> anyhow::Result<()> {
        if !self.long_tests.contains(test) {
            return Ok(());
        }

        let mut date = Command::new("date");
        let time = process::checked_output(date.args(["-u", "+%FT%TZ"]), RESPONSE_TIMEOUT)?;
        let run = Run {
            time: time.trim().to_string(),
            commit: self.checkout.tested_commit(),
            duration,
        };
        self.update(|record| record.add(test.clone(), is_passed, run))
    }

    /// Drops the entries of all tests but `long_tests`, which must come from a listing without filters.
    pub fn drop_other_tests(&self) -> anyhow::Result<()> {
        self.update(|record| record.0.retain(|test, _| self.long_tests.contains(test)))
    }

    /// Changes the file atomically. It is read again first, because another run may have written it.
    fn update(&self, change: impl FnOnce(&mut Record)) -> anyhow::Result<()> {
        let _lock = workspace::lock("long-run")?;
        let mut record = Record::load(&self.checkout.root)?;
        change(&mut record);

        let path = self.checkout.root.join(FILE);
        let part = path.with_added_extension("part");
        fs::write(&part, record.to_string())
            .and_then(|()| fs::rename(&part, &path))
            .with_context(|| format!("cannot write {FILE}"))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::workspace::TempDir;

    const MINUTE: Duration = Duration::from_secs(60);

    pub fn test(name: &str) -> Test {
        Test {
            package: "a".to_string(),
            name: name.to_string(),
        }
    }

    /// Parses lines whose columns are separated by spaces.
    pub fn record(lines: &[&str]) -> Record {
        Record::parse(&lines.join("\n").replace(' ', "\t")).unwrap()
    }

    /// A git repository with one commit.
    pub fn repository() -> TempDir {
        let scratch = TempDir::new().unwrap();
        fs::create_dir(scratch.path().join("tests")).unwrap();
        fs::write(scratch.path().join("source"), "old").unwrap();
        git(scratch.path(), &["init"]).unwrap();
        commit_all(scratch.path());
        scratch
    }

    pub fn commit_all(root: &Path) {
        git(root, &["add", "--all"]).unwrap();
        let commit = "-c user.name=a -c user.email=a@example.org commit --no-gpg-sign --message=m";
        git(root, &commit.split(' ').collect::<Vec<_>>()).unwrap();
    }

    pub fn recorder(root: &Path, long_tests: &[&str]) -> Recorder {
        Recorder {
            checkout: Checkout::at(root.to_path_buf()),
            long_tests: long_tests.iter().copied().map(test).collect(),
        }
    }

    fn recorded_tests(root: &Path) -> Vec<Test> {
        Record::load(root).unwrap().0.into_keys().collect()
    }

    #[test]
    fn the_tracked_record_can_be_read_and_written_again() {
        let text = Record::load(&workspace::root()).unwrap().to_string();
        assert!(text.lines().count() > 1);
        assert_eq!(Record::parse(&text).unwrap().to_string(), text);
    }

    #[test]
    fn a_damaged_line_is_an_error_with_its_number() {
        for line in ["<<<<<<< HEAD", "a t - - -", "a t 2027 c soon - - -"] {
            let text = format!("{HEADER}\n{}", line.replace(' ', "\t"));
            let error = Record::parse(&text).unwrap_err().to_string();
            assert!(error.starts_with("tests/long-run.tsv:2: "), "{error}");
        }
    }

    #[test]
    fn of_two_lines_for_one_test_the_later_run_is_kept() {
        let earlier = "a t 2027-02 c2 5 - - -";
        let later = "a t 2027-01 c1 5 2027-03 c3 1";
        assert_eq!(record(&[earlier, later]).0, record(&[later]).0);
        assert_eq!(record(&[later, earlier]).0, record(&[later]).0);
    }

    #[test]
    fn a_failure_stands_beside_the_last_pass_until_the_next_pass() {
        let run = |time: &str| Run {
            time: time.to_string(),
            commit: "c2".to_string(),
            duration: MINUTE,
        };
        let mut actual = record(&["a t 2027-01 c1 500 - - -"]);

        actual.add(test("t"), false, run("2027-02"));
        assert_eq!(actual.0, record(&["a t 2027-01 c1 500 2027-02 c2 60"]).0);
        assert_eq!(
            actual.entry(&test("t")).duration(),
            Some(Duration::from_secs(500))
        );

        actual.add(test("t"), true, run("2027-03"));
        assert_eq!(actual.0, record(&["a t 2027-03 c2 60 - - -"]).0);
    }

    #[test]
    fn the_result_of_a_long_test_is_in_the_file_at_once_beside_those_of_other_runs() {
        let repository = repository();
        let root = repository.path();
        let mut first = recorder(root, &["one"]);
        let mut second = recorder(root, &["two"]);

        second.add(&test("two"), false, MINUTE).unwrap();
        first.add(&test("one"), true, MINUTE).unwrap();
        first.add(&test("short"), true, MINUTE).unwrap();
        assert_eq!(recorded_tests(root), [test("one"), test("two")]);

        second.drop_other_tests().unwrap();
        assert_eq!(recorded_tests(root), [test("two")]);
    }

    #[test]
    fn writing_and_committing_the_record_does_not_mark_the_commit() {
        let repository = repository();
        let mut recorder = recorder(repository.path(), &["t"]);
        let commit = recorder.checkout.commit.clone();

        recorder.add(&test("t"), true, MINUTE).unwrap();
        assert_eq!(recorder.checkout.tested_commit(), commit);
        commit_all(repository.path());
        assert_eq!(recorder.checkout.tested_commit(), commit);
    }

    #[test]
    fn any_other_change_before_or_during_the_run_marks_the_commit() {
        for file in ["source", "untracked"] {
            let repository = repository();
            let root = repository.path();
            let mut running = Checkout::at(root.to_path_buf());
            let marked = format!("{}+", running.commit);

            fs::write(root.join(file), "new").unwrap();
            let mut started_later = Checkout::at(root.to_path_buf());
            assert_eq!(running.tested_commit(), marked);

            git(root, &["add", "--all"]).unwrap();
            git(root, &["reset", "--hard"]).unwrap();
            assert_eq!(running.tested_commit(), marked);
            assert_eq!(started_later.tested_commit(), marked);
        }
    }
}
