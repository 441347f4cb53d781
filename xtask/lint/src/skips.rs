//! Rule `skips`: a test must not skip itself because of the form of the run or an environment variable.
//!
//! It would count as passed. Only the runner may leave a test out, and it reports the test as skipped.

use std::ops::Range;

use super::finding::Finding;
use super::paths::group_end;
use super::source::{SourceFile, SourceTree};
use super::tokens::{Token, TokenKind, matches_at};

pub const NAME: &str = "skips";

const ADVICE: &str = "it would count as passed; use `#[ignore = \"...\"]`, or a prerequisite of xtask/src/suite/prerequisite.rs";

/// The calls that tell a test about its run.
const QUERIES: [&[&str]; 5] = [
    &["is_long_run", "("],
    &["short_or_long", "("],
    &["env", ":", ":", "var", "("],
    &["env", ":", ":", "var_os", "("],
    &["option_env", "!"],
];

/// A function in test code.
struct Function {
    /// The index of the brace that opens the body.
    body: usize,
    /// Whether it has `#[test]`. Otherwise it is a helper.
    is_test: bool,
}

/// A statement, split into its blocks and the rest. Of an `if`, the rest is the keywords and the conditions.
#[derive(Default)]
struct Statement {
    /// The indices of the tokens outside the blocks.
    head: Vec<usize>,
    /// The tokens between the braces of each block.
    blocks: Vec<Range<usize>>,
}

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let mut findings: Vec<Finding> = tree.sources.iter().flat_map(check_source).collect();
    // Nested conditions and nested functions find the same `return` again.
    findings.sort();
    findings.dedup();
    Ok(findings)
}

fn check_source(source: &SourceFile) -> Vec<Finding> {
    let tokens = &source.tokens;
    let finding = |at: usize, problem: &str| {
        Finding::new(NAME, &source.path, tokens[at].line, problem, ADVICE)
    };
    let mut findings = Vec::new();
    for function in functions(tokens) {
        let conditionals = conditionals_on_the_run(tokens, &function);
        for block in conditionals.iter().flat_map(|statement| &statement.blocks) {
            for at in block.clone() {
                if is_successful_return(tokens, at, &function) {
                    let problem = "a test that returns early in some runs";
                    findings.push(finding(at, problem));
                }
            }
        }
        if let Some(at) = wrapping_if(tokens, &function)
            && conditionals.iter().any(|statement| statement.head[0] == at)
        {
            findings.push(finding(at, "a test that does nothing in some runs"));
        }
    }
    findings
}

fn functions(tokens: &[Token]) -> Vec<Function> {
    let mut functions = Vec::new();
    let mut is_test = false;
    for (at, token) in tokens.iter().enumerate() {
        if matches_at(tokens, at, &["#", "[", "test", "]"]) {
            is_test = true;
        }
        if !token.is_test || token.text != "fn" {
            continue;
        }
        if let Some(body) = (at..tokens.len()).find(|index| tokens[*index].text == "{") {
            functions.push(Function { body, is_test });
        }
        is_test = false;
    }
    functions
}

/// Splits the block that opens at `open` into statements. None has an empty head.
fn statements(tokens: &[Token], open: usize) -> Vec<Statement> {
    let mut statements = Vec::new();
    let mut current = Statement::default();
    let end = group_end(tokens, open);
    let mut at = open + 1;
    while at < end {
        let mut last = at;
        if tokens[at].kind == TokenKind::Open {
            last = group_end(tokens, at);
        }
        let is_complete = if tokens[at].text == "{" {
            current.blocks.push(at + 1..last);
            !["else", ";", ".", "?", "="].contains(&tokens[last + 1].text.as_str())
        } else {
            current.head.extend(at..=last);
            tokens[at].text == ";"
        };
        if is_complete {
            statements.push(std::mem::take(&mut current));
        }
        at = last + 1;
    }
    statements.push(current);
    statements.retain(|statement| !statement.head.is_empty());
    statements
}

/// Returns each `if`, `match` and `let ... else` whose condition asks about the run, directly or through a variable.
fn conditionals_on_the_run(tokens: &[Token], function: &Function) -> Vec<Statement> {
    let mut conditionals = Vec::new();
    let mut variables = Vec::new();
    let body = function.body..group_end(tokens, function.body);
    for open in body.filter(|at| tokens[*at].text == "{") {
        for statement in statements(tokens, open) {
            let is_query = |at: &usize| QUERIES.iter().any(|query| matches_at(tokens, *at, query));
            let has_word = |words: &[&str]| {
                let mut head = statement.head.iter();
                head.any(|at| words.contains(&tokens[*at].text.as_str()))
            };
            let has_query = statement.head.iter().any(is_query);
            let is_conditional = has_word(&["if", "match", "else"]);
            let has_variable = has_word(&variables);
            let first = statement.head[0];
            if has_query && tokens[first].text == "let" && tokens[first + 2].text == "=" {
                variables.push(tokens[first + 1].text.as_str());
            }
            if is_conditional && (has_query || has_variable) {
                conditionals.push(statement);
            }
        }
    }
    conditionals
}

/// Whether `at` is a `return` that reports no error. A helper that returns a value does not skip anything.
fn is_successful_return(tokens: &[Token], at: usize, function: &Function) -> bool {
    if tokens[at].text != "return" {
        return false;
    }
    if function.is_test {
        return tokens[at + 1].text != "Err";
    }
    does_nothing(tokens, at + 1)
}

/// Whether the expression at `at` is absent, is `Ok(())`, or only prints.
fn does_nothing(tokens: &[Token], at: usize) -> bool {
    [";", ",", "}", "println", "eprintln"].contains(&tokens[at].text.as_str())
        || matches_at(tokens, at, &["Ok", "(", "(", ")", ")"])
}

/// Finds an `if` that is all that a test does besides declarations, and has no other branch that does something.
fn wrapping_if(tokens: &[Token], function: &Function) -> Option<usize> {
    if !function.is_test {
        return None;
    }
    let body = actions(tokens, function.body);
    let [only] = body.as_slice() else {
        return None;
    };
    let is_busy = |block: &&Range<usize>| !actions(tokens, block.start - 1).is_empty();
    let busy_count = only.blocks.iter().filter(is_busy).count();
    let first = only.head[0];
    (tokens[first].text == "if" && busy_count < 2).then_some(first)
}

/// The statements of a block that neither declare something nor do nothing.
fn actions(tokens: &[Token], open: usize) -> Vec<Statement> {
    let mut statements = statements(tokens, open);
    statements.retain(|statement| {
        let first = statement.head[0];
        let is_declaration = ["let", "const", "use"].contains(&tokens[first].text.as_str());
        !is_declaration && !does_nothing(tokens, first)
    });
    statements
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    fn found(path: &str, text: &str) -> Vec<String> {
        findings(check(&tree(&[(path, text)])))
    }

    fn found_in_test(body: &str) -> Vec<String> {
        let text = format!("#[test]\nfn t() -> Result<()> {{ {body} }}");
        found("crates/a/src/lib.rs", &text)
    }

    #[test]
    fn a_test_that_returns_because_of_the_run_is_found() {
        for body in [
            "if !form::is_long_run() { return Ok(()); } run()",
            "start(); if env::var_os(\"A\").is_none() { return note(\"skipped\"); } run()",
            "let Ok(path) = std::env::var(\"A\") else { return }; run(path)",
            "let path = match env::var(\"A\") { Ok(path) => path, Err(_) => return }; run(path)",
            "if is_long_run() { start() } else { return } run()",
            "let is_short = short_or_long(true, false); if is_short { return; } run()",
            "for case in CASES { if !is_long_run() { if case.is_slow { return; } } run(case) }",
        ] {
            let findings = found_in_test(body);
            assert_eq!(findings.len(), 1, "{body}");
            assert!(findings[0].contains("returns early"), "{findings:?}");
        }
    }

    #[test]
    fn a_test_that_is_wrapped_in_a_condition_on_the_run_is_found() {
        for body in [
            "if form::is_long_run() { run()?; } Ok(())",
            "let path = env::var(\"A\"); if let Ok(path) = path { run(path); }",
            "if is_long_run() { run(); } else { println!(\"skipped\"); }",
        ] {
            let findings = found_in_test(body);
            assert_eq!(findings.len(), 1, "{body}");
            assert!(findings[0].contains("does nothing"), "{findings:?}");
        }
    }

    #[test]
    fn a_test_may_do_more_in_a_long_run_or_fail_without_a_variable() {
        for body in [
            "run(1)?; if is_long_run() { run(100)?; } Ok(())",
            "if is_long_run() { run(100) } else { run(1) }",
            "for round in 0..short_or_long(1, 9) { if run(round) { return; } } panic!()",
            "let Ok(path) = env::var(\"A\") else { return Err(missing()) }; run(path)",
            "if is_done() { return; } run(is_long_run())",
        ] {
            assert_eq!(found_in_test(body), [""; 0], "{body}");
        }
    }

    #[test]
    fn a_helper_may_return_a_value_but_not_skip_its_work() {
        let skips = "fn check() -> Result<()> { if !is_long_run() { return Ok(()); } run() }";
        assert_eq!(found("tests/qemu/a.rs", skips).len(), 1);
        assert_eq!(found("xtask/src/a.rs", skips), [""; 0]);
        let chooses = "fn rounds() -> u32 { if is_long_run() { return 9; } 1 }";
        assert_eq!(found("tests/qemu/a.rs", chooses), [""; 0]);
    }
}
