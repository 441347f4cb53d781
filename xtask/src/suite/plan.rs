//! Decides which of the tests that match the filters run, and why the others are skipped.

use std::collections::{BTreeMap, BTreeSet};

use super::nextest::{INTEROP_MODULE, ListedTest, Test};
use super::prerequisite::Prerequisite;

const ONLY_LONG: &str = "only in the long run; add --long or --ignored";
const ONLY_INTEROP: &str = "only in the interop run; add --interop or --long";

/// The options that choose among regular, interop and ignored tests.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope {
    /// Tests of every kind run.
    pub is_long: bool,
    /// A filter: other tests are not even counted as skipped.
    pub is_interop_only: bool,
    /// A filter, like `is_interop_only`.
    pub ignored: IgnoredFilter,
}

/// Selects tests by whether they have `#[ignore]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IgnoredFilter {
    #[default]
    Any,
    Only,
    Without,
}

impl Scope {
    pub fn runs_ignored(self) -> bool {
        match self.ignored {
            IgnoredFilter::Any => self.is_long,
            IgnoredFilter::Only => true,
            IgnoredFilter::Without => false,
        }
    }

    /// Whether a test may take hours, and need the tools of the long run.
    pub fn is_slow(self) -> bool {
        self.is_long || self.runs_ignored()
    }

    pub fn runs_interop(self) -> bool {
        self.is_interop_only || self.is_slow()
    }

    fn matches(self, listed: &ListedTest) -> bool {
        if self.is_interop_only && !listed.test.is_interop() {
            return false;
        }
        match self.ignored {
            IgnoredFilter::Any => true,
            IgnoredFilter::Only => listed.is_ignored,
            IgnoredFilter::Without => !listed.is_ignored,
        }
    }
}

pub struct Plan {
    pub scope: Scope,
    /// The tests that run.
    pub tests: Vec<Test>,
    /// The tests that do not run, by reason.
    pub skipped: BTreeMap<&'static str, Vec<Test>>,
    /// All listed tests that have `#[ignore]`, whether they run or not.
    pub long_tests: BTreeSet<Test>,
    /// The modules whose tests do not run.
    excluded_modules: Vec<&'static str>,
}

impl Plan {
    /// Probes only the prerequisites of tests that would otherwise run.
    pub fn new(listed: Vec<ListedTest>, scope: Scope, prerequisites: &[Prerequisite]) -> Plan {
        let mut plan = Plan {
            scope,
            tests: Vec::new(),
            skipped: BTreeMap::new(),
            long_tests: BTreeSet::new(),
            excluded_modules: Vec::new(),
        };
        for listed in listed {
            if listed.is_ignored {
                plan.long_tests.insert(listed.test.clone());
            }
            if !scope.matches(&listed) {
                continue;
            }
            if listed.is_ignored && !scope.runs_ignored() {
                plan.skipped.entry(ONLY_LONG).or_default().push(listed.test);
            } else {
                plan.tests.push(listed.test);
            }
        }
        if !scope.runs_interop() {
            plan.skip_module(INTEROP_MODULE, ONLY_INTEROP);
        }
        for prerequisite in prerequisites {
            let module = prerequisite.module;
            let is_needed = plan.tests.iter().any(|test| test.is_in_module(module));
            if is_needed && !(prerequisite.is_met)() {
                plan.skip_module(module, prerequisite.reason);
            }
        }
        plan
    }

    fn skip_module(&mut self, module: &'static str, reason: &'static str) {
        self.excluded_modules.push(module);
        for test in self.tests.extract_if(.., |test| test.is_in_module(module)) {
            self.skipped.entry(reason).or_default().push(test);
        }
    }

    pub fn has_interop_tests(&self) -> bool {
        self.tests.iter().any(Test::is_interop)
    }

    pub fn skipped_count(&self) -> usize {
        self.skipped.values().map(Vec::len).sum()
    }

    /// One line for each reason, with the number of tests.
    pub fn skipped_lines(&self) -> String {
        let mut lines = String::new();
        for (reason, tests) in &self.skipped {
            lines += &format!("{:5} skipped: {reason}\n", tests.len());
        }
        lines
    }

    /// The arguments with which nextest runs exactly [`Plan::tests`], given the filterset that listed them.
    pub fn nextest_arguments(&self, listed_by: &str) -> [String; 2] {
        let mut filterset = format!("({listed_by})");
        if self.scope.is_interop_only {
            filterset += &format!(" & {}", module_filterset(INTEROP_MODULE));
        }
        for module in &self.excluded_modules {
            filterset += &format!(" & not {}", module_filterset(module));
        }
        let ignored = if self.scope.ignored == IgnoredFilter::Only {
            "only"
        } else if self.scope.runs_ignored() {
            "all"
        } else {
            "default"
        };
        [
            format!("--filterset={filterset}"),
            format!("--run-ignored={ignored}"),
        ]
    }
}

/// The arguments with which nextest runs this test alone.
pub fn nextest_arguments_for(test: &Test) -> [String; 2] {
    let Test { package, name } = test;
    [
        format!("--filterset=package(={package}) & test(={name})"),
        "--run-ignored=all".to_string(),
    ]
}

/// Selects the tests for which [`Test::is_in_module`] holds.
fn module_filterset(module: &str) -> String {
    format!("test(/(^|::){module}::/)")
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const PREREQUISITES: [Prerequisite; 3] = [
        Prerequisite {
            module: "needs_air",
            reason: "no air",
            is_met: || true,
        },
        Prerequisite {
            module: "needs_gold",
            reason: "no gold",
            is_met: || false,
        },
        Prerequisite {
            module: "needs_nothing",
            reason: "",
            is_met: || panic!("no test needs this probe"),
        },
    ];

    /// Plans tests of the package `a`. Those whose name ends in `long` are ignored.
    pub fn plan(names: &[&str], scope: Scope) -> Plan {
        let listed = names.iter().map(|name| ListedTest {
            test: Test {
                package: "a".to_string(),
                name: name.to_string(),
            },
            is_ignored: name.ends_with("long"),
        });
        Plan::new(listed.collect(), scope, &PREREQUISITES)
    }

    fn plan_each_kind(scope: Scope) -> Plan {
        plan(&["short", "long", "interop::short", "interop::long"], scope)
    }

    pub fn names(tests: &[Test]) -> Vec<&str> {
        tests.iter().map(|test| test.name.as_str()).collect()
    }

    #[test]
    fn a_plain_run_skips_ignored_and_interop_tests() {
        let plan = plan_each_kind(Scope::default());
        assert_eq!(names(&plan.tests), ["short"]);
        assert_eq!(names(&plan.skipped[ONLY_LONG]), ["long", "interop::long"]);
        assert_eq!(names(&plan.skipped[ONLY_INTEROP]), ["interop::short"]);
        assert_eq!(
            plan.nextest_arguments("a | b"),
            [
                "--filterset=(a | b) & not test(/(^|::)interop::/)",
                "--run-ignored=default"
            ]
        );
    }

    #[test]
    fn an_interop_run_does_not_count_regular_tests() {
        let plan = plan_each_kind(Scope {
            is_interop_only: true,
            ..Scope::default()
        });
        assert_eq!(names(&plan.tests), ["interop::short"]);
        assert_eq!(plan.skipped_count(), 1);
        assert_eq!(
            plan.nextest_arguments("a")[0],
            "--filterset=(a) & test(/(^|::)interop::/)"
        );
    }

    #[test]
    fn a_long_run_has_every_test_and_can_be_made_in_parts() {
        let long = Scope {
            is_long: true,
            ..Scope::default()
        };
        let whole = plan_each_kind(long);
        assert_eq!(whole.tests.len(), 4);
        assert_eq!(
            whole.nextest_arguments("a"),
            ["--filterset=(a)", "--run-ignored=all"]
        );

        let interop = plan_each_kind(Scope {
            is_interop_only: true,
            ..long
        });
        assert_eq!(names(&interop.tests), ["interop::short", "interop::long"]);

        let ignored = plan_each_kind(Scope {
            ignored: IgnoredFilter::Only,
            ..long
        });
        assert_eq!(names(&ignored.tests), ["long", "interop::long"]);
        assert_eq!(ignored.nextest_arguments("a")[1], "--run-ignored=only");
        assert_eq!(ignored.skipped_count(), 0);

        let rest = plan_each_kind(Scope {
            ignored: IgnoredFilter::Without,
            ..long
        });
        assert_eq!(names(&rest.tests), ["short", "interop::short"]);
        assert_eq!(rest.nextest_arguments("a")[1], "--run-ignored=default");
        assert_eq!(rest.skipped_count(), 0);
    }

    #[test]
    fn ignored_tests_run_without_the_long_run_even_if_they_are_interop_tests() {
        let plan = plan_each_kind(Scope {
            ignored: IgnoredFilter::Only,
            ..Scope::default()
        });
        assert_eq!(names(&plan.tests), ["long", "interop::long"]);
        assert_eq!(
            plan.nextest_arguments("a"),
            ["--filterset=(a)", "--run-ignored=only"]
        );
    }

    #[test]
    fn a_test_is_skipped_if_the_host_lacks_its_prerequisite() {
        let listed = ["needs_air::t", "m::needs_gold::t", "m::needs_gold"];
        let plan = plan(&listed, Scope::default());
        assert_eq!(names(&plan.tests), ["needs_air::t", "m::needs_gold"]);
        assert_eq!(plan.skipped_lines(), "    1 skipped: no gold\n");
        let [filterset, _] = plan.nextest_arguments("a");
        assert!(filterset.ends_with(" & not test(/(^|::)needs_gold::/)"));
    }
}
