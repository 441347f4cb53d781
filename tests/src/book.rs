//! Parses the project's documents for tests: fenced blocks, links and file names.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use xtask::workspace;

use crate::poll;

/// A fenced block: ```` ```language argument ````.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodeBlock {
    /// Start of the block, for error messages: `docs/contributing/testing.md:12`.
    pub location: String,
    pub language: String,
    /// The text after the language tag. In the guides, this is the path of the file that the block creates or changes.
    pub argument: String,
    pub lines: Vec<String>,
}

/// A document and its path relative to the repository root.
pub struct Document {
    pub path: String,
    pub text: String,
}

/// All user-facing documents, sorted by path.
pub fn documents() -> Vec<Document> {
    let root = workspace::root();
    let root_pages = [
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "README.md",
        "SECURITY.md",
    ];
    let mut paths: Vec<PathBuf> = root_pages.map(PathBuf::from).into();
    for file in workspace::files_below(&root.join("docs")) {
        paths.push(file.strip_prefix(&root).unwrap().to_path_buf());
    }
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    paths.sort();
    paths.iter().map(Document::read).collect()
}

impl Document {
    pub fn read(path: impl AsRef<Path>) -> Document {
        let text = fs::read_to_string(workspace::root().join(&path)).unwrap();
        let path = path.as_ref().display().to_string();
        Document { path, text }
    }

    pub fn blocks(&self) -> Vec<CodeBlock> {
        let mut blocks = Vec::new();
        let mut open: Option<CodeBlock> = None;
        for (index, line) in self.text.lines().enumerate() {
            match &mut open {
                None => open = line.strip_prefix("```").map(|info| self.begin(index, info)),
                Some(_) if line == "```" => blocks.extend(open.take()),
                Some(block) => block.lines.push(line.to_string()),
            }
        }
        assert!(open.is_none(), "{}: a fenced block has no end", self.path);
        blocks
    }

    fn begin(&self, index: usize, info: &str) -> CodeBlock {
        let (language, argument) = info.split_once(' ').unwrap_or((info, ""));
        CodeBlock {
            location: format!("{}:{}", self.path, index + 1),
            language: language.to_string(),
            argument: argument.to_string(),
            lines: Vec::new(),
        }
    }

    /// The anchors of the headings, as GitHub and mdBook derive them.
    pub fn anchors(&self) -> Vec<String> {
        let lines = self.prose_lines().into_iter();
        let headings = lines.filter_map(|(_, line)| line.strip_prefix('#')?.split_once(' '));
        let is_dropped = |it: char| !it.is_alphanumeric() && !" -_".contains(it);
        headings
            .map(|(_, title)| {
                title
                    .to_lowercase()
                    .replace(is_dropped, "")
                    .replace(' ', "-")
            })
            .collect()
    }

    /// Every line outside of fenced blocks, with its number.
    pub fn prose_lines(&self) -> Vec<(usize, &str)> {
        let mut is_inside = false;
        let mut prose = Vec::new();
        for (index, line) in self.text.lines().enumerate() {
            let is_fence = line.starts_with("```");
            is_inside ^= is_fence;
            if !is_inside && !is_fence {
                prose.push((index + 1, line));
            }
        }
        prose
    }
}

impl CodeBlock {
    /// The block's lines as file content.
    pub fn content(&self) -> String {
        let mut content = self.lines.join("\n");
        content.push('\n');
        content
    }

    pub fn has_option(&self, option: &str) -> bool {
        self.argument.split(' ').any(|it| it == option)
    }

    /// Calls `check` with each command of a session, and the output that is shown after it. In a block with the option
    /// `wait`, a command with shown output is repeated until it passes.
    pub fn follow(
        &self,
        is_command: impl Fn(&str) -> bool,
        within: Duration,
        mut check: impl FnMut(&str, &[String]) -> Result<()>,
    ) -> Result<()> {
        let mut steps = self.lines.chunk_by(|_, next| !is_command(next));
        while let Some([line, shown @ ..]) = steps.next() {
            let mut result = check(line, shown);
            if result.is_err() && self.has_option("wait") && !shown.is_empty() {
                // After a timeout, the last attempt has the more useful error.
                let _ = poll::until(line, within, || {
                    result = check(line, shown);
                    Ok(result.is_ok().then_some(()))
                });
            }
            result.with_context(|| format!("{}: {line}", self.location))?;
        }
        Ok(())
    }
}

/// The targets of `[text](target)` in a line.
pub fn link_targets(line: &str) -> Vec<&str> {
    let ends = line.split("](").skip(1);
    ends.filter_map(|rest| rest.split_once(')').map(|(target, _)| target))
        .collect()
}

/// Returns the inline code spans of a line.
pub fn code_spans(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example(text: &str) -> Document {
        Document {
            path: "x.md".to_string(),
            text: text.to_string(),
        }
    }

    #[test]
    fn a_block_has_a_language_an_argument_and_its_lines() {
        let document = example("a\n```rust src/a.rs\nfn a() {}\n\n```\nb\n```\nc\n```\n");
        let blocks = document.blocks();
        assert_eq!(blocks.len(), 2);
        assert_eq!(
            (blocks[0].location.as_str(), blocks[0].argument.as_str()),
            ("x.md:2", "src/a.rs")
        );
        assert_eq!(blocks[0].content(), "fn a() {}\n\n");
        assert_eq!(blocks[1].language, "");
        assert_eq!(document.prose_lines(), [(1, "a"), (6, "b")]);
    }

    #[test]
    fn links_and_quotes_are_found_in_a_line() {
        let line = "see [a](a.md#b) and [b](https://b), or `c d` and `e`";
        assert_eq!(link_targets(line), ["a.md#b", "https://b"]);
        assert_eq!(code_spans(line).collect::<Vec<_>>(), ["c d", "e"]);
    }
}
