//! Combines nextest's JUnit reports, and adds the skipped tests.
//!
//! nextest can report them too, but it does not know the reasons, and it includes tests that match no filter.

use super::plan::Plan;

const PROLOG: &str = r#"<?xml version="1.0" encoding="UTF-8"?>"#;

/// Returns the suites of all reports, and one more with the skipped tests. Returns `None` if a report is not JUnit XML.
pub fn combine(reports: &[&str], plan: &Plan) -> Option<String> {
    let count = plan.skipped_count();
    let mut totals = [
        ("tests", count as f64),
        ("skipped", count as f64),
        ("failures", 0.0),
        ("errors", 0.0),
        ("time", 0.0),
    ];
    let mut all_suites = String::new();
    for report in reports {
        let (_prolog, rest) = report.split_once("<testsuites")?;
        let (attributes, rest) = rest.split_once('>')?;
        let (suites, _) = rest.rsplit_once("</testsuites>")?;
        all_suites += suites.trim_start_matches('\n');
        for (name, total) in &mut totals {
            *total += attribute(attributes, name).unwrap_or_default();
        }
    }

    let attributes = totals
        .map(|(name, total)| format!(" {name}=\"{total:.0}\""))
        .concat();
    let mut xml = format!("{PROLOG}\n<testsuites{attributes}>\n{all_suites}");
    xml += &format!(
        "    <testsuite name=\"skipped\" tests=\"{count}\" skipped=\"{count}\" errors=\"0\" failures=\"0\">\n"
    );
    for (reason, tests) in &plan.skipped {
        let message = escape(reason);
        for test in tests {
            xml += &format!(
                "        <testcase name=\"{}\" classname=\"{}\"><skipped message=\"{message}\"/></testcase>\n",
                test.name, test.package
            );
        }
    }
    Some(xml + "    </testsuite>\n</testsuites>\n")
}

fn attribute(attributes: &str, name: &str) -> Option<f64> {
    let (_, rest) = attributes.split_once(&format!(" {name}=\""))?;
    let (value, _) = rest.split_once('"')?;
    value.parse().ok()
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::plan::Scope;
    use crate::suite::plan::tests::plan;

    #[test]
    fn the_report_has_the_tests_of_each_call_and_the_skipped_ones_with_their_reasons() {
        let report = r#"<?xml version="1.0"?>
<testsuites name="run" tests="1" failures="1" time="2.600">
    <testsuite name="a" tests="1"><testcase name="short"/></testsuite>
</testsuites>
"#;
        let expected = r#"<?xml version="1.0" encoding="UTF-8"?>
<testsuites tests="3" skipped="1" failures="2" errors="0" time="5">
    <testsuite name="a" tests="1"><testcase name="short"/></testsuite>
    <testsuite name="a" tests="1"><testcase name="short"/></testsuite>
    <testsuite name="skipped" tests="1" skipped="1" errors="0" failures="0">
        <testcase name="needs_gold::t" classname="a"><skipped message="no gold"/></testcase>
    </testsuite>
</testsuites>
"#;
        let plan = plan(&["short", "needs_gold::t"], Scope::default());
        assert_eq!(combine(&[report; 2], &plan).unwrap(), expected);
        assert_eq!(combine(&[""], &plan), None);
    }

    #[test]
    fn a_reason_cannot_break_the_xml() {
        assert_eq!(escape(r#"a && "<b""#), "a &amp;&amp; &quot;&lt;b&quot;");
    }
}
