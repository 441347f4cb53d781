//! Rule `folds`: a statement does one thing. These are the forms for which clippy has no lint.

use super::finding::Finding;
use super::paths::group_end;
use super::source::{SourceFile, SourceTree};
use super::tokens::{Token, TokenKind, matches_at};

pub const NAME: &str = "folds";

const CLOSURE_OF_IT: [&str; 3] = ["|", "it", "|"];

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    Ok(tree.sources.iter().flat_map(check_source).collect())
}

fn check_source(source: &SourceFile) -> Vec<Finding> {
    let tokens = &source.tokens;
    let mut findings = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let (problem, advice) = if is_parallel_assignment(tokens, at) {
            (
                "several values are assigned in one statement",
                "write a statement for each, or use `mem::swap`",
            )
        } else if matches_at(tokens, at, &["then_some", "(", "(", ")", ")", ".", "ok_or"]) {
            (
                "a condition is disguised as an option",
                "write an `if`, or use `bool::ok_or`",
            )
        } else if is_nested_it(tokens, at) {
            ("`|it|` inside `|it|`", "name the outer parameter")
        } else {
            continue;
        };
        findings.push(Finding::new(
            NAME,
            &source.path,
            token.line,
            problem,
            advice,
        ));
    }
    findings
}

/// Matches the end of `(a, b) = (x, y);`, from the first closing bracket on.
fn is_parallel_assignment(tokens: &[Token], at: usize) -> bool {
    if !matches_at(tokens, at, &[")", "=", "("]) {
        return false;
    }
    let pattern_start = (0..at)
        .rfind(|&open| tokens[open].kind == TokenKind::Open && group_end(tokens, open) == at);
    let Some(before) = pattern_start.and_then(|start| start.checked_sub(1)) else {
        return false;
    };
    // Otherwise the brackets are those of a type or a call.
    let is_pattern = ["let", ";", "{", "}"].contains(&tokens[before].text.as_str());
    let value_end = group_end(tokens, at + 2);
    let is_tuple = expression_end(tokens, at + 3) < value_end;
    is_pattern && is_tuple && matches_at(tokens, value_end + 1, &[";"])
}

fn is_nested_it(tokens: &[Token], at: usize) -> bool {
    if !matches_at(tokens, at, &CLOSURE_OF_IT) {
        return false;
    }
    let body = at + CLOSURE_OF_IT.len();
    (body..expression_end(tokens, body)).any(|inner| matches_at(tokens, inner, &CLOSURE_OF_IT))
}

/// Returns the index of the comma, semicolon or closing bracket after the expression that begins at `start`.
fn expression_end(tokens: &[Token], start: usize) -> usize {
    let mut at = start;
    while let Some(token) = tokens.get(at) {
        match (token.kind, token.text.as_str()) {
            (TokenKind::Close, _) | (TokenKind::Punctuation, "," | ";") => break,
            (TokenKind::Open, _) => at = group_end(tokens, at) + 1,
            _ => at += 1,
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    fn count(body: &str) -> usize {
        let text = format!("fn f() {{ {body} }}");
        findings(check(&tree(&[("crates/base/src/a.rs", &text)]))).len()
    }

    #[test]
    fn folded_statements_are_found() {
        for body in [
            "let (a, mut b) = (f(1, 2), 3);",
            "(self.a, self.b) = (1, 2);",
            "is_ok.then_some(()).ok_or(error)?;",
            "all.any(|it| it.ports.any(|it| it == 80))",
        ] {
            assert_eq!(count(body), 1, "{body}");
        }
    }

    #[test]
    fn tuples_and_closures_have_their_uses() {
        for body in [
            "let (a, b) = pair();",
            "let (a, b) = (self.split)(1, 2);",
            "let pair: (u8, u8) = (1, 2);",
            "*cell.get_mut() = (1, 2);",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "all.map(|it| it.port).any(|it| it == 80)",
            "all.map_or_else(|it| it.code, |it| it.port)",
        ] {
            assert_eq!(count(body), 0, "{body}");
        }
    }
}
