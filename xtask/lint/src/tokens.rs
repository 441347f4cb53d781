//! Splits Rust source code into tokens.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};

/// A token and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub kind: TokenKind,
    /// A word, one character of punctuation, an opening or closing bracket, or a literal as written.
    pub text: String,
    /// The line number, counted from 1.
    pub line: usize,
    /// Whether the token is in test-only code.
    pub is_test: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    Word,
    Punctuation,
    Literal,
    Open,
    Close,
}

/// Splits a file into tokens. Returns no tokens if the text is not Rust.
pub fn tokenize(text: &str, is_test: bool) -> Vec<Token> {
    let mut tokens = Vec::new();
    if let Ok(stream) = text.parse() {
        flatten(stream, is_test, &mut tokens);
    }
    tokens
}

/// Returns whether the tokens starting at index `at` match `pattern`.
pub fn matches_at(tokens: &[Token], at: usize, pattern: &[&str]) -> bool {
    tokens.get(at..at + pattern.len()).is_some_and(|window| {
        window
            .iter()
            .zip(pattern)
            .all(|(token, text)| token.kind != TokenKind::Literal && token.text == *text)
    })
}

fn flatten(stream: TokenStream, is_test: bool, tokens: &mut Vec<Token>) {
    let trees = stream.into_iter().collect::<Vec<_>>();
    let mut is_test = is_test;
    // True from a test attribute to the end of the item that it applies to.
    let mut is_test_item = false;
    for (index, tree) in trees.iter().enumerate() {
        match attribute_at(&trees, index) {
            Some((AttributeScope::WholeStream, attribute)) if makes_test(attribute) => {
                is_test = true
            }
            Some((AttributeScope::NextItem, attribute)) if makes_test(attribute) => {
                is_test_item = true
            }
            _ => {}
        }
        push(tree, is_test || is_test_item, tokens);
        let ends_item = match tree {
            TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
            TokenTree::Punct(punct) => punct.as_char() == ';',
            _ => false,
        };
        is_test_item &= !ends_item;
    }
}

fn push(tree: &TokenTree, is_test: bool, tokens: &mut Vec<Token>) {
    let token = |kind, text, line| Token {
        kind,
        text,
        line,
        is_test,
    };
    let line = tree.span().start().line;
    let last = match tree {
        TokenTree::Ident(word) => token(TokenKind::Word, word.to_string(), line),
        TokenTree::Punct(punct) => token(TokenKind::Punctuation, punct.as_char().to_string(), line),
        TokenTree::Literal(literal) => token(TokenKind::Literal, literal.to_string(), line),
        TokenTree::Group(group) => {
            let (open, close) = match group.delimiter() {
                Delimiter::Parenthesis => ("(", ")"),
                Delimiter::Brace => ("{", "}"),
                Delimiter::Bracket => ("[", "]"),
                Delimiter::None => ("", ""),
            };
            tokens.push(token(TokenKind::Open, open.to_owned(), line));
            flatten(group.stream(), is_test, tokens);
            token(
                TokenKind::Close,
                close.to_owned(),
                group.span_close().start().line,
            )
        }
    };
    tokens.push(last);
}

/// The code that an attribute applies to.
enum AttributeScope {
    /// An outer attribute, `#[...]`, which applies to the next item.
    NextItem,
    /// An inner attribute, `#![...]`, which applies to all the enclosing code.
    WholeStream,
}

/// The attribute whose `#` is at `index`.
fn attribute_at(trees: &[TokenTree], index: usize) -> Option<(AttributeScope, &Group)> {
    let is = |offset: usize, character| matches!(trees.get(index + offset), Some(TokenTree::Punct(punct)) if punct.as_char() == character);
    let group_at = |offset: usize| match trees.get(index + offset) {
        Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Bracket => Some(group),
        _ => None,
    };
    if !is(0, '#') {
        None
    } else if is(1, '!') {
        Some((AttributeScope::WholeStream, group_at(2)?))
    } else {
        Some((AttributeScope::NextItem, group_at(1)?))
    }
}

/// Whether an attribute is `test`, or a `cfg` that requires `test`.
fn makes_test(attribute: &Group) -> bool {
    let mut trees = attribute.stream().into_iter();
    match (trees.next(), trees.next()) {
        (Some(TokenTree::Ident(word)), None) => word == "test",
        (Some(TokenTree::Ident(word)), Some(TokenTree::Group(condition))) => {
            word == "cfg" && asks_for_test(condition.stream())
        }
        _ => false,
    }
}

fn asks_for_test(condition: TokenStream) -> bool {
    let mut is_negated = false;
    for tree in condition {
        match tree {
            TokenTree::Ident(word) if word == "test" => return true,
            TokenTree::Ident(word) => is_negated = word == "not",
            TokenTree::Group(group) if !is_negated && asks_for_test(group.stream()) => return true,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words of `text`, with test-only words marked by `*`.
    fn words(text: &str) -> String {
        let tokens = tokenize(text, false);
        let words = tokens.iter().filter(|token| token.kind == TokenKind::Word);
        words
            .map(|token| format!("{}{} ", token.text, if token.is_test { "*" } else { "" }))
            .collect()
    }

    #[test]
    fn comments_and_strings_are_no_code() {
        let text = "fn f() { /* a /* b */ c */ let s = r#\"unsafe \"quoted\"\"#; } // d\n";
        assert_eq!(words(text), "fn f let s ");
    }

    #[test]
    fn test_only_code_is_marked() {
        assert_eq!(
            words("fn a() {} #[cfg(test)] mod t { fn b() {} } fn c() {}"),
            "fn a cfg* test* mod* t* fn* b* fn c "
        );
        assert_eq!(words("#[cfg(not(test))] fn a() {}"), "cfg not test fn a ");
        assert_eq!(
            words("#[cfg(all(test, unix))] use a::b; use c;"),
            "cfg* all* test* unix* use* a* b* use c "
        );
        assert_eq!(words("#[test] fn a() {} fn b() {}"), "test* fn* a* fn b ");
        assert!(
            tokenize("fn a() {}", true)
                .iter()
                .all(|token| token.is_test)
        );
    }

    #[test]
    fn tokens_know_their_line() {
        let tokens = tokenize("fn a() {\n    b\n}\n", false);
        let lines = Vec::from_iter(tokens.iter().map(|it| format!("{}{}", it.text, it.line)));
        assert_eq!(lines, ["fn1", "a1", "(1", ")1", "{1", "b2", "}3"]);
        assert!(matches_at(&tokens, 1, &["a", "(", ")"]));
        assert!(!matches_at(&tokens, 5, &["b", "}", "c"]));
    }
}
