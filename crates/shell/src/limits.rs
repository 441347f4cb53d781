//! Capacities of the line editor and shell sessions.

use rayos_base::limits::{FILE_BUFFER_BYTES, LINE_MAX};

limits! {
    /// The maximum size of pasted text that waits for Enter. A larger paste is rejected entirely.
    PASTE_BYTES_MAX = 64 * 1024;
    /// The maximum size of a file in the text editor. It equals what one file command can read.
    TEXT_FILE_BYTES_MAX = FILE_BUFFER_BYTES;
    /// The maximum number of words in one command.
    WORDS_MAX = 64;
    /// The maximum number of filters after one command.
    FILTERS_MAX = 8;
    /// The maximum number of filters in one command line.
    LINE_FILTERS_MAX = 32;
    /// The maximum number of commands in one command line.
    LINE_COMMANDS_MAX = 16;
    /// The maximum number of words, pipes and semicolons in one command line.
    LINE_TOKENS_MAX = 192;
    /// The maximum nesting depth of scripts.
    SCRIPT_DEPTH_MAX = 4;
    /// The maximum number of lines in a session's history.
    HISTORY_MAX = 64;
    /// The maximum size of a session's history. The oldest lines are dropped first.
    HISTORY_BYTES = 8 * 1024;
    /// The maximum length of the shell prompt or the history search prompt, in bytes.
    PROMPT_MAX = 128;
    /// The maximum length of a search term, in bytes.
    SEARCH_MAX = 48;
    /// The maximum number of completions that Tab lists.
    CANDIDATES_MAX = 64;
    /// The maximum total size of the completions that Tab lists.
    CANDIDATES_BYTES = 2 * 1024;
    /// The size of the buffer for input that arrives while a command runs.
    SESSION_INPUT_BYTES = 1024;
    /// The size of the buffer for output that waits for a slow console.
    SESSION_OUTPUT_BYTES = 16 * 1024;
}

const _: () = assert!(SESSION_OUTPUT_BYTES >= 8 * LINE_MAX);
const _: () = assert!(HISTORY_BYTES >= 4 * LINE_MAX && HISTORY_BYTES <= u16::MAX as usize);
const _: () = assert!(PROMPT_MAX >= 2 * SEARCH_MAX);
const _: () = assert!(LINE_TOKENS_MAX >= 2 * WORDS_MAX && LINE_TOKENS_MAX <= LINE_MAX / 2);
