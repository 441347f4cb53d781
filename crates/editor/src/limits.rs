//! Capacities of the line editor and shell sessions.

use rayos_base::limits::{FILE_WORK_BYTES, LINE_MAX};

limits! {
    /// Bytes of pasted text held until Enter is pressed; a larger paste is rejected entirely.
    PASTE_BYTES_MAX = 64 * 1024;
    /// Size of the largest editable text file, which is as much as one file command can read.
    TEXT_FILE_BYTES_MAX = FILE_WORK_BYTES;
    /// Words of one command.
    WORDS_MAX = 64;
    /// Filters after one command.
    FILTERS_MAX = 8;
    /// Filters in one line.
    LINE_FILTERS_MAX = 32;
    /// Commands in one line, separated by semicolons.
    LINE_COMMANDS_MAX = 16;
    /// Tokens in one command line: words, pipes and semicolons.
    LINE_TOKENS_MAX = 192;
    /// Nesting depth of scripts.
    SCRIPT_DEPTH_MAX = 4;
    /// Lines in a session's history.
    HISTORY_MAX = 64;
    /// Bytes of a session's history; the oldest lines are dropped first.
    HISTORY_BYTES = 8 * 1024;
    /// Bytes of a prompt, including that of the history search.
    PROMPT_MAX = 128;
    /// Bytes of a search term in the history.
    SEARCH_MAX = 48;
    /// Completions that are listed.
    CANDIDATES_MAX = 64;
    /// Bytes of all listed completions.
    CANDIDATES_BYTES = 2 * 1024;
    /// Bytes of input read while a command runs.
    SESSION_INPUT_BYTES = 1024;
    /// Bytes of output buffered for a slow console.
    SESSION_OUTPUT_BYTES = 16 * 1024;
}

const _: () = assert!(SESSION_OUTPUT_BYTES >= 8 * LINE_MAX);
const _: () = assert!(HISTORY_BYTES >= 4 * LINE_MAX && HISTORY_BYTES <= u16::MAX as usize);
const _: () = assert!(PROMPT_MAX >= 2 * SEARCH_MAX);
const _: () = assert!(LINE_TOKENS_MAX >= 2 * WORDS_MAX && LINE_TOKENS_MAX <= LINE_MAX / 2);
