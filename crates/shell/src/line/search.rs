//! History search: incremental with Ctrl-R, by prefix with Up and Down.

use super::LineEditor;
use crate::keys::Key;
use crate::limits::{PROMPT_MAX, SEARCH_MAX};
use rayos_base::fixed::Text;

#[derive(Debug, Default)]
pub(crate) struct HistorySearch {
    query: Text<SEARCH_MAX>,
    /// The position of the matching line in the history, where 0 is the newest.
    age: usize,
    is_failing: bool,
}

impl HistorySearch {
    pub(crate) fn prompt(&self) -> Text<PROMPT_MAX> {
        let label = if self.is_failing {
            "no match"
        } else {
            "search"
        };
        Text::format(format_args!("({label} '{}') ", self.query))
    }
}

/// The history entry that is shown in place of the line being typed.
#[derive(Debug)]
pub(crate) struct Recall {
    age: usize,
    /// The length of the typed prefix with which recalled lines must start.
    prefix: usize,
}

impl LineEditor {
    pub(super) fn begin_search(&mut self) {
        self.unsaved.set_truncated(self.buffer.text());
        self.recall = None;
        self.search = Some(HistorySearch::default());
    }

    /// Handles a key during a search. Returns true if the key ended the search and must also be handled as a normal
    /// key.
    pub(super) fn on_search_key(&mut self, key: Key) -> bool {
        let Some(search) = &mut self.search else {
            return true;
        };

        let from = match key {
            Key::Char(character) => {
                let mut bytes = [0; 4];
                let text = character.encode_utf8(&mut bytes);
                if search.query.push_str(text).is_err() {
                    self.refused_characters += 1;
                    self.has_rung = true;
                    return false;
                }
                search.age
            }
            Key::Control('r') => search.age + 1,
            Key::Backspace => {
                search.query.pop();
                0
            }
            Key::Control('g') => {
                self.search = None;
                self.buffer.set(&self.unsaved);
                return false;
            }
            Key::Escape => {
                self.search = None;
                return false;
            }
            _ => {
                self.search = None;
                return true;
            }
        };

        self.find(from);
        false
    }

    /// Loads the newest matching line whose age is at least `from`.
    fn find(&mut self, from: usize) {
        let Some(search) = &mut self.search else {
            return;
        };
        if search.query.is_empty() {
            self.buffer.set(&self.unsaved);
            search.age = 0;
            search.is_failing = false;
            return;
        }
        let mut lines = self.history.newest_first().enumerate().skip(from);
        let found =
            lines.find_map(|(age, line)| Some((age, line, line.find(search.query.as_str())?)));
        search.is_failing = found.is_none();
        if let Some((age, line, at)) = found {
            search.age = age;
            self.buffer.set(line);
            self.buffer.set_cursor(at);
            self.is_overlong = false;
        } else {
            self.has_rung = true;
        }
    }

    pub(super) fn recall_older(&mut self) {
        let (from, prefix) = match &self.recall {
            Some(recall) => (recall.age + 1, recall.prefix),
            None => {
                self.unsaved.set_truncated(self.buffer.text());
                (0, self.buffer.cursor())
            }
        };
        let beginning = &self.unsaved[..prefix];
        let mut lines = self.history.newest_first().enumerate().skip(from);
        match lines.find(|(_, line)| line.starts_with(beginning) && *line != self.buffer.text()) {
            Some((age, line)) => {
                self.buffer.set(line);
                self.is_overlong = false;
                self.recall = Some(Recall { age, prefix });
            }
            None => self.has_rung = true,
        }
    }

    pub(super) fn recall_newer(&mut self) {
        let Some(recall) = &mut self.recall else {
            self.has_rung = true;
            return;
        };
        let beginning = &self.unsaved[..recall.prefix];
        let lines = self.history.newest_first().enumerate().take(recall.age);
        let newer = lines
            .filter(|(_, line)| line.starts_with(beginning) && *line != self.buffer.text())
            .last();
        if let Some((age, line)) = newer {
            recall.age = age;
            self.buffer.set(line);
        } else {
            self.buffer.set(&self.unsaved);
            self.recall = None;
        }
    }
}
