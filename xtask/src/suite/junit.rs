//! Adds the skipped tests to nextest's JUnit XML.
//!
//! nextest can report them too, but it does not know the reasons, and it includes tests that match no filter.

use super::plan::Plan;

/// Returns `report` with one more suite, which has the skipped tests. Returns `None` if it is not a JUnit report.
pub fn with_skipped(report: &str, plan: &Plan) -> Option<String> {
    let (prolog, rest) = report.split_once("<testsuites")?;
    let (attributes, rest) = rest.split_once('>')?;
    let (suites, _) = rest.rsplit_once("</testsuites>")?;
    let count = plan.skipped_count();
    let attributes = add_to_attribute(attributes, "tests", count)?;
    let attributes = add_to_attribute(&attributes, "skipped", count)?;

    let mut xml = format!("{prolog}<testsuites{attributes}>{suites}");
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

/// Adds `count` to a numeric attribute. A missing attribute counts as zero.
fn add_to_attribute(attributes: &str, name: &str, count: usize) -> Option<String> {
    let start = format!(" {name}=\"");
    let Some((before, rest)) = attributes.split_once(&start) else {
        return Some(format!("{attributes}{start}{count}\""));
    };
    let (value, after) = rest.split_once('"')?;
    let sum = value.parse::<usize>().ok()? + count;
    Some(format!("{before}{start}{sum}\"{after}"))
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
    fn a_skipped_test_is_in_the_report_with_its_reason() {
        let report = r#"<?xml version="1.0"?>
<testsuites name="run" tests="1" failures="0">
    <testsuite name="a" tests="1"><testcase name="short"/></testsuite>
</testsuites>
"#;
        let expected = r#"<?xml version="1.0"?>
<testsuites name="run" tests="2" failures="0" skipped="1">
    <testsuite name="a" tests="1"><testcase name="short"/></testsuite>
    <testsuite name="skipped" tests="1" skipped="1" errors="0" failures="0">
        <testcase name="needs_gold::t" classname="a"><skipped message="no gold"/></testcase>
    </testsuite>
</testsuites>
"#;
        let plan = plan(&["short", "needs_gold::t"], Scope::default());
        assert_eq!(with_skipped(report, &plan).unwrap(), expected);
        assert_eq!(with_skipped("", &plan), None);
    }

    #[test]
    fn a_reason_cannot_break_the_xml() {
        assert_eq!(escape(r#"a && "<b""#), "a &amp;&amp; &quot;&lt;b&quot;");
    }
}
