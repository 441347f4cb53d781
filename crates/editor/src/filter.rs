//! Filters that follow a `|`: `where`, `sort`, `limit` and others.

use crate::parse_error::{ParseError, excerpt};
use core::cmp::Ordering;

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
        relation: Relation,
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
pub enum Relation {
    Equal,
    NotEqual,
    Less,
    Greater,
    LessOrEqual,
    GreaterOrEqual,
}

impl Relation {
    /// Two-character operators come first, so that `<=` is not parsed as `<`.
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
    /// `words` starts with the filter's name; `arguments` is the remaining words as one string.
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

/// Splits at the first relation; the column must have a name, the value may be empty.
fn split_relation(text: &str) -> Option<(&str, Relation, &str)> {
    let at = text.find(['=', '!', '<', '>'])?;
    let (column, rest) = text.split_at(at);
    let (operator, relation) = Relation::OPERATORS
        .iter()
        .find(|(operator, _)| rest.starts_with(operator))?;
    let column = column.trim();
    let value = rest[operator.len()..].trim();
    (!column.is_empty()).then_some((column, *relation, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relation_is_found_with_and_without_blanks() {
        let cases = [
            ("state=ready", ("state", Relation::Equal, "ready")),
            ("core != 0", ("core", Relation::NotEqual, "0")),
            ("used>= 10", ("used", Relation::GreaterOrEqual, "10")),
            ("used <=10", ("used", Relation::LessOrEqual, "10")),
            ("a<b=c", ("a", Relation::Less, "b=c")),
            ("name=", ("name", Relation::Equal, "")),
            ("name > two words", ("name", Relation::Greater, "two words")),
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
            (Relation::Equal, [false, true, false]),
            (Relation::NotEqual, [true, false, true]),
            (Relation::Less, [true, false, false]),
            (Relation::Greater, [false, false, true]),
            (Relation::LessOrEqual, [true, true, false]),
            (Relation::GreaterOrEqual, [false, true, true]),
        ] {
            let seen = [Less, Equal, Greater].map(|ordering| relation.matches(ordering));
            assert_eq!(seen, admitted, "{relation:?}");
        }
    }
}
