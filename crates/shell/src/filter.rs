//! Filters that follow a `|`: `where`, `sort`, `limit` and others.

use crate::parse::{ParseError, ParsedLine, TokenBuffer, excerpt};
use crate::render::{HumanValue, name_of_key};
use alloc::boxed::Box;
use alloc::{format, string::String, vec::Vec};
use core::cmp::Ordering;
use rayos_base::closest::closest_match;
use rayos_base::fixed::Text;
use rayos_base::limits::LINE_MAX;
use rayos_base::quantity::Quantity;
use rayos_base::report::{BlockKind, BlockView, Report, Value};
use rayos_base::unit::Unit;

/// The names of all filters, for completion, help and corrections.
pub(crate) const FILTER_NAMES: [&str; 6] = ["where", "sort", "limit", "match", "json", "text"];

/// One usage line per filter, for `help` and error messages.
pub const FILTER_USAGE: [(&str, &str); 6] = [
    ("where", "where COLUMN=VALUE (or != < > <= >=)"),
    ("sort", "sort COLUMN [desc]"),
    ("limit", "limit N"),
    ("match", "match TEXT"),
    ("json", "json"),
    ("text", "text"),
];

/// An operation on the rows of a report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Filter<'a> {
    Where {
        column: &'a str,
        relation: ComparisonOperator,
        value: &'a str,
    },
    Sort {
        column: &'a str,
        is_descending: bool,
    },
    Limit(usize),
    Match(&'a str),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ComparisonOperator {
    Equal,
    NotEqual,
    Less,
    Greater,
    LessOrEqual,
    GreaterOrEqual,
}

impl ComparisonOperator {
    /// The operators by symbol. Two-character ones come first, so that `<=` is not parsed as `<`.
    const OPERATORS: [(&'static str, Self); 6] = [
        ("!=", Self::NotEqual),
        ("<=", Self::LessOrEqual),
        (">=", Self::GreaterOrEqual),
        ("=", Self::Equal),
        ("<", Self::Less),
        (">", Self::Greater),
    ];

    /// Whether the ordering satisfies this relation.
    pub(crate) fn matches(self, cell_to_value: Ordering) -> bool {
        match self {
            Self::Equal => cell_to_value.is_eq(),
            Self::NotEqual => cell_to_value.is_ne(),
            Self::Less => cell_to_value.is_lt(),
            Self::Greater => cell_to_value.is_gt(),
            Self::LessOrEqual => cell_to_value.is_le(),
            Self::GreaterOrEqual => cell_to_value.is_ge(),
        }
    }
}

/// An explicit output format, overriding the session's default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutputFormat {
    Json,
    Text,
}

/// A pipeline stage: a row filter or an output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PipelineStage<'a> {
    Filter(Filter<'a>),
    Format(OutputFormat),
}

impl<'a> Filter<'a> {
    /// Parses one pipeline stage. `words` starts with the filter's name; `arguments` is the rest as one string.
    pub fn parse(words: &[&'a str], arguments: &'a str) -> Result<PipelineStage<'a>, ParseError> {
        let Some((name, operands)) = words.split_first() else {
            return Err(ParseError::unknown_filter(""));
        };
        let usage = |name| Err(ParseError::FilterUsage { usage: usage(name) });
        let filter = match (*name, operands) {
            ("where", [_, ..]) => match split_relation(arguments) {
                Some((column, relation, value)) => Self::Where {
                    column,
                    relation,
                    value,
                },
                None => return usage("where"),
            },
            ("sort", [column]) => Self::Sort {
                column,
                is_descending: false,
            },
            ("sort", [column, "desc"]) => Self::Sort {
                column,
                is_descending: true,
            },
            ("limit", [count]) => match count.parse() {
                Ok(count) => Self::Limit(count),
                Err(_) => {
                    return Err(ParseError::LimitNotANumber {
                        given: excerpt(count),
                    });
                }
            },
            ("match", [_, ..]) => Self::Match(arguments),
            ("json", []) => return Ok(PipelineStage::Format(OutputFormat::Json)),
            ("text", []) => return Ok(PipelineStage::Format(OutputFormat::Text)),
            (name, _) if FILTER_NAMES.contains(&name) => return usage(name),
            _ => return Err(ParseError::unknown_filter(name)),
        };
        Ok(PipelineStage::Filter(filter))
    }
}

fn usage(name: &str) -> &'static str {
    FILTER_USAGE
        .iter()
        .find(|(other, _)| *other == name)
        .map_or("", |(_, usage)| usage)
}

/// Splits `text` into a column name, the first comparison operator and a value. Only the value may be empty.
fn split_relation(text: &str) -> Option<(&str, ComparisonOperator, &str)> {
    let at = text.find(['=', '!', '<', '>'])?;
    let (column, rest) = text.split_at(at);
    let (operator, relation) = ComparisonOperator::OPERATORS
        .iter()
        .find(|(operator, _)| rest.starts_with(operator))?;
    let column = column.trim();
    let value = rest[operator.len()..].trim();
    (!column.is_empty()).then_some((column, *relation, value))
}

/// A buffer in which a non-text value is formatted for the `match` filter.
type Formatted = Text<64>;

/// Applies the filters in order. If a filter is invalid, the report is marked as failed.
pub fn apply(filters: &[Filter<'_>], report: &mut Report) {
    for &filter in filters {
        if let Err(reason) = check(filter, report) {
            return report.fail(format_args!("{reason}"));
        }
        filter_rows(filter, report);
        report.retain_blocks(|block| match filter {
            Filter::Where { column, .. } => column_index(block, column).is_some(),
            Filter::Match(_) => block.row_count() > 0,
            Filter::Sort { .. } | Filter::Limit(_) => true,
        });
    }
}

/// Creates a report that filters rows as they are added, so that filters also work on output that is too large for a
/// report.
pub fn prefiltered_report() -> Box<Report> {
    let mut report = Box::new(Report::new());
    report.set_filter(prefilter);
    report
}

/// Frees space in an unfinished report by dropping rows that `apply` would drop anyway. The command's filters run only
/// up to the first `limit`, because the filters after it must not see additional rows.
pub(crate) fn prefilter(report: &mut Report) {
    let command = Text::<LINE_MAX>::truncated(report.command());
    let mut scratch = Box::<TokenBuffer>::default();
    let Ok(line) = ParsedLine::parse(&command, &mut scratch) else {
        return;
    };
    let filters = line.commands().next().map(|command| command.filters);
    for &filter in filters.unwrap_or_default() {
        filter_rows(filter, report);
        if let Filter::Limit(_) = filter {
            return;
        }
    }
}

/// Applies a filter to the rows of each block. No block is removed, and `limit` does not apply to blocks of fields.
fn filter_rows(filter: Filter<'_>, report: &mut Report) {
    for index in 0..report.block_count() {
        let block = invariant!(some report.block(index), "filtering rows removes no block");
        match filter {
            Filter::Where {
                column,
                relation,
                value,
            } => match column_index(&block, column) {
                None => report.limit_rows(index, 0),
                Some(position) if !is_comparable(&block, position, value) => {}
                Some(position) => report.retain_rows(index, |block, row| {
                    let unit = Unit::of_key(block.key(row, position));
                    let order = compare(block.value(row, position), unit, value);
                    order.map_or(relation == ComparisonOperator::NotEqual, |it| {
                        relation.matches(it)
                    })
                }),
            },
            Filter::Sort {
                column,
                is_descending,
            } => {
                if let Some(position) = column_index(&block, column) {
                    report.sort_rows(index, position, is_descending);
                }
            }
            Filter::Limit(_) if block.kind() == BlockKind::Fields => {}
            Filter::Limit(count) => report.limit_rows(index, count),
            Filter::Match(text) => report.retain_rows(index, |block, row| {
                (0..block.columns().len()).any(|column| cell_contains(text, block, row, column))
            }),
        }
    }
}

fn cell_contains(text: &str, block: &BlockView<'_>, row: usize, column: usize) -> bool {
    match block.value(row, column) {
        Value::Text(cell) => cell.contains(text),
        Value::Line(line) => format!("{line}").contains(text),
        value => {
            let unit = Unit::of_key(block.key(row, column));
            Formatted::format(format_args!("{}", HumanValue { unit, value })).contains(text)
        }
    }
}

/// Compares a cell with a value that the user typed; `None` if they are not comparable.
fn compare(cell: Value<'_>, unit: Unit, typed: &str) -> Option<Ordering> {
    match cell {
        Value::Unknown => (typed == "unknown").then_some(Ordering::Equal),
        Value::Bool(cell) => match typed {
            "yes" | "true" | "1" => Some(cell.cmp(&true)),
            "no" | "false" | "0" => Some(cell.cmp(&false)),
            _ => None,
        },
        Value::Text(cell) => Some(cell.cmp(typed)),
        _ => {
            let quantity = Quantity::parse(typed, unit)?;
            cell.cmp_ratio(quantity.numerator, quantity.denominator)
        }
    }
}

/// Finds a column by key or heading.
fn column_index(block: &BlockView<'_>, column: &str) -> Option<usize> {
    let is_same = |key: &str| {
        let letters = column.chars().map(|letter| match letter {
            ' ' | '-' => '_',
            _ => letter.to_ascii_lowercase(),
        });
        letters.eq(key.chars())
    };
    let mut keys = block.columns().iter();
    let exact = keys.position(|key| is_same(key));
    let mut keys = block.columns().iter();
    exact.or_else(|| keys.position(|key| is_same(name_of_key(key))))
}

/// Checks that some block has the filter's column. For `where`, also checks that the value can be compared with that
/// column.
fn check(filter: Filter<'_>, report: &Report) -> Result<(), String> {
    let (Filter::Where { column, .. } | Filter::Sort { column, .. }) = filter else {
        return Ok(());
    };
    let mut is_known = false;
    for block in report.blocks() {
        let position = column_index(&block, column);
        is_known |= position.is_some();
        if let (Filter::Where { value, .. }, Some(position)) = (filter, position)
            && !is_comparable(&block, position, value)
        {
            return Err(invalid_number(value, block.key(0, position)));
        }
    }
    if !is_known {
        return Err(unknown_column(column, report));
    }
    Ok(())
}

fn unknown_column(column: &str, report: &Report) -> String {
    let mut names = Vec::new();
    for &name in report.blocks().flat_map(|block| block.columns()) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let hint = match closest_match(column, names.iter().copied()) {
        Some(suggestion) => format!("did you mean \"{suggestion}\"?"),
        None => format!("expected one of {}", names.join(", ")),
    };
    format!("unknown column \"{column}\"; {hint}")
}

/// Whether the column can be compared with `typed`. A numeric column requires a number or `unknown`.
fn is_comparable(block: &BlockView<'_>, position: usize, typed: &str) -> bool {
    let mut cells = (0..block.row_count()).map(|row| block.value(row, position));
    let is_numbers = cells.all(|cell| cell.is_number() || matches!(cell, Value::Unknown));
    let unit = Unit::of_key(block.key(0, position));
    let is_number = typed == "unknown" || Quantity::parse(typed, unit).is_some();
    block.row_count() == 0 || !is_numbers || is_number
}

fn invalid_number(typed: &str, key: &str) -> String {
    let example = match Unit::of_key(key) {
        Unit::Bytes | Unit::BytesPerSecond => ", for example 1.5MiB",
        Unit::Instant | Unit::Duration(_) => ", for example 20ms",
        Unit::Hertz => ", for example 2.4GHz",
        Unit::Ratio => ", for example 80%",
        Unit::Plain | Unit::PerSecond | Unit::Address => "",
    };
    format!("invalid value \"{typed}\" for {key}; expected a number{example}, or unknown")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{ParsedLine, TokenBuffer};
    use core::fmt;
    use rayos_base::limits::REPORT_CELLS_MAX;
    use rayos_base::report::LazyLines;
    use std::string::{String, ToString};
    use std::vec::Vec;

    #[test]
    fn a_relation_is_found_with_and_without_blanks() {
        let cases = [
            ("state=ready", ("state", ComparisonOperator::Equal, "ready")),
            ("core != 0", ("core", ComparisonOperator::NotEqual, "0")),
            (
                "used>= 10",
                ("used", ComparisonOperator::GreaterOrEqual, "10"),
            ),
            ("used <=10", ("used", ComparisonOperator::LessOrEqual, "10")),
            ("a<b=c", ("a", ComparisonOperator::Less, "b=c")),
            ("name=", ("name", ComparisonOperator::Equal, "")),
            (
                "name > two words",
                ("name", ComparisonOperator::Greater, "two words"),
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(split_relation(text), Some(expected), "{text}");
        }
        for text in ["state", "=ready", "!", "a!b"] {
            assert_eq!(split_relation(text), None, "{text}");
        }
    }

    #[test]
    fn each_relation_matches_the_orderings_of_its_operator() {
        use Ordering::{Equal, Greater, Less};
        for (relation, admitted) in [
            (ComparisonOperator::Equal, [false, true, false]),
            (ComparisonOperator::NotEqual, [true, false, true]),
            (ComparisonOperator::Less, [true, false, false]),
            (ComparisonOperator::Greater, [false, false, true]),
            (ComparisonOperator::LessOrEqual, [true, true, false]),
            (ComparisonOperator::GreaterOrEqual, [false, true, true]),
        ] {
            let seen = [Less, Equal, Greater].map(|ordering| relation.matches(ordering));
            assert_eq!(seen, admitted, "{relation:?}");
        }
    }

    fn sample(filters: &str) -> Report {
        let mut report = Report::new();
        report.begin(&format!("x {filters}"));
        report.fields("sum").count("total_bytes", 9 << 20);
        let mut table = report.table("pools", &["name", "used_bytes", "full_ratio", "is_ok"]);
        for (name, used, of) in [("b", 3u64 << 20, 1), ("a", 1 << 20, 3), ("c", 512, 2)] {
            let full = Value::Ratio { of, to: 4 };
            table.row(&[name.into(), used.into(), full, (of == 1).into()]);
        }
        table.row(&["d".into(), Value::Unknown, Value::Unknown, false.into()]);
        report
    }

    fn run(filters: &str) -> Result<Vec<String>, String> {
        names(&mut sample(filters))
    }

    /// Applies the filters of the report's command. Returns the names that are left in the table, or the error.
    fn names(report: &mut Report) -> Result<Vec<String>, String> {
        let text = report.command().to_string();
        let mut scratch = TokenBuffer::default();
        let line = ParsedLine::parse(&text, &mut scratch).unwrap();
        apply(line.commands().next().unwrap().filters, report);
        if let Some(error) = report.error() {
            return Err(error.to_string());
        }
        let table = report
            .blocks()
            .find(|block| block.kind() == BlockKind::Table);
        Ok(table.map_or(Vec::new(), |table| {
            let names = (0..table.row_count()).map(|row| match table.value(row, 0) {
                Value::Text(name) => name.to_string(),
                _ => "?".to_string(),
            });
            names.collect()
        }))
    }

    #[test]
    fn rows_are_filtered_by_number_unit_text_and_boolean() {
        let cases: [(&str, &[&str]); 13] = [
            ("| where used>=1MiB", &["b", "a"]),
            ("| where used_bytes < 1 KiB", &["c"]),
            ("| where used=1048576", &["a"]),
            ("| where used!=1MiB", &["b", "c", "d"]),
            ("| where full > 49.9%", &["a", "c"]),
            ("| where full=0.75", &["a"]),
            ("| where used=unknown", &["d"]),
            ("| where name=c", &["c"]),
            ("| where is_ok=no", &["a", "c", "d"]),
            ("| where is-ok=yes", &["b"]),
            ("| sort used", &["c", "a", "b", "d"]),
            ("| sort used desc | limit 2", &["d", "b"]),
            ("| match 'MiB'", &["b", "a"]),
        ];
        for (filters, expected) in cases {
            assert_eq!(run(filters).unwrap(), expected, "{filters}");
        }
    }

    #[test]
    fn a_wrong_column_or_number_is_explained() {
        assert_eq!(
            run("| where usd_bytes=1").unwrap_err(),
            "unknown column \"usd_bytes\"; did you mean \"used_bytes\"?"
        );
        assert_eq!(
            run("| sort speed").unwrap_err(),
            "unknown column \"speed\"; expected one of key, value, name, used_bytes, full_ratio, is_ok"
        );
        assert_eq!(
            run("| where used>lots").unwrap_err(),
            "invalid value \"lots\" for used_bytes; expected a number, for example 1.5MiB, or unknown"
        );
    }

    #[test]
    fn filters_see_rows_beyond_the_report_capacity() {
        for (filters, expected) in [
            ("match 'file 1999'", vec!["file 1999"]),
            ("where size=1999", vec!["file 1999"]),
            ("sort size desc | limit 2", vec!["file 1999", "file 1998"]),
            ("limit 2 | match 'file 1'", vec!["file 1"]),
        ] {
            let mut report = Report::new();
            report.set_filter(prefilter);
            report.begin(&std::format!("ls | {filters}"));
            let mut table = report.table("files", &["name", "size_bytes", "kind", "modified"]);
            for size in 0..2000_u64 {
                let name = Value::Format(format_args!("file {size}"));
                table.row(&[name, size.into(), "file".into(), "".into()]);
            }
            assert_eq!(names(&mut report).unwrap(), expected, "{filters}");
        }
    }

    struct NumberedLines;

    impl LazyLines for NumberedLines {
        fn count(&self) -> usize {
            REPORT_CELLS_MAX + 1
        }

        fn write(&self, index: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "line{index}")
        }
    }

    #[test]
    fn match_searches_more_lazy_lines_than_a_report_holds() {
        let mut report = prefiltered_report();
        report.begin("export | match line0");
        report.lazy_text(Box::new(NumberedLines));
        names(&mut report).unwrap();
        assert_eq!(report.block(0).map(|it| it.row_count()), Some(1));
        assert!(!report.is_truncated());
    }

    #[test]
    fn where_drops_blocks_without_the_column_and_sort_does_not() {
        for (filter, blocks) in [("sort used", 2), ("where used>0", 1), ("match nowhere", 0)] {
            let mut report = sample(&format!("| {filter}"));
            names(&mut report).unwrap();
            assert_eq!(report.block_count(), blocks, "{filter}");
        }
    }
}
